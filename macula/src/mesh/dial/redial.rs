//! Replaces the connection to a peer that is still a member. Calls in flight stay on the old
//! connection. There are three reasons:
//!
//! - The peer is unresponsive. A NAT or a firewall may be dropping just this connection's packets,
//!   so the health check calls `redial_unresponsive` at each tick.
//! - This node dialled a seed address that the peer does not advertise, such as the virtual IP of a
//!   load balancer: `move_to_advertised_addr`.
//! - This machine's address has changed: `handle_local_addr_change`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::Dialler;
use crate::identity::{Member, NodeId};
use crate::mesh::base::connections::pool::SIMULTANEOUS_DIAL_WINDOW;
use crate::mesh::base::reach::needs_relay;
use crate::mesh::base::reach::routes::MAX_ROUTE_LOOKUPS;
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::tunnel::is_tunnel;
use crate::util::log_throttle::{LogSubject, LogTopic};

/// The interval between redials of an unresponsive peer. A redial does not wait for the previous
/// one, whose handshake retransmits only with exponential backoff. The idle timeout of the old
/// connection bounds the number of redials.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long an old connection has to answer once a new one works, on top of two round trips.
const RECOVERY_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of dials after which an advertised address counts as unreachable.
const ADVERTISED_ADDR_DIAL_ATTEMPTS: usize = 3;

impl Dialler {
    /// Redials a peer that is unresponsive on its connection. Does nothing if that was
    /// just done.
    pub(crate) fn redial_unresponsive(self: &Arc<Self>, unresponsive: &Arc<Channel>) {
        let peer = self.connections.peer_identity(unresponsive);
        // The address for a dial that may take another path: a TCP tunnel to a peer that is a
        // relay, or the relays of the peer. New calls wait for such a dial.
        let other_path = if self.may_tunnel_to(&peer.id) {
            self.cluster.is_relay(&peer.id).then_some(peer.addr)
        } else {
            self.has_relays(&peer.id).then(|| NodeIdPrefix::new(&peer.id).addr())
        };

        let mut pool = self.connections.pool();
        if !pool.is_current(unresponsive) || !pool.may_dial(&peer.id, Instant::now()) {
            return;
        }

        if let Some(addr) = other_path {
            self.begin_dial(&mut pool, peer.id, addr);
        } else if self.redialling.lock().insert(peer.id) {
            // Calls do not wait for this dial, because the peer is more likely paused or dead.
            self.local.tasks.spawn(self.clone().redial(peer, unresponsive.clone()));
        }
    }

    /// Dials the advertised address, and then the address that worked before, if that differs.
    async fn redial(self: Arc<Self>, peer: Member, old: Arc<Channel>) {
        let dial = async |addr| {
            if let Err(error) = self.dial_directly(peer.id, addr).await {
                tracing::debug!(
                    target: "macula::mesh::connections",
                    peer = %peer.id,
                    %addr,
                    %error,
                    "redial failed"
                );
            }
        };

        let previous = async {
            sleep(REDIAL_INTERVAL / 2).await;
            let is_needed = old.is_unresponsive() && self.connections.pool().is_current(&old);
            if let Some(addr) = self.unadvertised_addr(&old).filter(|_| is_needed) {
                dial(addr).await;
            }
        };

        // The peer's entry in `redialling` blocks further redials. It is removed after the
        // interval, even if these dials are still in flight.
        let allow_next = sleep(REDIAL_INTERVAL).map(|()| self.redialling.lock().remove(&peer.id));
        tokio::join!(dial(peer.addr), previous, allow_next);
    }

    /// Opens a connection without relays, even if there is one already.
    async fn dial_directly(
        self: &Arc<Self>,
        peer: NodeId,
        addr: SocketAddr,
    ) -> Result<Arc<Channel>, DialError> {
        if let Some(reason) = self.local.endpoint.unreachable_reason(addr) {
            return Err(DialError::Address(reason));
        }
        let this = Arc::clone(self);
        let udp = async move { this.connect_to(addr, Some(peer)).await }.boxed();
        self.dial_udp_or_tcp(addr, udp, &self.tcp_targets(&peer, addr), Some(peer)).await
    }

