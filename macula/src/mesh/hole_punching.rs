//! UDP hole punching: finds a direct path between two nodes that are connected through a relay.
//!
//! The nodes exchange candidate addresses and probe each other's candidates. A NAT admits inbound
//! packets from an address once it has seen outbound packets to that address, so each side's probes
//! open the path for the other. The node with the smaller id then dials the address that responded.
//! The relayed connection is used until then, and again if the direct one becomes unresponsive.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::MeshInner;
use super::reach::source_towards;
use crate::identity::NodeId;
use crate::rpc::channel::Channel;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::tunnel::is_tunnel;

/// The first byte of a datagram with a node's candidate addresses.
pub(super) const CANDIDATES: u8 = 2;
/// Maximum number of candidate addresses per node.
const MAX_CANDIDATES: usize = 8;
/// The probe rounds of one attempt, and the delay after each round: ten fast rounds, then slower
/// ones.
const PROBES: [(u32, Duration); 2] =
    [(10, Duration::from_millis(20)), (15, Duration::from_millis(200))];
/// The probe rounds of a node that reaches its relays only over TCP. Such a node cannot punch a
/// hole, so it only looks for the peer on its local network.
const PROBES_WITHOUT_UDP: [(u32, Duration); 1] = [(3, Duration::from_millis(500))];
/// How often this node checks for a direct connection, which shows that the peer has dialled.
const CHECK_PERIOD: Duration = Duration::from_millis(50);
/// Initial and maximum backoff after a failed attempt. The backoff doubles each time.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

impl MeshInner {
    /// Searches for a direct path until one is found or the relayed connection closes.
    pub(super) fn seek_direct_path(self: &Arc<Self>, channel: &Arc<Channel>) {
        let Some(socket) = self.endpoint.relays.clone() else { return };
        let (inner, channel) = (Arc::clone(self), Arc::clone(channel));
        let (link, peer) = (channel.link.token, channel.link.peer.id);
        self.spawn(async move {
            let seek = async {
                let (mut pause, mut uses_tcp) = (RETRY_BACKOFF.0, inner.reach.uses_tcp.subscribe());
                loop {
                    let found = socket.probes.lock().begin(link, NodeIdPrefix::new(&peer));
                    if let Some(addr) = inner.probe_candidates(&channel, found).await
                        && inner.use_direct_path(peer, addr).await
                    {
                        return;
                    }
                    pause = tokio::select! {
                        _ = uses_tcp.changed() => RETRY_BACKOFF.0,
                        () = wait_for_next_attempt(&channel, pause) => (pause * 2).min(RETRY_BACKOFF.1),
                    };
                }
            };
            tokio::select! {
                () = seek => {}
                () = channel.link.closed.cancelled() => {}
            }
            socket.probes.lock().end(link);
        });
    }

    /// Returns the address at which the peer has answered.
    async fn probe_candidates(
        &self,
        channel: &Channel,
        mut found: watch::Receiver<Option<SocketAddr>>,
    ) -> Option<SocketAddr> {
        let lacks_udp = self.reach.uses_tcp()
            && !self.reach.relays().keys().any(|relay| self.answers_over_udp(relay));
        let rounds = if lacks_udp { &PROBES_WITHOUT_UDP[..] } else { &PROBES };
        for &(count, pause) in rounds {
            for _ in 0..count {
                self.send_candidates(channel, true);
                if let Ok(addr) = timeout(pause, found.wait_for(Option::is_some)).await {
                    return addr.ok().and_then(|addr| *addr);
                }
            }
        }
        None
    }

    /// Sends this node's candidate addresses. The peer probes them each time.
    fn send_candidates(&self, channel: &Channel, asks: bool) {
        let candidates = self.reach.candidates(&self.me());
        let candidates: Vec<_> = candidates.into_iter().take(MAX_CANDIDATES).collect();
        let Ok(encoded) = postcard::to_stdvec(&(asks, candidates)) else { return };
        channel.link.send_datagram([&[CANDIDATES], &encoded[..]].concat().into());
    }

    /// Probes a peer's candidates, and replies with this node's candidates if requested.
    pub(super) fn on_candidates(&self, channel: &Channel, encoded: &[u8]) {
        let Some(socket) = &self.endpoint.relays else { return };
        let Ok((asks, candidates)) = postcard::from_bytes::<(bool, Vec<SocketAddr>)>(encoded)
        else {
            return;
        };
        let is_real = |addr: &&SocketAddr| {
            let is_made_up = NodeIdPrefix::at(addr).is_some() || is_tunnel(addr);
            !addr.ip().is_unspecified() && addr.port() != 0 && !is_made_up
        };
        // Most addresses in other private networks have no route, and `quinn` would log a warning for each.
        let has_route =
            |addr: &&SocketAddr| !self.endpoint.is_udp || source_towards(**addr).is_some();
        for addr in candidates.iter().take(MAX_CANDIDATES).filter(is_real).filter(has_route) {
            socket.probe(channel.link.token, *addr);
        }
        if asks {
            self.send_candidates(channel, false);
        }
    }

    /// Establishes a connection to the address that responded. Returns whether that succeeded.
    async fn use_direct_path(self: &Arc<Self>, peer: NodeId, addr: SocketAddr) -> bool {
        if self.me().id < peer {
            return self.connect(addr, Some(peer)).await.is_ok();
        }
        // The peer dials.
        let is_direct = async {
            while self.channel(&peer).is_none_or(|channel| channel.link.is_relayed) {
                sleep(CHECK_PERIOD).await;
            }
        };
        timeout(self.limits.dial_timeout, is_direct).await.is_ok()
    }
}

/// Waits for `pause`, and then until the connection has carried a call or the maximum backoff has
/// elapsed. An attempt costs the relay about 200 packets, which is too expensive for a gossip-only
/// connection.
async fn wait_for_next_attempt(channel: &Channel, pause: Duration) {
    let began = Instant::now();
    sleep(pause).await;
    while began.elapsed() < RETRY_BACKOFF.1 && channel.unused() > began.elapsed() {
        sleep(RETRY_BACKOFF.0).await;
    }
}
