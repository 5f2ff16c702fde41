//! Sends the calls of one actor key in the order in which they were made.
//!
//! Requests on a connection's lane arrive in order. A call that cannot use the lane immediately,
//! because it needs a connection or a stream of its own, holds a ticket until it ends. So does a call
//! of a node that is still joining, because the next call may know a better candidate.

use std::future::poll_fn;

use futures_util::FutureExt as _;
use tokio::time::timeout_at;

use super::{CallDriver, CandidateSearch};
use crate::client::attempt::RunningAttempt;
use crate::client::calling_node::in_runtime;
use crate::client::error::CallError;
use crate::contract::policy::Policy;
use crate::contract::sticky_key::StickyKey;
use crate::service::sequencer::Sequencer;

impl CallDriver {
    /// Identifies the actor of a keyed call.
    fn actor(&self) -> Option<u64> {
        let Policy::Keyed(key) = self.plan.policy else { return None };
        Some(key.as_u64() ^ StickyKey::of(self.plan.method.names().0).as_u64())
    }

    /// Whether an earlier call to the same actor may not have been delivered yet.
    #[inline]
    pub(crate) fn has_earlier_calls(&self) -> bool {
        let is_busy =
            |sequencer: &Sequencer| sequencer.is_busy(|| self.actor().unwrap_or_default());
        self.plan.policy.is_keyed()
            && self.local_node.as_ref().is_some_and(|it| is_busy(&it.sequencer))
    }

    /// Makes later calls to the same actor wait for this one.
    pub(super) fn take_ticket(&mut self) {
        if self.sequencer_ticket.is_none()
            && let Some((local_node, actor)) = self.local_node.as_ref().zip(self.actor())
        {
            self.sequencer_ticket = Some(Box::new(local_node.sequencer.ticket(actor)));
        }
    }

    /// Waits for the earlier calls to the same actor, and then finds the candidates.
    #[cold]
    pub(crate) fn wait_for_earlier_calls<'a>(mut self: Box<Self>) -> CandidateSearch<'a> {
        self.take_ticket();
        let node = self.local_node.clone();
        let wait = async move {
            if let Some(ticket) = &self.sequencer_ticket {
                let until_oldest = poll_fn(|cx| ticket.poll_oldest(cx));
                if timeout_at(self.plan.time_budget.deadline(), until_oldest).await.is_err() {
                    let result = Err(CallError::Deadline(self.end_attempts()));
                    self.record_failure(&result);
                    return result.map(|()| self);
                }
            }
            if let Some(local_node) = &self.local_node {
                self.plan.local = local_node.local_service_for(&self.plan.method);
            }
            self.search(None, None).await
        };
        in_runtime(node, wait).boxed()
    }

    /// Call after the first poll of an attempt of a keyed call.
    pub(super) fn keep_order(&mut self) {
        let is_joining =
            || self.local_node.as_ref().is_some_and(|it| !it.live.has_synced(&it.mesh));
        match self.hedged.as_deref().or(self.running.as_ref()) {
            Some(RunningAttempt::Remote(attempt)) if !attempt.is_on_lane() || is_joining() => {
                self.take_ticket()
            }
            // A retry may also go to a stale candidate.
            Some(_) if self.log.attempts().is_empty() && self.hedged.is_none() => {
                self.sequencer_ticket = None
            }
            _ => {}
        }
    }
}
