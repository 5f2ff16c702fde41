//! Sends the pinned calls of one key in the order in which they were made.
//!
//! Requests on a connection's *lane*, the stream that its calls share, arrive in order. So a call
//! that is written to the lane immediately needs nothing more. Any other call takes a *ticket* from
//! the calling node's `Sequencer`, which makes later calls of the same key wait. A call holds a
//! ticket until it ends if:
//!
//! - it cannot use the lane immediately, because it needs a connection or a stream of its own;
//! - the calling node is still joining, because the next call may know a better candidate;
//! - it goes through a proxy (a bridge or a hub), because the next call may take another one. Its
//!   ticket records where the request is, so that a call on the same path can follow without
//!   waiting for the reply.

use std::future::poll_fn;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use macula::identity::NodeId;
use tokio::time::sleep_until;

use super::{CallDriver, CandidateSearch};
use crate::call::attempt::RunningAttempt;
use crate::call::candidates::cancelled;
use crate::call::error::CallError;
use crate::call::plan::calling_node::in_runtime;
use crate::call::plan::outgoing::CastStep;
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;
use crate::serve::admission::sequencer::{Hops, Position, Ticket};

impl CallDriver {
    /// A hash of the service and the key. `None` unless the call is pinned, and can run a method. A
    /// forwarded call brings its ticket, if it needs one.
    fn order_key(&self) -> Option<u64> {
        if self.call.cast == Some(CastStep::Ask) || self.call.is_forwarded() {
            return None;
        }
        let Policy::Pinned(key) = self.call.policy else { return None };
        Some(key.as_u64() ^ StickyKey::of(self.call.method.names().0).as_u64())
    }

    /// Whether an earlier call of the same key may not have been delivered yet.
    #[inline]
    pub(crate) fn has_earlier_calls(&self) -> bool {
        let key = || self.order_key().unwrap_or_default();
        self.call.policy.is_pinned()
            && self.call.local_node.as_ref().is_some_and(|node| node.sequencer.is_busy(key))
    }

    /// Makes later calls of the same key wait for this one.
    pub(in crate::call) fn take_ticket(&mut self) {
        if self.sequencer_ticket.is_none()
            && let Some((local_node, key)) = self.call.local_node.as_ref().zip(self.order_key())
        {
            self.sequencer_ticket = Some(Box::new(local_node.sequencer.ticket(key)));
        }
    }

    /// Waits for the earlier calls of the same key, and then finds the candidates.
    #[cold]
    pub(crate) fn wait_for_earlier_calls<'a>(mut self: Box<Self>) -> CandidateSearch<'a> {
        self.take_ticket();
        let node = self.call.local_node.clone();
        let wait = async move {
            self.wait_for_turn(Ticket::poll_previous_sent).await?;

            // The local service may have started or stopped during the wait.
            self.call.refresh_local();
            self.search(None, None).await
        };
        in_runtime(node, wait).boxed()
    }

    /// Waits for the earlier calls of the key, until `poll_turn` is ready.
    pub(super) async fn wait_for_turn(
        &mut self,
        poll_turn: fn(&Ticket, &Context<'_>) -> Poll<()>,
    ) -> Result<(), CallError> {
        let Some(ticket) = &self.sequencer_ticket else { return Ok(()) };
        let turn = poll_fn(|cx| poll_turn(ticket, cx));

        let error: fn(_) -> _ = tokio::select! {
            biased;
            () = cancelled(self.call.cancellation.as_ref()) => CallError::Cancelled,
            () = turn => return Ok(()),
            () = sleep_until(self.call.time_budget.deadline()) => CallError::Deadline,
        };
        let result = Err(error(self.end_attempts()));
        self.record_failure(&result);
        result
    }

    /// Whether a proxied request to the candidate with this index could overtake an earlier call of
    /// its key. If so, the task is woken when that call advances. Always false while this call
    /// has an attempt in flight.
    pub(super) fn would_overtake(&self, index: Option<usize>, cx: &Context<'_>) -> bool {
        let Some(ticket) = self.sequencer_ticket.as_ref().filter(|_| self.is_proxied()) else {
            return false;
        };

        let node = index.and_then(|index| self.candidates.nodes.get(index));
        let poll_turn = |node| match self.call.streams {
            None => ticket.poll_may_send(node, self.hops(&node), cx),
            // A proxy does not queue a stream behind other calls.
            Some(_) => ticket.poll_oldest(cx),
        };
        self.running.is_none() && node.is_some_and(|node| poll_turn(node.id).is_pending())
    }

    /// The first and the last intermediate node on the path to `node`, if there are any.
    fn hops(&self, node: &NodeId) -> Hops {
        self.candidates.route.as_ref()?.hops(&self.call.local_node.as_ref()?.mesh, node)
    }

    fn is_proxied(&self) -> bool {
        self.candidates.route.is_some() || self.call.via.is_exclusive()
    }

    /// Takes, updates or releases the ticket of a pinned call, after each poll of its attempts.
    /// `has_started` is whether that was the first poll of an attempt.
    pub(super) fn keep_order(&mut self, has_started: bool) {
        // A proxied call keeps its ticket until it ends. A call with streams is exempt, because
        // later calls must not wait for the end of a stream.
        if self.is_proxied() && self.call.streams.is_none() {
            return self.publish_position(has_started);
        }
        if !has_started {
            return;
        }

        let is_joining =
            || self.call.local_node.as_ref().is_some_and(|node| !node.live.has_synced(&node.mesh));
        match self.hedged.as_deref().or(self.running.as_ref()) {
            Some(RunningAttempt::Remote(attempt)) if !attempt.is_on_lane() || is_joining() => {
                self.take_ticket()
            }
            // Only a first attempt releases the ticket: a retry may go to a stale candidate.
            Some(_) if self.log.attempts().is_empty() && self.hedged.is_none() => {
                self.sequencer_ticket = None
            }
            _ => {}
        }
    }

    /// Tells the later calls where this proxied request is, so that they can follow it on its lane.
    fn publish_position(&mut self, has_started: bool) {
        self.take_ticket();
        let Some(ticket) = &self.sequencer_ticket else { return };

        let position = match &self.running {
            Some(attempt @ RunningAttempt::Remote(remote)) => {
                Position::new(attempt.node().id, remote.is_on_lane(), attempt.progress().1)
            }
            _ => Position::Unordered,
        };
        if has_started && let Some(attempt) = &self.running {
            ticket.set_hops(self.hops(&attempt.node().id));
        }
        ticket.set_position(position);
    }
}
