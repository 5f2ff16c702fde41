//! The handler of a keyed call: waits for the actor and for a slot, and then runs the method.
//!
//! A method that has started belongs to its actor. Its call outlives the caller from then on. If
//! a plugin drops the call anyway, the method moves to a task and runs until its deadline.

// If a call took its slot before it waited for the actor, the backlog of one hot key would occupy
// all slots of the service. The gate in front of the mailboxes only bounds their total, and has no
// queue, because a queue with priorities would reorder calls. The cost is that an actor is blocked
// while its next call waits for a slot.

use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::admission::Permit;
use macula::rpc::{Reason, RpcError, StopReason, run_blocking_method};
use nebula_util::text::Safe;
use tokio::time::{Instant, sleep_until};

use super::registry::{Actors, CallAdmission};
use super::supervise::{Interruption, in_scope, lapsed};
use super::turn::Turn;
use crate::contract::context::{Context, outlive_caller};
use crate::contract::payload::values::TypedPayload;
use crate::contract::wire_keys::KEY_HEADER;
use crate::lease::tenure::Tenure;
use crate::serve::failure::Failure;
use crate::serve::input::{DispatchResult, ErasedHandlerFuture, Input, Started};
use crate::serve::plugin::Refusal;
use crate::serve::plugin::call::MethodTimeLimit;

/// The longest cause of a failed activation that is sent to a remote caller, in bytes.
const MAX_REASON_BYTES: usize = 512;

/// The future of one call to an actor.
///
/// The method takes the arguments only once it has exclusive access to the actor, so that an
/// in-process caller can still fail over to another node if the call is rejected.
pub(super) struct KeyedHandler<T: Send + 'static> {
    pub(super) actors: Arc<Actors<T>>,
    /// Set until the call has its turn and its slot, or is rejected.
    pub(super) admission: Option<CallAdmission<T>>,
    /// Set while the method is pending.
    pub(super) running: Option<RunningMethod>,
    pub(super) cx: Context,
    pub(super) method: u16,
    /// The service's dispatcher, which starts the method with this index on the turn's actor.
    pub(super) start: fn(Turn<T>, u16, &mut Input<'_>) -> Started,
}

/// A method that has started.
pub(super) struct RunningMethod {
    future: Pin<Box<dyn ErasedHandlerFuture>>,
    _slot: Permit,
    /// Resolves when the method must stop: its lease has lapsed, its service has stopped, or `deadline`
    /// has passed. Created when the method first waits, so a method that never waits does not pay
    /// for it.
    stop: Option<BoxFuture<'static, Box<Failure>>>,
    tenure: Option<Arc<Tenure>>,
    /// The end of the time that a plugin allows the method.
    deadline: Option<Instant>,
}

impl RunningMethod {
    fn poll<T: Send + 'static>(
        &mut self,
        actors: &Actors<T>,
        task_cx: &mut TaskContext<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>> {
        if let Some(Poll::Ready(failure)) = self.stop.as_mut().map(|stop| stop.poll_unpin(task_cx))
        {
            return Poll::Ready(Err(failure));
        }

        let polled = self.future.as_mut().poll(task_cx, values);
        if polled.is_ready() || self.stop.is_some() {
            return polled;
        }

        // The method waits for the first time.
        let tenure = self.tenure.take();
        let deadline = self.deadline;
        let stopped = actors.host_context().map(|host_context| host_context.stopped.clone());
        let stop = async move {
            tokio::select! {
                biased;
                () = lapsed(tenure) => StopReason::Closing.into(),
                () = or_pending(stopped.as_ref().map(|stop| stop.cancelled())) => StopReason::Closing.into(),
                () = or_pending(deadline.map(sleep_until)) => {
                    let executed = true;
                    Failure::refused(Refusal::Expired, executed)
                }
            }
        };

        // The method may exhaust the task's coop budget on every poll, which must not keep `stop`
        // from resolving.
        self.stop
            .insert(tokio::task::coop::unconstrained(stop).boxed())
            .poll_unpin(task_cx)
            .map(Err)
    }
}

async fn or_pending(event: Option<impl Future<Output = ()>>) {
    match event {
        Some(event) => event.await,
        None => pending().await,
    }
}

