//! Outgoing calls, metrics of incoming calls, and the state and path of peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nebula_util::wait::deadline_after;
use tokio::time::{Instant, timeout_at};

use super::Mesh;
use crate::identity::NodeId;
use crate::limits::Limits;
use crate::reports::PeerState;
use crate::rpc::client::ChannelProvider;
use crate::rpc::{
    CallCounts, CompletionQueue, Request, RequestTemplate, ResponseFuture, StartInput,
    VectoredRequest,
};
use crate::wire::ReplyStatus;

/// After the first node answers a ping, the others have this long to answer, plus the latency of
/// that first answer.
const PING_GRACE_PERIOD: Duration = Duration::from_millis(50);

/// Metrics of the remote calls that a method has finished: see [`Mesh::served_calls`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct MethodCalls {
    /// The name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The number of calls and their duration.
    pub counts: CallCounts,
}

impl MethodCalls {
    /// Creates the statistics of a method.
    pub fn new(service: String, method: String, counts: CallCounts) -> Self {
        Self { service, method, counts }
    }
}

impl Mesh {
    /// Calls one node, and waits for its reply until the request's deadline.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. The method may have run, completely or in part.
    pub fn call_to(&self, node: NodeId, request: Request) -> ResponseFuture {
        self.call_vectored(node, request, Vec::new(), None)
    }

    /// Like [`call_to`](Self::call_to), for a body in several chunks: `request.body`, followed by
    /// `tail`. Given the current time and the waker of the polling task as `now`, it sends the
    /// request before it returns if there is a connection.
    ///
    /// The chunks are not copied. The handler receives them as one body, also on a node of an older
    /// release, and [`Limits::max_body`](crate::Limits) applies to their total length.
    ///
    /// ```
    /// # use macula::{Mesh, identity::NodeId, rpc::{Request, Response}};
    /// async fn upload(mesh: &Mesh, to: NodeId, mut request: Request, file: bytes::Bytes) -> Response {
    ///     request.body = "report.pdf\n".into();
    ///     mesh.call_vectored(to, request, vec![file], None).await
    /// }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. The method may have run, completely or in part.
    pub fn call_vectored(
        &self,
        node: NodeId,
        request: Request,
        tail: Vec<Bytes>,
        now: Option<(Instant, &Waker)>,
    ) -> ResponseFuture {
        let request = VectoredRequest { request, tail };
        match now {
            Some((now, waker)) => ResponseFuture::sent(&self.0.dialler, node, request, now, waker),
            None => ResponseFuture::new(self.0.dialler.clone(), node, request),
        }
    }

    /// Sends a request whose completion puts `index` into `queue`, instead of waking the task that
    /// polls it. Returns `None` if that would have to wait, for example for a connection; nothing
    /// was sent then.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. The method may have run, completely or in part.
    pub fn send_queued(
        &self,
        node: &NodeId,
        request: &mut RequestTemplate,
        queue: &Arc<CompletionQueue>,
        index: usize,
    ) -> Option<ResponseFuture> {
        request.send(self.0.dialler.channel(node)?, queue, index)
    }

    /// Returns the node's limits, with the defaults and caps applied.
    #[inline]
    pub fn limits(&self) -> &Limits {
        &self.0.core.local.limits
    }

    /// Calls a streaming method, which has an input stream or a stream of reply items, on one node.
    /// The future resolves with an empty result when the handler starts sending items, and then
    /// [provides them](ResponseFuture::take_items). `input` is called when the request is sent.
    /// The body may have [several chunks](Self::call_vectored).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. The method may have run, completely or in part.
    pub fn open_vectored(
        &self,
        node: NodeId,
        request: Request,
        tail: Vec<Bytes>,
        input: Option<StartInput>,
    ) -> ResponseFuture {
        let request = VectoredRequest { request, tail };
        ResponseFuture::opening(self.0.dialler.clone(), node, request, input)
    }

    /// Resolves when the node has received the requests that were [sent](ResponseFuture::is_sent)
    /// to it so far, or is found unresponsive. Takes a round trip if any call to it is in flight.
    ///
    /// A large request has a stream of its own, and may otherwise overtake earlier requests.
    ///
    /// This method is cancel safe.
    pub async fn flush(&self, node: NodeId) {
        if let Some(channel) =
            self.0.core.connections.channel(&node).filter(|channel| channel.calls().len() > 0)
        {
            super::gossip::refresh::answers_ping(&channel).await;
        }
    }

