//! Activates an actor in a task of its own: waits for its key, and calls the application's loader.
//!
//! An activation belongs to its key, not to the call that triggered it. It serves all calls in the
//! mailbox, and continues if they give up. It holds the key's `Turn`, the exclusive right to use or
//! activate the actor, and ends in one of three ways:
//!
//! - The loader returns the actor, and the turn passes to the first waiting call.
//! - It times out, and another activation starts if calls still wait.
//! - The key belongs to another node or the loader fails, and all waiting calls are rejected.

// An activation serves every call in the mailbox, so it runs in its own task under its own timeout.
// If it ran within the first call, a backlog would hand each attempt to the call with the least
// time left, and a slow loader would never finish. Likewise, a started method outlives its caller,
// because interrupting it costs the actor for all callers. The cost is work whose result is
// discarded. The method moves to a task only when its caller leaves, so other calls need no extra
// task.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::rpc::Headers;
use macula::{IncidentCause, IncidentKind};
use nebula_util::discard::Discard as _;
use nebula_util::text::Safe;
use tokio::time::{Instant, timeout_at};

use super::Key;
use super::placement::handoff::Grant;
use super::placement::reactivation::Progress;
use super::registry::{Actors, MailboxWaiter, WaitingCall, acquire_slot, not_hosted_here};
use super::supervise::{Interruption, supervise};
use super::turn::{ActiveActor, ActorKey, Turn};
use crate::contract::fields::JobAttempt;
use crate::serve::plugin::Refusal;

/// The timeout of an activation, unless a waiting call has more time left.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest timeout of an activation for which only background jobs wait.
const MAX_JOB_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum interval between two log lines about failed activations of one service.
pub(super) const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// What an activation takes from the calls that wait for it.
#[derive(Default)]
pub(super) struct ActivationRequest {
    /// The trace and the call chain of the first call.
    headers: Headers,
    latest_deadline: Option<Instant>,
    /// Whether the first call is a cast that must wait for a loader's slot.
    has_backpressure: bool,
}

impl ActivationRequest {
    pub(super) fn for_calls<'w, T: Send + 'static>(
        waiters: impl Iterator<Item = &'w MailboxWaiter<T>>,
    ) -> Self {
        let mut calls = waiters.filter_map(MailboxWaiter::call).peekable();
        let headers = calls.peek().map(|first| first.headers.clone()).unwrap_or_default();
        let mut has_backpressure = false;
        let calls = calls.inspect(|call| has_backpressure |= call.has_backpressure);
        let latest_deadline = calls.map(activation_deadline).max();
        Self { headers, has_backpressure, latest_deadline }
    }
}

/// Until when a call lets an activation run, which is normally its deadline.
///
/// A background job may have a very long timeout, during which one hung loader would block the key
/// for all callers. So a job allows twice the time that it has already waited, up to
/// `MAX_JOB_TIMEOUT`. The limit thus grows with each try, and a slow loader still finishes.
fn activation_deadline(call: &WaitingCall) -> Instant {
    // The timeout of a cast does not run while it waits.
    if call.has_backpressure {
        return Instant::now() + call.timeout;
    }
    if !call.headers.has_field::<JobAttempt>() {
        return call.deadline;
    }
    let now = Instant::now();
    let waited = call.timeout.saturating_sub(call.deadline - now);
    call.deadline.min(now + MAX_JOB_TIMEOUT.min(2 * waited))
}

/// The turn of an activation. Dropping it rejects the waiting calls if `rejection` is set, and
/// otherwise passes the actor, or the next attempt to activate it, on to them.
struct Activation<T: Send + 'static> {
    turn: Turn<T>,
    actors: Arc<Actors<T>>,
    rejection: Option<Refusal>,
}

impl<T: Send + 'static> Turn<T> {
    /// Starts to activate the actor of a turn that has none.
    pub(super) fn activate(self, request: ActivationRequest) {
        let Some(actors) = self.actors.clone() else { return };
        actors.spawn(Activation::new(self, &actors).run(request).map(drop).boxed());
    }

    /// Activates the actor without a call.
    pub(super) async fn activate_without_call(self, actors: &Arc<Actors<T>>) -> Progress {
        Activation::new(self, actors).run(ActivationRequest::default()).await
    }
}

