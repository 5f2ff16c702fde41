//! Replaces the candidates of a unicast call that is already running.
//!
//! A *round* is one pass over a list of candidates. The next list has one of three sources:
//!
//! - a new lookup, in this node's view or at an *exclusive* proxy, which alone knows the providers;
//! - the next choice of the call's `pick` closure;
//! - the *fallback* proxy, which leads to other clusters when no member of this one is left.
//!
//! The driver calls `poll_refresh` when its race asks for a lookup, and `redirect_after` when an
//! attempt has failed.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;

use super::{CallDriver, NextStep};
use crate::call::candidates::Candidates;
use crate::call::candidates::pick::UnusedPicks;
use crate::call::plan::calling_node::CallingNode;
use crate::call::routing::candidate::Candidate;
use crate::call::routing::failover::{RetryInfo, may_retry};
use crate::call::routing::race::InFlight;

impl CallDriver {
    /// Gives the race the new candidates that it has asked for. Returns `None` if the race
    /// continues, and `NewRound` if the driver must run `search` instead.
    ///
    /// With `is_new_round`, any list that is found begins a round. Otherwise the list must offer a
    /// responsive node or path that the call did not have.
    #[cold]
    pub(super) fn poll_refresh(
        &mut self,
        is_new_round: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Option<NextStep>> {
        // From now on, a proxy lists only the nodes that answer it.
        self.call.needs_ping = true;

        // `search` may wait for a provider to appear, and polls no attempt meanwhile. So it is used
        // only if no attempt is in flight.
        let can_search = self.running.is_none() && is_new_round;
        let Some(local_node) = self.call.local_node.clone().filter(|_| !can_search) else {
            return Poll::Ready(Some(NextStep::NewRound(None)));
        };

        let has_begun_round = ready!(self.poll_lookup(&local_node, is_new_round, cx));
        let in_flight = self.in_flight();
        self.racer.race_mut().on_refreshed(in_flight, has_begun_round);
        Poll::Ready(None)
    }

    /// Looks up the candidates without waiting for any to appear, and returns whether a round has
    /// begun.
    fn poll_lookup(
        &mut self,
        local_node: &Arc<CallingNode>,
        is_new_round: bool,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        // A forwarded call has the same candidates in each round.
        if self.call.is_forwarded() {
            if is_new_round {
                self.begin_round(self.candidates.clone());
            }
            return Poll::Ready(is_new_round);
        }

        self.call.refresh_local();
        let in_flight = self.in_flight();

        let found = if self.call.via.is_exclusive() {
            let lookup = self
                .lookup
                .get_or_insert_with(|| self.candidates.ask_again(local_node, &self.call));
            let found = ready!(lookup.poll_unpin(cx));
            self.lookup = None;
            found
        } else if let Some(pick) = &mut self.repick {
            if is_new_round {
                pick.tried.clear();
            }
            return Poll::Ready(in_flight != InFlight::None && self.pick_again(UnusedPicks::Skip));
        } else {
            Candidates::find_now(local_node, &self.call)
        };

        match found {
            Ok(found)
                if is_new_round || found.has_new_rival(&self.call, &self.candidates, in_flight) =>
            {
                self.begin_round(found);
                return Poll::Ready(true);
            }
            // The next lookup must not be served from the cache.
            Ok(Candidates { route: Some(route), .. }) => route.invalidate(),
            _ => {}
        }
        Poll::Ready(self.switch_to_fallback())
    }

    /// After a failure, replaces the candidates by the closure's next choice or by those of the
    /// fallback, where these apply.
    pub(super) fn redirect_after(&mut self, failed: RetryInfo) {
        if may_retry(failed.executed, self.call.idempotent) {
            self.pick_again(UnusedPicks::Offer);
        }

        // A denial is none of these. It is the service's answer, so the call stays in the cluster.
        let may_leave_cluster =
            failed.may_retry_node || failed.is_rejected || failed.overload_delay.is_some();
        if may_leave_cluster && self.demote_unresponsive_and_check_exhausted() {
            self.switch_to_fallback();
        }
    }

    /// If the call has a fallback, moves the unresponsive untried nodes to the back, and returns
    /// whether no responsive one is left. Without a fallback, returns false.
    fn demote_unresponsive_and_check_exhausted(&mut self) -> bool {
        let Self { call, candidates, route, .. } = self;
        let Some(local_node) = &call.local_node else { return false };
        let has_fallback = || call.via.fallback(local_node, &local_node.mesh.view()).is_some();
        let providers = candidates.providers(call).filter(|_| route.has_begun());
        let Some(providers) = providers.filter(|_| has_fallback()) else { return false };

        let is_unresponsive = |candidate: &Candidate| local_node.mesh.peer(&candidate.node).suspect;
        let is_exhausted = route.untried(&providers).iter().all(is_unresponsive);
        route.demote(is_unresponsive);
        is_exhausted
    }

    /// Replaces the members by the fallback's candidates. Returns false if it has none.
    fn switch_to_fallback(&mut self) -> bool {
        let local_node = self.call.local_node.as_ref().filter(|_| self.candidates.route.is_none());
        let fallback =
            local_node.and_then(|node| Candidates::fallback(node, &self.call, &node.mesh.view()));
        let Some(fallback) = fallback else { return false };
        self.begin_round(fallback);
        true
    }

    /// Makes the closure's next choice the next candidate. Returns false if there is none.
    fn pick_again(&mut self, unused: UnusedPicks) -> bool {
        let next = Candidates::pick_again(&mut self.call, &mut self.repick, unused);
        let Some(next) = next else { return false };
        self.begin_round(next);
        true
    }
}