impl<T: Send + 'static> KeyedHandler<T> {
    /// Waits for the turn and the slot, and then starts the method.
    fn poll_start(
        &mut self,
        task_cx: &mut TaskContext<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<RunningMethod, Box<Failure>>> {
        let admitted = match self.admission.take() {
            Some(CallAdmission::Admitted(turn, slot)) => Ok((turn, slot)),
            Some(CallAdmission::Queued(mut waiting)) => match waiting.poll_unpin(task_cx) {
                Poll::Ready(admitted) => {
                    self.cx.control().end_wait();
                    admitted
                }
                Poll::Pending => {
                    self.cx.control().begin_wait(Instant::now());
                    self.admission = Some(CallAdmission::Queued(waiting));
                    return Poll::Pending;
                }
            },
            Some(CallAdmission::Rejected(refusal)) => Err(refusal),
            None => return Poll::Ready(Err(RpcError::Aborted.into())),
        };
        let (turn, _slot) = admitted.map_err(|refusal| self.rejected(refusal))?;

        if self.outlives_caller() {
            outlive_caller();
        }

        let deadline =
            self.cx.unrecorded_extension::<MethodTimeLimit>().map(|limit| Instant::now() + limit.0);
        let tenure = turn.tenure();
        let input = &mut Input::start(self.cx.local_clone(), values);
        Poll::Ready(match (self.start)(turn, self.method, input).0 {
            DispatchResult::Handler(future) => {
                Ok(RunningMethod { future, _slot, stop: None, tenure, deadline })
            }
            _ => Err(RpcError::UnknownMethod.into()),
        })
    }

    /// Converts the refusal of a call that has not run. The cause of a failed activation is also
    /// sent with the reply.
    #[cold]
    fn rejected(&self, refusal: Refusal) -> Box<Failure> {
        if let Some(reason) = refusal.activation_failure() {
            let reason = Safe(reason).to_string();
            let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
            // Without the reason, the caller retries.
            self.cx.control().reply_field(&Reason::Unavailable(reason.to_owned()));
        }
        let executed = false;
        Failure::refused(refusal, executed)
    }

    /// Whether the method continues if its caller leaves. A method with streams does not, because a
    /// stream cannot continue without its other end.
    fn outlives_caller(&self) -> bool {
        self.actors.info.at(self.method).is_some_and(|method| !method.has_streams())
    }

    /// Moves the method to a task, which runs it until the call's deadline.
    #[cold]
    fn detach(&self, mut running: RunningMethod) {
        let control = self.cx.control();
        // The call's storage for the reply goes away with the caller, so ask the dispatcher for a
        // new one. This starts no method.
        let values = (self.start)(Turn::NONE, self.method, &mut Input::values_request()).0;
        let DispatchResult::Values(mut values) = values else { return };
        if control.deadline() <= Instant::now() {
            return;
        }

        let key = self.cx.header(KEY_HEADER).unwrap_or_default().to_owned();
        let scope = self.actors.scope(&key, control.deadline(), self.cx.inherited_headers());
        let actors = Arc::clone(&self.actors);
        let info = actors.info.at(self.method);
        let task = async move {
            let method = poll_fn(|cx| running.poll(&actors, cx, &mut *values));
            let method = tokio::time::timeout_at(control.deadline(), in_scope(scope, method));
            if let Err(failure) = method.await.unwrap_or(Err(Interruption::TimedOut)) {
                let key = Safe(&key);
                let method = info.map(|info| info.method_name());
                tracing::error!(
                    target: "nebula::keyed::objects",
                    service = actors.info.service_name(), method, %key, cause = %failure,
                    "an actor's method failed after its call was dropped"
                );
            }
        };

        let task =
            match self.actors.host_context().and_then(|host_context| host_context.host.node()) {
                Some(node) => node.server().admitted.track(task.boxed()).boxed(),
                None => task.boxed(),
            };
        self.actors.spawn(match info.filter(|method| method.is_spawned()) {
            Some(method) => run_blocking_method(method.wire_id(), task).boxed(),
            None => task,
        });
    }
}

impl<T: Send + 'static> ErasedHandlerFuture for KeyedHandler<T> {
    fn poll(
        self: Pin<&mut Self>,
        task_cx: &mut TaskContext<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>> {
        let this = self.get_mut();
        // The method is taken out, so that it is dropped rather than detached if it panics.
        let mut running = match this.running.take() {
            Some(running) => running,
            None => ready!(this.poll_start(task_cx, values))?,
        };

        let polled = running.poll(&this.actors, task_cx, values);
        match &polled {
            Poll::Pending => this.running = Some(running),
            Poll::Ready(Err(failure)) if matches!(**failure, Failure::Rpc(RpcError::Aborted)) => {
                // A remote caller receives this reason instead of the error.
                this.cx.control().set_stop_reason(StopReason::Closing);
            }
            Poll::Ready(_) => {}
        }
        polled
    }
}

impl<T: Send + 'static> Drop for KeyedHandler<T> {
    fn drop(&mut self) {
        if let Some(running) = self.running.take().filter(|_| self.outlives_caller()) {
            self.detach(running);
        }
    }
}