impl<T: Send + 'static> Activation<T> {
    fn new(turn: Turn<T>, actors: &Arc<Actors<T>>) -> Self {
        // The rejection is set from the start, in case the activation is dropped before it ends.
        Self { turn, actors: Arc::clone(actors), rejection: Some(not_hosted_here()) }
    }

    async fn run(mut self, request: ActivationRequest) -> Progress {
        let actors = Arc::clone(&self.actors);
        let id = self.turn.id;
        let key = actors.with_table(|table| table.entry(id).map(|entry| Arc::clone(&entry.key)));
        let Some(key) = key else { return Progress::Done };
        let deadline = || {
            (Instant::now() + MIN_TIMEOUT).max(request.latest_deadline.unwrap_or_else(Instant::now))
        };

        let grant = match timeout_at(deadline(), actors.acquire(id, &key).boxed()).await {
            Ok(Ok(grant)) => grant,
            Ok(Err(_)) => return Progress::Blocked,
            // The key's former node is slow. The next activation asks again if calls still wait.
            Err(_) => {
                self.rejection = None;
                return Progress::Blocked;
            }
        };

        let deadline = deadline();
        let load = load(&actors, &key, grant, deadline, request).boxed();
        self.rejection = match timeout_at(deadline, load).await {
            Ok(Ok(actor)) => {
                self.turn.actor = Some(Box::new(actor));
                None
            }
            // Calls that arrived later still have time for another attempt.
            Ok(Err(Refusal::Expired)) | Err(_) => {
                actors.report_failure(
                    &key,
                    IncidentCause::Timeout,
                    &Refusal::activation_failed("timed out"),
                );
                None
            }
            Ok(Err(refusal)) => Some(refusal),
        };

        match &self.rejection {
            Some(Refusal::Overloaded { .. }) => Progress::Failed,
            Some(refusal) if refusal.activation_failure().is_some() => Progress::Failed,
            // The lease has lapsed.
            Some(Refusal::Unavailable(_)) => Progress::Blocked,
            // Without a rejection or an actor, the activation has timed out.
            None if self.turn.actor.is_none() => Progress::Failed,
            Some(_) | None => Progress::Done,
        }
    }
}

/// Waits for a loader's slot, and runs the application's loader.
async fn load<T: Send + 'static>(
    actors: &Arc<Actors<T>>,
    key_text: &Arc<str>,
    Grant { tenure, token }: Grant,
    deadline: Instant,
    request: ActivationRequest,
) -> Result<ActiveActor<T>, Refusal> {
    let ActivationRequest { headers, has_backpressure, .. } = request;

    // Stalled loaders must not take the slots of active actors, so methods share this gate only if
    // the service sets `max_concurrent`. A cast must not be rejected for overload.
    let shed_by = (!has_backpressure).then_some(deadline);
    let _slot = acquire_slot(&actors.gates.shared, &headers, shed_by).await?;

    let key = ActorKey(Key::for_actor(Arc::clone(key_text), token, actors));
    let scope = actors.scope(key_text, deadline, headers);
    let loader_key = key.0.clone();
    let loader = async { (actors.loader)(loader_key).await };

    match supervise(scope, deadline, tenure.clone(), loader).await {
        Ok(Ok(value)) => {
            Ok(ActiveActor { value, is_single_use: key.0.is_discarded(), key, tenure })
        }
        Ok(Err(refusal)) => {
            actors.report_failure(key_text, IncidentCause::LoaderFailed, &refusal);
            Err(refusal)
        }
        Err(Interruption::TimedOut) => Err(Refusal::Expired),
        Err(Interruption::Lapsed) => Err(not_hosted_here()),
        Err(panicked) => {
            let refusal = Refusal::activation_failed(format_args!("the loader {panicked}"));
            actors.report_failure(key_text, IncidentCause::LoaderPanicked, &refusal);
            Err(refusal)
        }
    }
}

impl<T: Send + 'static> Drop for Activation<T> {
    fn drop(&mut self) {
        let Some(refusal) = &self.rejection else { return };

        let id = self.turn.id;
        let waiters =
            self.actors.with_table(|table| Some(table.entry(id)?.mailbox.take()?.take_all()));
        for waiter in waiters.into_iter().flatten() {
            waiter.sender.send(Err(refusal.clone())).discard("the receiver may be gone");
        }
    }
}

impl<T: Send + 'static> Actors<T> {
    /// Logs and records a failure of the loader. A `Status` does not count as one.
    fn report_failure(&self, key: &str, cause: IncidentCause, refusal: &Refusal) {
        let (Some(host_context), Some(reason)) =
            (self.host_context(), refusal.activation_failure())
        else {
            return;
        };

        let service = host_context.host.service();
        host_context.mesh.note_incident_with_cause(
            IncidentKind::ActivationFailed,
            cause,
            service,
            reason,
        );

        if host_context.failure_log.lock().may_log(Instant::now()).is_some() {
            let key = Safe(key);
            let reason = Safe(reason);
            tracing::warn!(target: "nebula::keyed::objects", service, %key, %reason, "activation failed");
        }
    }
}
