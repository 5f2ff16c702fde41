//! The attempts that are still in flight when a multicast call is decided.
//!
//! Guarantee: each has exactly one late result, even if it is cancelled or its node stops.

// Stragglers keep running after the caller has its result, because a cancelled write would leave a
// replica stale, and a write should be idempotent too. Only `first` cancels those of an idempotent
// method, since it is nearly always a read.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;

use super::FanoutCall;
use crate::client::calling_node::spawn;
use crate::client::error::attempt::Outcome;
use crate::client::reply::Entry;
use crate::client::reply::late::LateResults;
use crate::client::straggler_budget::{DEFAULT_STRAGGLER_BUDGET, StragglerPermit};
use crate::client::strategy::fanout::TargetResult;
use crate::contract::Stragglers;

/// Runs the stragglers of a call to completion. Dropping it cancels them.
struct DecidedCall {
    call: Box<FanoutCall>,
    /// Gone if the caller cannot read the results any more.
    late: Weak<LateResults>,
    /// By the index of the target.
    permits: Vec<Option<StragglerPermit>>,
}

impl FanoutCall {
    /// Ends a call that is decided: cancels the attempts in flight, or lets them finish in the
    /// background. Returns their results if there are any and the caller `reads_results`.
    pub(super) fn finish_stragglers(
        mut self: Box<Self>,
        reads_results: bool,
    ) -> Option<Arc<LateResults>> {
        let count = self.in_flight.results.len() + self.in_flight.len();
        let late = (reads_results && count > 0).then(|| LateResults::new(count));
        let local_node = self.local_node.take();
        // Both hold arguments that the budget does not count.
        self.spares = None;
        self.in_flight.spare_payload = None;
        let weak = late.as_ref().map(Arc::downgrade).unwrap_or_default();
        let mut decided = DecidedCall { call: self, late: weak, permits: Vec::new() };
        let Self { in_flight, stragglers, straggler_budget, .. } = &mut *decided.call;
        if *stragglers == Stragglers::Cancel || in_flight.len() == 0 {
            return late;
        }
        let Some(local_node) = local_node else {
            spawn(decided.boxed());
            return late;
        };
        let limit = straggler_budget.unwrap_or(DEFAULT_STRAGGLER_BUDGET);
        decided.permits = Vec::from_iter((0..in_flight.nodes.len()).map(|index| {
            let permit = local_node.stragglers.admit(
                &in_flight.nodes[index],
                in_flight.bytes(index)?,
                limit,
            );
            if permit.is_none() {
                in_flight.cancel(index, Outcome::OverBudget);
            }
            permit
        }));
        decided.report();
        local_node.background.run(decided);
        late
    }
}

impl DecidedCall {
    fn report(&mut self) {
        let in_flight = &mut self.call.in_flight;
        while let Some(TargetResult { index, result, elapsed, .. }) = in_flight.results.pop_front()
        {
            drop(self.permits.get_mut(index).and_then(Option::take));
            if let Some(late) = self.late.upgrade() {
                late.push(Entry { node: in_flight.nodes[index].clone(), result, elapsed });
            }
        }
    }
}

impl Future for DecidedCall {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // A reply that waits for the others holds its permit, which a small budget cannot afford.
        let may_wait = self.late.strong_count() == 0 && self.call.straggler_budget.is_none();
        let batch = if may_wait { usize::MAX } else { 1 };
        while ready!(self.call.in_flight.poll_results(cx, batch, None)) {
            self.report();
        }
        Poll::Ready(())
    }
}

impl Drop for DecidedCall {
    fn drop(&mut self) {
        if self.late.strong_count() > 0 {
            let in_flight = &mut self.call.in_flight;
            (0..in_flight.nodes.len())
                .for_each(|index| in_flight.cancel(index, Outcome::Cancelled));
            self.report();
        }
    }
}
