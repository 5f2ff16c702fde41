//! Dials through relays, for nodes that need a relay or do not respond directly.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Dialler, await_dial};
use crate::identity::NodeId;
use crate::mesh::base::reach::relays_of;
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::relay::node_addr::NodeIdPrefix;

/// Maximum number of relays tried, in sequence, to dial a node.
const MAX_RELAY_ATTEMPTS: usize = 3;
/// Maximum number of a node's local-network addresses that are dialled.
const MAX_LAN_ADDRS: usize = 2;
/// Delay before a node is also dialled through relays, because a firewall may block direct packets.
const RELAY_DELAY: Duration = Duration::from_millis(200);
/// Backoff before the relays are retried. The timeout of the direct dial bounds it.
const RELAY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::MAX);
/// Interval at which the relays are retried while a node is dialled on the local network.
const RELAY_RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Dialler {
    /// Connects to the node at this address if it belongs to the realm. If `expected` is set, only
    /// that node is accepted, and it is also dialled through relays if it does not respond
    /// promptly.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        addr: SocketAddr,
        expected: Option<NodeId>,
    ) -> Result<Arc<Channel>, DialError> {
        if let Some(reason) = self.local.endpoint.unreachable_reason(addr) {
            return Err(DialError::Address(reason));
        }
        if let Some(node) = NodeIdPrefix::from_addr(&addr) {
            return self.dial_through_relays(node, expected).await;
        }
        let Some(node) = expected.filter(|_| self.local.endpoint.relays.is_some()) else {
            return self.connect_to(addr, expected).await;
        };
        let this = Arc::clone(self);
        let mut direct = async move { this.connect_to(addr, expected).await }.boxed();
        let direct_failed = CancellationToken::new();
        let targets = self.tcp_targets(&node, addr);
        if !targets.is_empty() {
            return match self.dial_udp_or_tcp(addr, direct, &targets, expected).await {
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
                self.local.tasks.spawn(direct.map(drop));
                Ok(channel)
            }
        }
    }

    /// Retries dialling a node through relays. Once `direct_failed` is cancelled, the current or next
    /// attempt is the final one.
    ///
    /// Does not wait for the node's record to list its relays: right after startup, that update
    /// takes seconds, and the node may not be connected to a relay yet.
    async fn keep_dialling_through_relays(
        self: &Arc<Self>,
        node: NodeId,
        direct_failed: &CancellationToken,
    ) -> Option<Arc<Channel>> {
        if !self.reach.uses_tcp() {
            timeout(RELAY_DELAY, direct_failed.cancelled()).await.discard("either ends the delay");
        }
        let mut backoff = RELAY_BACKOFF;
        loop {
            // The node may have dialled this one meanwhile, and an attempt would change its route.
            if let Some(channel) =
                self.connections.channel(&node).filter(|channel| !channel.is_unresponsive())
            {
                return Some(channel);
            }
            if self.may_use_relays(&node)
                && let Ok(channel) =
                    self.dial_through_relays(NodeIdPrefix::new(&node), Some(node)).await
            {
                return Some(channel);
            }
            if direct_failed.is_cancelled() {
                return None;
            }
            timeout(backoff.next_delay(), direct_failed.cancelled())
                .await
                .discard("either ends the delay");
        }
    }

    /// Whether the peer may be dialled through relays: its record is known, and either it is not a
    /// relay or UDP is blocked on this node. So may a lost member, because the outage of a relay may
    /// be what lost it.
    fn may_use_relays(&self, node: &NodeId) -> bool {
        self.cluster.view().node(node).is_none_or(|node| {
            node.record.as_ref().is_some_and(|record| !record.is_relay() || self.reach.uses_tcp())
        })
    }

    /// Whether relays may be the only path to `node`: its record lists some, or UDP is blocked
    /// here.
    pub(crate) fn has_relays(&self, node: &NodeId) -> bool {
        self.local.endpoint.relays.is_some() && self.reach.has_relayed_nodes() && {
            let view = self.cluster.view();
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
        let this = Arc::clone(self);
        Box::pin(async move {
            let Some(socket) = &this.local.endpoint.relays else { return Err(DialError::NoRelay) };
            let (relays, lan_addrs) = this.paths_to(node, expected);
            // Leave time for another relay if one is unresponsive.
            let attempt_timeout = match relays.len() {
                0 | 1 => this.local.limits.dial_timeout,
                _ => this.local.limits.dial_timeout / 2,
            };
            let this = &this;
            let through_relays = |relays: Vec<(NodeId, SocketAddr)>| async move {
                let mut last_error = DialError::NoRelay;
                for (relay, addr) in relays {
                    let attempt = async {
                        this.channel_to_relay(relay, addr).await?;
                        let refused =
                            socket.table.lock().set_route(node, NodeIdPrefix::new(&relay));
                        tokio::select! {
                            dialled = this.connect_to(node.addr(), expected) => dialled,
                            Ok(()) = refused => Err(DialError::NotAtRelay),
                        }
                    };
                    let attempt = async {
                        tokio::select! {
                            biased;
                            dialled = attempt => dialled,
                            () = this.wait_for_member_removal(relay) => Err(DialError::NoRelay),
                        }
                    };
                    match timeout(attempt_timeout, attempt).await {
                        Ok(Ok(channel)) => return Ok(channel),
                        Ok(Err(error)) => last_error = error,
                        Err(_) => last_error = DialError::Timeout(attempt_timeout),
                    }
                }
                Err(last_error)
            };
            let last_error = match through_relays(relays).await {
                Err(last_error) if !lan_addrs.is_empty() => last_error,
                dialled => return dialled,
            };
            let over_lan = async {
                for addr in lan_addrs {
                    if let Ok(Ok(channel)) =
                        timeout(attempt_timeout, this.connect_to(addr, expected)).await
                    {
                        return Ok(channel);
                    }
                }
                Err(last_error)
            };
            // The node may find a new path to its relay meanwhile, or a new relay.
            let retries = async {
                loop {
                    match through_relays(this.paths_to(node, expected).0).await {
                        Ok(channel) => return channel,
                        Err(_) => sleep(RELAY_RETRY_INTERVAL).await,
                    }
                }
            };
            tokio::select! {
                dialled = over_lan => dialled,
                channel = retries => Ok(channel),
            }
        })
    }

    /// Resolves when the node is no longer a member.
    async fn wait_for_member_removal(&self, node: NodeId) {
        let mut changed = self.cluster.watch_view();
        while self.cluster.view().node(&node).is_some() && changed.changed().await.is_ok() {}
    }

    /// Returns the relays through which to dial a node, in the order to try them, and its
    /// local-network addresses.
    fn paths_to(
        &self,
        prefix: NodeIdPrefix,
        node: Option<NodeId>,
    ) -> (Vec<(NodeId, SocketAddr)>, Vec<SocketAddr>) {
        let record = node.and_then(|node| self.cluster.view().node(&node)?.record.clone());
        let listed: Vec<_> = record.iter().flat_map(|record| relays_of(record)).collect();
        // The remaining addresses of a node that cannot be dialled directly.
        let addrs = record.iter().flat_map(|record| match &record.addrs[..] {
            [first, others @ ..] if NodeIdPrefix::from_addr(first).is_some() => others,
            _ => &[],
        });
        let lan_addrs = addrs.copied().filter(|addr| NodeIdPrefix::from_relay_addr(addr).is_none());
        // If the node's connection through a relay is unresponsive, that relay is ranked last
        // except for relays that are themselves unresponsive.
        let unresponsive = node.and_then(|node| self.connections.channel(&node));
        let unresponsive =
            unresponsive.filter(|channel| channel.link.is_relayed && channel.is_unresponsive());
        let unresponsive = unresponsive
            .and_then(|_| self.local.endpoint.relays.as_ref()?.table.lock().relay_of(&prefix));
        let rank = |relay: &NodeId| {
            let channel = self.connections.channel(relay);
            let relay_prefix = NodeIdPrefix::new(relay);
            let is_unresponsive = channel.as_ref().is_some_and(|channel| channel.is_unresponsive());
            let is_listed = listed.contains(&relay_prefix);
            let penalty = (is_unresponsive, Some(relay_prefix) == unresponsive);
            (penalty, !is_listed, channel.is_none(), rendezvous_hash(relay, prefix))
        };
        let mut relays: Vec<_> = self.cluster.known_relays().into_iter().collect();
        relays
            .retain(|(relay, _)| NodeIdPrefix::new(relay) != prefix && self.may_reach_relay(relay));
        relays.sort_by_cached_key(|(relay, _)| rank(relay));
        relays.truncate(MAX_RELAY_ATTEMPTS);
        // Prefer connected relays: they report immediately if the node is not connected to them,
        // while the path to another relay may be filtered too.
        relays.sort_by_cached_key(|(relay, _)| {
            let (penalty, _, is_unconnected, _) = rank(relay);
            (penalty, is_unconnected)
        });
        (relays, lan_addrs.take(MAX_LAN_ADDRS).collect())
    }

    /// Whether a relay is worth dialling. False for a relay without a TCP port while this node
    /// needs TCP.
    pub(crate) fn may_reach_relay(&self, relay: &NodeId) -> bool {
        !self.reach.uses_tcp() || self.tcp_port(relay).is_some() || self.answers_over_udp(relay)
    }

    /// Returns a channel on which a relay forwards packets. A channel that the relay dialled
    /// through another relay does not qualify.
    pub(crate) async fn channel_to_relay(
        self: &Arc<Self>,
        relay: NodeId,
        addr: SocketAddr,
    ) -> Result<Arc<Channel>, DialError> {
        let mut channel = self.channel_to(relay, addr).await?;
        if channel.link.is_relayed {
            let dial = {
                let mut pool = self.connections.pool();
                pool.may_dial(&relay, Instant::now())
                    .then(|| self.begin_dial(&mut pool, relay, addr))
            };
            channel = await_dial(dial.ok_or(DialError::Backoff)?).await?;
        }
        if channel.link.is_relayed { Err(DialError::NoRelay) } else { Ok(channel) }
    }
}

/// Rendezvous hash of a relay and its user, which spreads load across relays.
pub(crate) fn rendezvous_hash(relay: &NodeId, user: NodeIdPrefix) -> [u8; 32] {
    let user = user.addr().ip().to_string();
    *blake3::hash(&[relay.as_bytes().as_slice(), user.as_bytes()].concat()).as_bytes()
}