    /// Returns the peer's channel if it is unresponsive, and a dial of `addr` would take the same
    /// kind of path: neither is relayed, and both or neither use a TCP tunnel.
    pub(super) fn stalled_channel(&self, peer: &NodeId, addr: SocketAddr) -> Option<Arc<Channel>> {
        self.connections.channel(peer).filter(|channel| {
            let link = &channel.link;
            let is_direct = !link.is_relayed && NodeIdPrefix::from_addr(&addr).is_none();
            channel.is_unresponsive() && is_direct && link.is_tunnelled == is_tunnel(&addr)
        })
    }

    /// Returns the address at which this node dialled the peer, unless the peer advertises it.
    fn unadvertised_addr(&self, channel: &Channel) -> Option<SocketAddr> {
        let link = &channel.link;
        // A tunnel to a relay is meant to go through a proxy or an ingress.
        let is_direct = !link.is_relayed && (!link.is_tunnelled || self.reach.has_tcp_fallback());
        let [addr, advertised] =
            [link.remote_addr(), link.peer.addr].map(|addr| self.local.endpoint.origin(addr));
        (link.dialled && is_direct && addr != advertised).then_some(addr)
    }

    /// Replaces the connection to a seed with one to its advertised address, if that works. A load
    /// balancer may stop forwarding the flow, and may send a TCP link to another backend.
    pub(super) fn move_to_advertised_addr(self: &Arc<Self>, channel: &Arc<Channel>) {
        let peer = channel.link.peer;
        let Some(seed) = self.unadvertised_addr(channel) else { return };
        if seed.ip().is_loopback() || peer.addr.ip().is_loopback() || needs_relay(&peer) {
            return;
        }

        let this = Arc::clone(self);
        let channel = Arc::clone(channel);
        self.local.tasks.spawn(async move {
            for attempt in 1..=ADVERTISED_ADDR_DIAL_ATTEMPTS {
                // A connection opened sooner would count as a simultaneous dial, and the pool could
                // keep the old one instead.
                sleep(SIMULTANEOUS_DIAL_WINDOW).await;
                if !this.connections.pool().is_current(&channel) {
                    return;
                }
                match this.dial_directly(peer.id, peer.addr).await {
                    Ok(_) => return,
                    Err(error) if attempt == ADVERTISED_ADDR_DIAL_ATTEMPTS => {
                        this.report_unreachable_addr(&peer, seed, &error)
                    }
                    Err(_) => {}
                }
            }
        });
    }

    fn report_unreachable_addr(&self, peer: &Member, seed: SocketAddr, error: &DialError) {
        if let Some(suppressed) =
            self.reporter.may_log(LogTopic::UnreachableAddr, LogSubject::Node(peer.id))
        {
            tracing::warn!(
                target: "macula::mesh::reach",
                node = %self.cluster.name_of(&peer.id),
                advertised = %peer.addr,
                %seed,
                %error,
                left_out = suppressed,
                "seed is unreachable at its advertised address; set `advertise` on that node to \
                 an address that all nodes can dial"
            );
        }
    }

    /// Announces a change of the machine's address, and then redials the connected peers, because
    /// only the dialling end of a QUIC connection can migrate. Must be called periodically.
    pub(crate) async fn handle_local_addr_change(self: &Arc<Self>) {
        let local_ip = self.local.me().addr.ip();
        let members: Vec<_> = {
            let state = self.cluster.state();
            let remote = state
                .members()
                .values()
                .filter(|member| !needs_relay(member) && member.addr.ip() != local_ip);
            remote.map(|member| member.addr).take(MAX_ROUTE_LOOKUPS).collect()
        };

        if self.reach.update_addr_from_routes(&members).await {
            for channel in self.connections.channels() {
                let peer = self.connections.peer_identity(&channel);
                self.begin_dial(&mut self.connections.pool(), peer.id, peer.addr);
            }
        }
    }
}

/// Whether an unresponsive channel works again, now that a handshake with its peer has succeeded.
pub(super) async fn has_recovered(channel: &Channel, round_trip: Duration) -> bool {
    answers_within(channel, RECOVERY_TIMEOUT + 2 * round_trip).await
}

/// Whether the peer answers a new ping in time.
pub(crate) async fn answers_within(channel: &Channel, max_wait: Duration) -> bool {
    timeout(max_wait, channel.link.answers_ping()).await == Ok(true)
}
