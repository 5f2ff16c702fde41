//! Dials through relays, for nodes that need a relay or do not respond directly.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::MeshInner;
use super::own_relays::spread;
use super::reach::relays_of;
use crate::identity::NodeId;
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::relay::node_addr::NodeIdPrefix;

/// Maximum number of relays tried, in sequence, to dial a node.
const MAX_RELAY_ATTEMPTS: usize = 3;
/// Maximum number of a node's local-network addresses that are dialled.
const OWN_ADDRS: usize = 2;
/// Delay before a node is also dialled through relays, because a firewall may block direct packets.
const RELAY_DELAY: Duration = Duration::from_millis(200);
/// Initial backoff before the relays are retried. It doubles each time.
const RELAY_BACKOFF: Duration = Duration::from_millis(50);
/// Interval at which the relays are retried while a node is dialled on the local network.
const RELAY_RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl MeshInner {
    /// Connects to the node at this address if it belongs to the realm. If `expected` is set, only
    /// that node is accepted, and it is also dialled through relays if it does not respond
    /// promptly.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        addr: SocketAddr,
        expected: Option<NodeId>,
    ) -> Result<Arc<Channel>, DialError> {
        if let Some(obstacle) = self.endpoint.unreachable_reason(addr) {
            return Err(DialError::Address(obstacle));
        }
        if let Some(node) = NodeIdPrefix::at(&addr) {
            return self.dial_through_relays(node, expected).await;
        }
        let Some(node) = expected.filter(|_| self.endpoint.relays.is_some()) else {
            return self.connect(addr, expected).await;
        };
        let inner = Arc::clone(self);
        let mut direct = async move { inner.connect(addr, expected).await }.boxed();
        let direct_failed = CancellationToken::new();
        let targets = self.relay_targets(&node, addr);
        if !targets.is_empty() {
            return match self.dial_udp_or_tcp((addr, direct), &targets, expected).await {
                // This network may block that relay's TCP port, but not another relay's.
                Err(error) if self.has_relays(&node) => {
                    direct_failed.cancel();
                    self.keep_dialling_through_relays(node, &direct_failed).await.ok_or(error)
                }
                dialled => dialled,
            };
        }
        let mut through_relays = pin!(self.keep_dialling_through_relays(node, &direct_failed));
        tokio::select! {
            biased;
            dialled = &mut direct => match dialled {
                Err(error) if self.has_relays(&node) => {
                    direct_failed.cancel();
                    through_relays.await.ok_or(error)
                }
                dialled => dialled,
            },
            Some(channel) = &mut through_relays => {
                // The direct path may just be slow, and the peer may already have chosen it.
                self.spawn(direct.map(drop));
                Ok(channel)
            }
        }
    }

    /// Retries dialling a node through relays. Once `last` is cancelled, the current or next
    /// attempt is the final one.
    ///
    /// Does not wait for the node's record to list its relays: right after startup, that update
    /// takes seconds, and the node may not be connected to a relay yet.
    async fn keep_dialling_through_relays(
        self: &Arc<Self>,
        node: NodeId,
        last: &CancellationToken,
    ) -> Option<Arc<Channel>> {
        if !self.reach.uses_tcp() {
            let _ = timeout(RELAY_DELAY, last.cancelled()).await;
        }
        let mut pause = RELAY_BACKOFF;
        loop {
            // The node may have dialled this one meanwhile, and an attempt would change its route.
            if let Some(channel) = self.channel(&node).filter(|channel| !channel.is_silent()) {
                return Some(channel);
            }
            if self.may_use_relays(&node)
                && let Ok(channel) =
                    self.dial_through_relays(NodeIdPrefix::new(&node), Some(node)).await
            {
                return Some(channel);
            }
            if last.is_cancelled() {
                return None;
            }
            let _ = timeout(pause, last.cancelled()).await;
            pause *= 2;
        }
    }

    /// Whether the peer may be dialled through relays: its record is known, and either it is not a
    /// relay or UDP is blocked on this node.
    fn may_use_relays(&self, node: &NodeId) -> bool {
        let view = self.view.load();
        let record = view.node(node).and_then(|node| node.record.as_deref());
        record.is_some_and(|it| !it.is_relay() || self.reach.uses_tcp())
    }

    /// Whether relays may be the only path to `node`: its record lists some, or UDP is blocked
    /// here.
    pub(super) fn has_relays(&self, node: &NodeId) -> bool {
        self.endpoint.relays.is_some() && self.reach.has_relayed_nodes() && {
            let view = self.view.load();
            let record = view.node(node).and_then(|node| node.record.as_deref());
            record.is_some_and(|record| relays_of(record).next().is_some())
                || self.reach.uses_tcp() && self.may_use_relays(node)
        }
    }

    /// Dials a node through relays, preferring those that it lists. If no relay responds, the node
    /// may be on the same local network.
    // Boxed because it is recursive: it dials the relay first.
    fn dial_through_relays(
        self: &Arc<Self>,
        node: NodeIdPrefix,
        expected: Option<NodeId>,
    ) -> BoxFuture<'static, Result<Arc<Channel>, DialError>> {
        let inner = Arc::clone(self);
        Box::pin(async move {
            let Some(socket) = &inner.endpoint.relays else { return Err(DialError::NoRelay) };
            let (relays, in_own_network) = inner.paths_to(node, expected);
            // Leave time for another relay if one is unresponsive.
            let time = match relays.len() {
                0 | 1 => inner.limits.dial_timeout,
                _ => inner.limits.dial_timeout / 2,
            };
            let inner = &inner;
            let through_relays = |relays: Vec<(NodeId, SocketAddr)>| async move {
                let mut failed = DialError::NoRelay;
                for (relay, addr) in relays {
                    let attempt = async {
                        inner.channel_to_relay(relay, addr).await?;
                        let refused =
                            socket.table.lock().set_route(node, NodeIdPrefix::new(&relay));
                        tokio::select! {
                            dialled = inner.connect(node.addr(), expected) => dialled,
                            Ok(()) = refused => Err(DialError::NotAtRelay),
                        }
                    };
                    let attempt = async {
                        tokio::select! {
                            biased;
                            dialled = attempt => dialled,
                            () = inner.until_gone(relay) => Err(DialError::NoRelay),
                        }
                    };
                    match timeout(time, attempt).await {
                        Ok(Ok(channel)) => return Ok(channel),
                        Ok(Err(error)) => failed = error,
                        Err(_) => failed = DialError::Timeout(time),
                    }
                }
                Err(failed)
            };
            let failed = match through_relays(relays).await {
                Err(failed) if !in_own_network.is_empty() => failed,
                dialled => return dialled,
            };
            let nearby = async {
                for addr in in_own_network {
                    if let Ok(Ok(channel)) = timeout(time, inner.connect(addr, expected)).await {
                        return Ok(channel);
                    }
                }
                Err(failed)
            };
            // The node may find a new path to its relay meanwhile, or a new relay.
            let retries = async {
                loop {
                    match through_relays(inner.paths_to(node, expected).0).await {
                        Ok(channel) => return channel,
                        Err(_) => sleep(RELAY_RETRY_INTERVAL).await,
                    }
                }
            };
            tokio::select! {
                dialled = nearby => dialled,
                channel = retries => Ok(channel),
            }
        })
    }

    /// Resolves when the node is no longer a member.
    async fn until_gone(&self, node: NodeId) {
        let mut changed = self.changed.subscribe();
        while self.view.load().node(&node).is_some() && changed.changed().await.is_ok() {}
    }

    /// Returns the relays through which to dial a node, in the order to try them, and its
    /// local-network addresses.
    fn paths_to(
        &self,
        prefix: NodeIdPrefix,
        node: Option<NodeId>,
    ) -> (Vec<(NodeId, SocketAddr)>, Vec<SocketAddr>) {
        let record = node.and_then(|node| self.view.load().node(&node)?.record.clone());
        let named: Vec<_> = record.iter().flat_map(|record| relays_of(record)).collect();
        // The remaining addresses of a node that cannot be dialled directly.
        let addrs = record.iter().flat_map(|record| match &record.addrs[..] {
            [first, others @ ..] if NodeIdPrefix::at(first).is_some() => others,
            _ => &[],
        });
        let in_own_network = addrs.copied().filter(|addr| NodeIdPrefix::relay_at(addr).is_none());
        // If the node's connection through a relay is unresponsive, that relay is ranked last
        // except for relays that are themselves unresponsive.
        let silent = node.and_then(|node| self.channel(&node));
        let silent = silent.filter(|channel| channel.link.is_relayed && channel.is_silent());
        let silent =
            silent.and_then(|_| self.endpoint.relays.as_ref()?.table.lock().relay_of(&prefix));
        let rank = |relay: &NodeId| {
            let (channel, relay_prefix) = (self.channel(relay), NodeIdPrefix::new(relay));
            let is_silent = channel.as_ref().is_some_and(|channel| channel.is_silent());
            let is_named = named.contains(&relay_prefix);
            let doubt = (is_silent, Some(relay_prefix) == silent);
            (doubt, !is_named, channel.is_none(), spread(relay, prefix))
        };
        let mut relays: Vec<_> = self.known_relays().into_iter().collect();
        relays
            .retain(|(relay, _)| NodeIdPrefix::new(relay) != prefix && self.may_reach_relay(relay));
        relays.sort_by_cached_key(|(relay, _)| rank(relay));
        relays.truncate(MAX_RELAY_ATTEMPTS);
        // Prefer connected relays: they report immediately if the node is not connected to them,
        // while the path to another relay may be filtered too.
        relays.sort_by_cached_key(|(relay, _)| {
            let (doubt, _, is_unconnected, _) = rank(relay);
            (doubt, is_unconnected)
        });
        (relays, in_own_network.take(OWN_ADDRS).collect())
    }

    /// Redials a peer that is unresponsive on its current path, if there is another path: through a
    /// relay, or to a relay over TCP. Does nothing if such a dial is in flight or has just failed.
    pub(super) fn try_another_path(self: &Arc<Self>, silent: &Arc<Channel>) {
        let peer = silent.link.peer;
        let addr = match self.may_tunnel_to(&peer.id) {
            true => peer.addr,
            false if self.has_relays(&peer.id) => NodeIdPrefix::new(&peer.id).addr(),
            false => return,
        };
        let mut pool = self.pool();
        let is_current = pool.channel(&peer.id).is_some_and(|it| Arc::ptr_eq(it, silent));
        if is_current && pool.may_dial(&peer.id, Instant::now()) {
            self.begin_dial(&mut pool, peer.id, addr);
        }
    }
}
