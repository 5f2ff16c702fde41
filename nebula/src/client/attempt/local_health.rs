//! Reports local attempts to the history of their service, so that calls can spill over to other
//! nodes. A healthy instance costs one counter per call.

use std::sync::Arc;

use macula::rpc::{Phase, RpcError};
use tokio::time::Instant;

use crate::client::calling_node::CallingNode;
use crate::client::history::MethodHistory;
use crate::client::plan::CallPlan;
use crate::client::service_history::{AttemptOutcome, AttemptTicket};
use crate::cluster::outlier_detector::AttemptVerdict;
use crate::service::failure::Failure;
use crate::service::plugin::Refusal;
use crate::service::served::ServedService;

/// A local attempt that reports its outcome on drop. Used only if the instance's health is in doubt
/// or the attempt has failed.
pub(super) struct TrackedAttempt {
    own_node: Arc<CallingNode>,
    history: Arc<MethodHistory>,
    ticket: AttemptTicket,
    deadline: Instant,
    pub(super) outcome: Option<AttemptOutcome>,
}

impl TrackedAttempt {
    /// Tracks a new attempt if the instance is in doubt, and marks a congested instance as in
    /// doubt.
    #[inline]
    pub(super) fn if_in_doubt(
        own_node: Option<&Arc<CallingNode>>,
        served: &ServedService,
        plan: &CallPlan,
        began: Instant,
    ) -> Option<Box<Self>> {
        let (own_node, history) = own_node.zip(plan.history.as_ref())?;
        if history.service.is_local_in_doubt() {
            let call = (began, plan.term.deadline());
            return Some(Box::new(Self::new(own_node, history, call, plan.is_comparable())));
        }
        if served.is_congested() && has_peers(own_node, plan.method.wire_id()) {
            history.service.set_local_in_doubt(true);
        }
        None
    }

    #[cold]
    fn new(
        own_node: &Arc<CallingNode>,
        history: &Arc<MethodHistory>,
        (began, deadline): (Instant, Instant),
        is_comparable: bool,
    ) -> Self {
        let ticket = history.service.begin_local(&own_node.id(), began, is_comparable);
        let (own_node, history) = (Arc::clone(own_node), Arc::clone(history));
        Self { own_node, history, ticket, deadline, outcome: None }
    }
}

impl Drop for TrackedAttempt {
    fn drop(&mut self) {
        let Self { own_node, history, ticket, deadline, outcome } = self;
        history.service.end(own_node, &own_node.node_ref(), (*ticket, *deadline), *outcome);
    }
}

/// Reports an untracked local call of `method` that did not succeed. `call` holds the start time
/// and the deadline.
#[cold]
pub(crate) fn report_failure(
    own_node: &Arc<CallingNode>,
    (history, method): (&Arc<MethodHistory>, u64),
    call: (Instant, Instant),
    is_comparable: bool,
    outcome: AttemptOutcome,
) {
    let service = &history.service;
    if !service.is_adaptive() || !has_peers(own_node, method) {
        return;
    }
    TrackedAttempt::new(own_node, history, call, is_comparable).outcome = Some(outcome);
    let is_rejected = matches!(outcome, AttemptOutcome::Rejected(_));
    if is_rejected || service.is_local_failing(&own_node.id(), call.0) {
        service.set_local_in_doubt(true);
    }
}

/// Whether another node serves the method.
#[cold]
fn has_peers(own_node: &CallingNode, method: u64) -> bool {
    let own = own_node.id();
    own_node.mesh.with_view(|view| view.providers(method).iter().any(|it| it.node != own))
}

/// Classifies a local failure for the instance's health tracking.
pub(super) fn outcome_of(failure: &Failure) -> AttemptOutcome {
    match failure {
        Failure::Rpc(RpcError::Panicked(_)) => AttemptOutcome::Panicked,
        Failure::Rpc(RpcError::Overloaded { retry_after })
        | Failure::Refused { refusal: Refusal::Overloaded { retry_after }, .. } => {
            AttemptOutcome::Rejected(*retry_after)
        }
        Failure::Late(Phase::Run, _) => AttemptOutcome::Other(AttemptVerdict::Failed),
        _ => AttemptOutcome::Other(AttemptVerdict::Neither),
    }
}