    /// Pings the connected nodes among `nodes`, or dials the first if none is connected, and
    /// returns the nodes that respond. Waits up to `within` for the first node in the list. Once
    /// another node has responded, the remaining wait is capped at that response's latency plus 50
    /// ms.
    ///
    /// This method is cancel safe.
    pub async fn answering(&self, nodes: &[NodeId], within: Duration) -> Vec<NodeId> {
        let answer = |node: &NodeId| {
            let node = *node;
            async move { self.0.verifier.is_reachable(&node, within).await.then_some(node) }
        };
        let me = self.id();
        let is_connected =
            |node: &&NodeId| **node == me || self.0.core.connections.any_channel(node).is_some();
        let connected: Vec<_> = nodes.iter().filter(is_connected).collect();
        let targets = if connected.is_empty() { nodes.iter().take(1).collect() } else { connected };
        let mut answers: FuturesUnordered<_> = targets.iter().copied().map(answer).collect();
        let started = Instant::now();
        let mut alive = Vec::new();
        let mut deadline = deadline_after(within);
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            let Some(node) = answer else { continue };
            if alive.is_empty() {
                deadline = deadline.min(Instant::now() + started.elapsed() + PING_GRACE_PERIOD);
            }
            alive.push(node);
            if targets.first() == Some(&&node) {
                break;
            }
        }
        alive
    }

    /// Pings a node, so that half a second later its [state](Self::peer) shows whether it is
    /// unresponsive, even without calls to it. Without a connection, dials the node and resolves
    /// when the dial finishes.
    ///
    /// This method is cancel safe.
    pub async fn probe(&self, node: NodeId) {
        match self.0.core.connections.channel(&node) {
            Some(channel) => channel.check_peer(),
            // A failed dial is also reflected in the peer state.
            None => drop(self.0.dialler.clone().connect(node).await),
        }
    }

    /// Returns the number of running or queued calls from other nodes.
    pub fn serving(&self) -> usize {
        self.0.core.local.server.serving()
    }

    /// Waits until no call from another node is running or queued. This method is cancel safe.
    pub async fn until_idle(&self) {
        self.0.core.local.server.idle().await;
    }

    /// Returns how many calls from other nodes this node has rejected, by reason: `overloaded`,
    /// `draining`, `not_served`, `incompatible`, `denied`, `too_large`, `expired` or `malformed`.
    /// None of these calls ran. The counts include in-process calls that were
    /// [reported](Self::note_overloaded).
    pub fn refused_calls(&self) -> BTreeMap<&'static str, u64> {
        self.0.core.local.server.rejections.read()
    }

    /// Returns per-method counts of the remote calls finished since the service was registered.
    /// Calls that were [rejected](Self::refused_calls) before their handler ran count as `refused`
    /// only.
    pub fn served_calls(&self) -> Vec<MethodCalls> {
        let services = self.0.core.local.server.services.load();
        let methods = services.services().iter().flat_map(|service| {
            service.methods.iter().map(|method| MethodCalls {
                service: service.name.clone(),
                method: method.name.clone(),
                counts: method.counters.read(),
            })
        });
        methods.collect()
    }

    /// Returns total counts of remote calls to the services whose names `is_counted` accepts, plus
    /// calls to unknown methods. Rejected calls also count as `ended` and `failed`. Cheaper than
    /// summing [`served_calls`](Self::served_calls).
    pub fn all_served_calls(&self, is_counted: impl Fn(&str) -> bool) -> CallCounts {
        let mut counts = CallCounts::default();
        let services = self.0.core.local.server.services.load();
        let counted = services.services().iter().filter(|service| is_counted(&service.name));
        for method in counted.flat_map(|service| &service.methods) {
            method.counters.add_to(&mut counts);
        }
        counts.refused += self.0.core.local.server.rejected_without_method.load(Ordering::Relaxed);
        counts.ended += counts.refused;
        counts.failed += counts.refused;
        counts
    }

    /// Counts an in-process call that was rejected as overloaded by a limit that also applies to
    /// remote calls.
    pub fn note_overloaded(&self) {
        self.0
            .core
            .local
            .server
            .rejections
            .record(ReplyStatus::Overloaded { retry_after: Duration::ZERO });
    }

    /// Whether the current connection to a peer is relayed.
    pub fn is_relayed(&self, node: &NodeId) -> bool {
        self.0.core.local.endpoint.relays.is_some()
            && self
                .0
                .core
                .connections
                .pool()
                .channel(node)
                .is_some_and(|channel| channel.link.is_relayed)
    }

    /// The load that other nodes put on a peer, if it has replied in the last two seconds. Unlike
    /// [`PeerState::foreign_load`], this distinguishes an idle peer from a peer without a recent
    /// report.
    pub fn reported_foreign_load(&self, node: &NodeId) -> Option<u16> {
        let channel = self.0.core.connections.pool().channel(node).cloned()?;
        channel.recent_load().map(|(_, foreign)| foreign)
    }

    /// Returns the state of a peer.
    pub fn peer(&self, node: &NodeId) -> PeerState {
        let (channel, failing) = {
            let pool = self.0.core.connections.pool();
            (
                pool.channel(node).or_else(|| pool.attached_channel(node)).cloned(),
                pool.is_failing(node),
            )
        };
        let Some(channel) = channel else {
            return PeerState { suspect: failing, ..PeerState::default() };
        };
        let (in_flight, late_replies) = channel.in_flight();
        let (load, foreign_load) = channel.recent_load().unwrap_or_default();
        PeerState {
            connected: true,
            suspect: channel.is_unresponsive(),
            in_flight,
            late_replies,
            load,
            foreign_load,
            round_trip: Some(channel.link.last_round_trip()),
        }
    }
}
