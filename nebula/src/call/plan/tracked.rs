//! Reports the outcomes of attempts to their [`Router`], and logs ejections.
//!
//! An *attempt* is one try of a call on one node. The router uses the outcomes for outlier
//! detection: it *ejects* a failing node, which is then tried last for a while. An attempt gets a
//! `Ticket` from `Router::begin`, and hands it to `Router::end` together with its outcome.

use std::ops::Range;
use std::sync::Arc;

use macula::identity::NodeId;
use macula::rpc::{Headers, Phase};
use nebula_util::text::Safe;
use tokio::time::Instant;

use crate::call::plan::calling_node::CallingNode;
use crate::call::reply::NodeRef;
use crate::call::routing::health::{Cause, HealthChange, Ticket};
use crate::call::routing::outcome::Outcome;
use crate::call::routing::router::Router;
use crate::contract::fields::LoadReport;
use crate::serve::failure::Failure;
use crate::serve::plugin::Refusal;

/// An attempt that reports its outcome when it is dropped.
pub(crate) struct TrackedAttempt {
    pub(crate) router: Arc<Router>,
    pub(crate) node: NodeRef,
    pub(crate) ticket: Ticket,
    /// The deadline that is reported with the outcome. `None` for an open stream, which reports the
    /// time of the drop instead.
    pub(crate) deadline: Option<Instant>,
    /// `Inconclusive` until it is set.
    pub(crate) outcome: Outcome,
    /// Set while a reader with a timeout waits for the stream's next item: the span of that timeout.
    pub(crate) reader_wait: Option<Range<Instant>>,
}

impl TrackedAttempt {
    /// Tracks an attempt that has [begun](Router::begin).
    pub(crate) fn new(router: &Arc<Router>, node: NodeRef, ticket: Ticket) -> Self {
        let router = Arc::clone(router);
        let outcome = Outcome::Inconclusive;
        Self { router, node, ticket, deadline: None, outcome, reader_wait: None }
    }

    /// Begins to track a local attempt, if another node could take the calls of `method`. Calls
    /// to a healthy local service are tracked only if they are streams or have failed.
    #[cold]
    pub(crate) fn local(
        local_node: &CallingNode,
        router: &Arc<Router>,
        method: u64,
        ticket: Ticket,
    ) -> Option<Self> {
        (router.is_adaptive && has_peers(local_node, method)).then(|| {
            Self::new(router, local_node.node_ref(), router.begin(&local_node.id(), ticket))
        })
    }

    /// Sets what is reported.
    pub(crate) fn set(&mut self, outcome: Outcome, deadline: Option<Instant>) {
        self.outcome = outcome;
        self.deadline = deadline;
        self.reader_wait = None;
    }
}

impl Drop for TrackedAttempt {
    fn drop(&mut self) {
        // A handler that times out while it waits for an item simply drops the stream. That counts
        // as a timeout of the stream's node.
        if let Some(wait) = self.reader_wait.take().filter(has_timed_out) {
            self.set(Outcome::TimedOut, Some(wait.end));
        }

        let deadline = self.deadline.unwrap_or_else(Instant::now);
        report(&self.router, &self.node, self.ticket, deadline, self.outcome);
    }
}

/// Whether a wait that is dropped now has used up at least 95 % of its time. The margin is
/// needed because a remote caller that times out cancels its call, and that cancellation may arrive
/// just before the deadline here.
pub(crate) fn has_timed_out(wait: &Range<Instant>) -> bool {
    wait.end - Instant::now() <= (wait.end - wait.start) / 20
}

/// Whether another node serves the method.
#[cold]
pub(crate) fn has_peers(local_node: &CallingNode, method: u64) -> bool {
    let local_id = local_node.id();
    let mesh = &local_node.mesh;
    mesh.with_view(|view| view.providers(method).iter().any(|provider| provider.node != local_id))
}

/// Ends an attempt at its router, and logs if that ejects or restores the node.
#[inline]
pub(crate) fn report(
    router: &Router,
    node: &NodeRef,
    ticket: Ticket,
    deadline: Instant,
    outcome: Outcome,
) {
    if let Some(change) = router.end(&node.id, ticket, deadline, outcome, Instant::now) {
        log(router, node, change);
    }
}

#[cold]
fn log(router: &Router, NodeRef { id: node, name }: &NodeRef, change: HealthChange) {
    let name = Safe(name);
    let service = Safe(router.service_name());
    match change {
        HealthChange::Recovered => tracing::info!(
            target: "nebula::cluster::choices",
            %name, %node, %service,
            "ejected node has recovered"
        ),
        HealthChange::Ejected(Cause::ErrorRate, time) => tracing::warn!(
            target: "nebula::cluster::choices",
            %name, %node, %service, ?time,
            "node ejected for returning far more errors than its peers; temporarily trying it last"
        ),
        HealthChange::Ejected(Cause::Failures | Cause::Timeouts, time) => tracing::warn!(
            target: "nebula::cluster::choices",
            %name, %node, %service, ?time,
            "node ejected after consecutive call failures; temporarily trying it last"
        ),
    }
}

/// Moves the load report that an attempt asked for from the reply's headers to the router. A
/// [late](Router::is_reply_late) reply counts as congestion.
pub(crate) fn take_load_report(
    router: &Router,
    node: &NodeId,
    headers: &mut Headers,
    now: Instant,
    is_late: bool,
) {
    if let Some(mut report) = headers.take_field::<LoadReport>() {
        report.is_congested |= is_late;
        router.set_report(node, now, report);
    }
}

/// Classifies the failure of a local attempt or of a stream.
pub(crate) fn outcome_of(failure: &Failure) -> Outcome {
    match failure {
        Failure::Rpc(error) => {
            let has_replied = true;
            Outcome::from_error(error, has_replied)
        }
        Failure::Refused { refusal: Refusal::Overloaded { retry_after }, .. } => {
            Outcome::Rejected(*retry_after)
        }
        Failure::TimedOut(Phase::Run, _) => Outcome::TimedOut,
        _ => Outcome::Inconclusive,
    }
}
