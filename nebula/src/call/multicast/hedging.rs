//! A hedged quorum calls only the targets that it needs, and keeps the others as spares.
//!
//! Spares are not charged to the retry budget, because a plain quorum would call all of them.

use std::time::Duration;

use tokio::time::Instant;

use super::FanoutCall;
use super::request::Request;
use super::targets::Targets;
use crate::call::candidates::Candidates;
use crate::call::plan::HedgeDelay;
use crate::call::routing::route::Route;

/// A measured hedging delay is at most this fraction of the timeout, so that the spares can reply in time.
const TIMEOUT_DIVISOR: u32 = 4;

/// The targets of a hedged quorum that have not been called yet. At first, these are all live
/// targets.
pub(super) struct Spares {
    /// The indices of the uncalled targets, in the order of the routing engine.
    order: std::vec::IntoIter<usize>,
    /// The hedging delay: how long attempts may run before they count as slow.
    delay: Duration,
    /// When the attempts in flight count as slow.
    pub(super) hedge_at: Instant,
}

impl Spares {
    pub(super) fn new(request: &Request, targets: &Targets) -> Box<Self> {
        let call = &request.call;
        let live = targets.nodes.iter().cloned().enumerate();
        let (mut order, nodes): (Vec<_>, Vec<_>) =
            live.filter(|(_, node)| !targets.is_absent(node)).unzip();

        // The targets are called in the order in which a unicast call would try them.
        let candidates = call.local_node.as_ref().map(|local_node| Candidates {
            route: targets.route(0).cloned(),
            ..Candidates::new(local_node, call, nodes.into())
        });
        if let Some(candidates) = &candidates
            && let Some(providers) = candidates.providers(call)
        {
            // `next.index` refers to the live nodes, and `order` maps it to the index of the
            // target.
            order = Route::preview(&providers).iter().map(|next| order[next.index]).collect();
        }

        let measured = candidates.and_then(|candidates| call.hedge_delay(&candidates.nodes));
        let delay = match call.hedge {
            Some(HedgeDelay::Fixed(delay)) => delay,
            _ => measured.unwrap_or(Duration::MAX).min(call.remaining() / TIMEOUT_DIVISOR),
        };
        let hedge_at = Instant::now() + delay;
        Box::new(Self { order: order.into_iter(), delay, hedge_at })
    }
}

impl FanoutCall {
    /// Calls spares until the attempts in flight can supply the `needed` successes. Slow attempts
    /// keep running, but are not relied on.
    pub(super) fn call_spares(&mut self, needed: usize) {
        let Some(mut spares) = self.spares.take() else { return };
        let now = Instant::now();
        let timely_attempts = if now < spares.hedge_at { self.in_flight.len() } else { 0 };

        for index in spares.order.by_ref().take(needed.saturating_sub(timely_attempts)) {
            self.call_target(index);
        }

        if timely_attempts == 0 {
            spares.hedge_at = now + spares.delay;
        }
        self.spares = (spares.order.len() > 0).then_some(spares);
    }
}
