//! UDP hole punching: finds a direct path between two nodes that are connected through a relay.
//!
//! The nodes exchange candidate addresses and probe each other's candidates. A NAT admits inbound
//! packets from an address once it has seen outbound packets to that address, so each side's probes
//! open the path for the other. The node with the smaller id then dials the address that responded.
//! The relayed connection is used until then, and again if the direct one becomes unresponsive.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Dialler;
use crate::identity::NodeId;
use crate::mesh::base::reach::source_ip_for;
use crate::rpc::channel::Channel;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::tunnel::is_tunnel;

/// The first byte of a datagram with a node's candidate addresses.
pub(crate) const CANDIDATES: u8 = 2;
/// Maximum number of candidate addresses per node.
const MAX_CANDIDATES: usize = 8;
/// The probe rounds of one attempt, and the delay after each round: ten fast rounds, then slower
/// ones.
const PROBE_SCHEDULE: [(u32, Duration); 2] =
    [(10, Duration::from_millis(20)), (15, Duration::from_millis(200))];
/// The probe rounds of a node that reaches its relays only over TCP. Such a node cannot punch a
/// hole, so it only looks for the peer on its local network.
const PROBE_SCHEDULE_WITHOUT_UDP: [(u32, Duration); 1] = [(3, Duration::from_millis(500))];
/// How often this node checks for a direct connection, which shows that the peer has dialled.
const DIRECT_PATH_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Initial and maximum backoff after a failed attempt. The backoff doubles each time.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

impl Dialler {
    /// Searches for a direct path until one is found or the relayed connection closes.
    pub(crate) fn seek_direct_path(self: &Arc<Self>, channel: &Arc<Channel>) {
        let Some(socket) = self.local.endpoint.relays.clone() else { return };
        let this = Arc::clone(self);
        let channel = Arc::clone(channel);
        let link = channel.link.token;
        let peer = channel.link.peer.id;
        self.local.tasks.spawn(async move {
            let seek = async {
                let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
                let mut uses_tcp = this.reach.watch_uses_tcp();
                loop {
                    let found = socket.probes.lock().begin(link, NodeIdPrefix::new(&peer));
                    if let Some(addr) = this.probe_candidates(&channel, found).await
                        && this.use_direct_path(peer, addr).await
                    {
                        return;
                    }
                    tokio::select! {
                        _ = uses_tcp.changed() => backoff.reset(),
                        () = wait_for_next_attempt(&channel, backoff.next_delay()) => {}
                    }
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
        let rounds = if lacks_udp { &PROBE_SCHEDULE_WITHOUT_UDP[..] } else { &PROBE_SCHEDULE };
        for &(count, delay) in rounds {
            for _ in 0..count {
                self.send_candidates(channel, true);
                if let Ok(addr) = timeout(delay, found.wait_for(Option::is_some)).await {
                    return addr.ok().and_then(|addr| *addr);
                }
            }
        }
        None
    }

    /// Sends this node's candidate addresses. The peer probes them each time.
    fn send_candidates(&self, channel: &Channel, wants_reply: bool) {
        let candidates = self.reach.candidates(&self.local.me());
        let candidates: Vec<_> = candidates.into_iter().take(MAX_CANDIDATES).collect();
        let Ok(encoded) = postcard::to_vec(&(wants_reply, candidates)) else { return };
        channel.link.send_datagram([&[CANDIDATES], &encoded[..]].concat().into());
    }

    /// Probes a peer's candidates, and replies with this node's candidates if requested.
    pub(crate) fn on_candidates(&self, channel: &Channel, encoded: &[u8]) {
        let Some(socket) = &self.local.endpoint.relays else { return };
        let Ok((wants_reply, candidates)) =
            postcard::from_bytes::<(bool, Vec<SocketAddr>)>(encoded)
        else {
            return;
        };
        let is_dialable = |addr: &&SocketAddr| {
            let is_virtual = NodeIdPrefix::from_addr(addr).is_some() || is_tunnel(addr);
            !addr.ip().is_unspecified() && addr.port() != 0 && !is_virtual
        };
        // Most addresses in other private networks have no route, and `quinn` would log a warning for each.
        let has_route =
            |addr: &&SocketAddr| !self.local.endpoint.is_udp || source_ip_for(**addr).is_some();
        for addr in candidates.iter().take(MAX_CANDIDATES).filter(is_dialable).filter(has_route) {
            socket.probe(channel.link.token, *addr);
        }
        if wants_reply {
            self.send_candidates(channel, false);
        }
    }

    /// Establishes a connection to the address that responded. Returns whether that succeeded.
    async fn use_direct_path(self: &Arc<Self>, peer: NodeId, addr: SocketAddr) -> bool {
        if self.local.me().id < peer {
            return self.connect_to(addr, Some(peer)).await.is_ok();
        }
        // The peer dials.
        let is_direct = async {
            while self.connections.channel(&peer).is_none_or(|channel| channel.link.is_relayed) {
                sleep(DIRECT_PATH_CHECK_INTERVAL).await;
            }
        };
        timeout(self.local.limits.dial_timeout, is_direct).await.is_ok()
    }
}

/// Waits for `delay`, and then until the connection has carried a call or the maximum backoff has
/// elapsed. An attempt costs the relay about 200 packets, which is too expensive for a gossip-only
/// connection.
async fn wait_for_next_attempt(channel: &Channel, delay: Duration) {
    let started = Instant::now();
    sleep(delay).await;
    while started.elapsed() < MAX_BACKOFF && channel.time_since_last_call() > started.elapsed() {
        sleep(MIN_BACKOFF).await;
    }
}
