//! *Stragglers* are the attempts that are still in flight when a multicast call is decided.
//!
//! Guarantee: each has exactly one late result, even if it is cancelled or its node stops.
//!
//! `finish_stragglers` moves the call into a `DecidedCall`. Dropping that cancels the stragglers.
//! If they are to finish instead, it is [detached](crate::call::background::detached), and stores
//! successful replies undecoded.

// Stragglers keep running after the caller has its result, because a cancelled write would leave a
// replica stale, and a write should be idempotent too. Only `first` cancels those of an idempotent
// method, since it is nearly always a read.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;

use super::FanoutCall;
use crate::call::background::detached::{Detachable, detach};
use crate::call::background::straggler_budget::{DEFAULT_STRAGGLER_BUDGET, StragglerPermit};
use crate::call::error::attempt::Outcome;
use crate::call::plan::calling_node::spawn;
use crate::call::quorum::fanout::TargetResult;
use crate::call::reply::Entry;
use crate::call::reply::late::LateResults;
use crate::contract::info::Stragglers;

/// Runs the stragglers of a call to completion. Dropping it cancels them.
struct DecidedCall {
    call: Box<FanoutCall>,
    /// The queue behind `Votes::stragglers`. Gone if the caller cannot read the results any more.
    late: Weak<LateResults>,
    /// Each straggler's share of the node's memory budget, by the index of the target.
    permits: Vec<Option<StragglerPermit>>,
}

/// Whether the caller can still read the results of a decided call's stragglers.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum StragglerResults {
    Keep,
    Discard,
}

impl FanoutCall {
    /// Ends a call that is decided: cancels the attempts in flight, or lets them finish in the
    /// background. Returns their results if there are any, and they are kept.
    pub(super) fn finish_stragglers(
        mut self: Box<Self>,
        results: StragglerResults,
    ) -> Option<Arc<LateResults>> {
        let count = self.in_flight.results.len() + self.in_flight.len();
        let late =
            (results == StragglerResults::Keep && count > 0).then(|| LateResults::new(count));

        // Free these now, because they hold arguments that the straggler budget does not count.
        self.spares = None;
        self.in_flight.spare_payload = None;
        self.in_flight.requests.iter_mut().for_each(|request| request.payload = None);
        let weak = late.as_ref().map(Arc::downgrade).unwrap_or_default();
        let decided = DecidedCall { call: self, late: weak, permits: Vec::new() };
        // Unless it is detached, `decided` is dropped, which cancels the stragglers.
        if decided.call.stragglers == Stragglers::Finish && decided.call.in_flight.len() > 0 {
            decided.detach();
        }
        late
    }
}

impl DecidedCall {
    /// Charges the stragglers to the budget, and lets them finish in the background.
    fn detach(mut self) {
        let FanoutCall { in_flight, straggler_budget, local_node, .. } = &mut *self.call;
        let Some(local_node) = local_node.take() else { return spawn(self.boxed()) };

        let limit = straggler_budget.unwrap_or(DEFAULT_STRAGGLER_BUDGET);
        self.permits = Vec::from_iter((0..in_flight.nodes.len()).map(|index| {
            let bytes = in_flight.bytes(index)?;
            let permit = local_node.stragglers.admit(&in_flight.nodes[index], bytes, limit);
            if permit.is_none() {
                in_flight.cancel(index, Outcome::OverBudget);
            }
            permit
        }));
        self.report();
        detach(self, local_node);
    }

    /// Moves the finished results to the caller's queue, if it still exists, and releases their
    /// permits.
    fn report(&mut self) {
        let in_flight = &mut self.call.in_flight;
        while let Some(TargetResult { index, result, elapsed, .. }) = in_flight.results.pop_front()
        {
            drop(self.permits.get_mut(index).and_then(Option::take));
            if let Some(late) = self.late.upgrade() {
                let entry = Entry { node: in_flight.nodes[index].clone(), result, elapsed };
                late.push(Box::new(|| entry));
            }
        }
    }
}

impl Detachable for DecidedCall {
    fn is_finished(&self) -> bool {
        self.call.in_flight.len() == 0
    }

    fn poll_in_place(&mut self, cx: &Context<'_>) -> Poll<()> {
        let in_flight = &mut self.call.in_flight;
        while let Some((index, reply)) = ready!(in_flight.poll_encoded_success(cx)) {
            self.permits[index] = None;
            if let Some(late) = self.late.upgrade() {
                late.push(reply.into_late_entry(in_flight.nodes[index].clone()));
            }
        }
        Poll::Ready(())
    }
}

impl Future for DecidedCall {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        while ready!(self.call.in_flight.poll_results(cx, 1, None)) {
            self.report();
        }
        Poll::Ready(())
    }
}

impl Drop for DecidedCall {
    fn drop(&mut self) {
        // A reader expects one result per straggler. Without a reader, dropping `in_flight` is
        // enough to cancel them.
        if self.late.strong_count() > 0 {
            let in_flight = &mut self.call.in_flight;
            (0..in_flight.nodes.len())
                .for_each(|index| in_flight.cancel(index, Outcome::Cancelled));
            self.report();
        }
    }
}
