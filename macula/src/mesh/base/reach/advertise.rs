//! Chooses the address that the node advertises, from its routes and from what relays observe.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{ObservedAddr, Reachability, is_usable_remotely, needs_relay, source_ip_for};
use crate::membership::MembershipInput;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::transport::tunnel::is_tunnel;

/// Minimum and maximum timeout for a retried address request to a seed. Within these bounds, the
/// timeout is two round trips.
const SEED_ANSWER_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(300));

impl Reachability {
    /// Updates the advertised address before the handshake with a peer on another machine. If the
    /// advertised address is only a guess and the peer is a seed, the node switches to the local
    /// address of its connection to that peer. Any other peer may be on a network that the other
    /// nodes cannot reach, so it triggers a switch only if the current address is host-local.
    pub(crate) async fn refine_guessed_addr(&self, peer: SocketAddr, is_seed: bool) {
        let peer = if self.has_tcp_fallback() { self.local.endpoint.origin(peer) } else { peer };
        let is_remote = !peer.ip().to_canonical().is_loopback() && !is_tunnel(&peer);
        if !is_remote || !self.is_addr_guess.load(Ordering::Acquire) {
            return;
        }
        let mut targets = self.route_targets.lock().await;
        let known = self.local.me().addr;
        let is_settled =
            !self.is_addr_guess.load(Ordering::Acquire) || needs_relay(&self.local.me());
        if is_settled || !is_seed && !known.ip().is_loopback() {
            return;
        }
        let Some(ip) = source_ip_for(peer).filter(|ip| is_usable_remotely(*ip)) else { return };
        let addr = SocketAddr::new(ip, known.port());
        if addr != known {
            self.change_addr(addr).await;
            tracing::debug!(
                target: "macula::mesh::reach",
                %addr,
                former = %known,
                "advertised address changed"
            );
        }
        if let Some(targets) = &mut *targets {
            targets.add_seed(peer);
        }
        self.is_addr_guess.store(false, Ordering::Release);
    }

    /// Updates the advertised address if the machine's address has changed, and returns whether it
    /// has. `members` are the addresses of some members on other machines.
    pub(crate) async fn update_addr_from_routes(&self, members: &[SocketAddr]) -> bool {
        let targets = self.route_targets.lock().await;
        let me = self.local.me();
        let Some(targets) = targets.as_ref().filter(|_| !needs_relay(&me)) else { return false };
        let Ok(mut addr) = self.local.endpoint.local_addr() else { return false };
        if addr.ip().is_unspecified() {
            addr.set_ip(
                targets.replacement(me.addr.ip(), members, source_ip_for).unwrap_or(me.addr.ip()),
            );
        }
        if addr == me.addr {
            return false;
        }
        tracing::info!(
            target: "macula::mesh::reach",
            %addr,
            former = %me.addr,
            "advertised address changed"
        );
        self.change_addr(addr).await;
        true
    }

    /// Requests this node's observed address from the peer that is being dialled, unless this node
    /// already knows that it needs relays.
    pub(crate) fn request_observed_addr(
        &self,
        peer: SocketAddr,
    ) -> Option<oneshot::Receiver<SocketAddr>> {
        let may_change = self.may_need_relay() && !needs_relay(&self.local.me());
        let is_remote =
            !peer.ip().to_canonical().is_loopback() && NodeIdPrefix::from_addr(&peer).is_none();
        let relays = self.local.endpoint.relays.as_ref().filter(|_| may_change && is_remote)?;
        Some(relays.request_addr(peer))
    }

    /// Runs before this node introduces itself to `peer`. A relay's response has arrived by then,
    /// because it is faster than the handshake. A seed that has not responded is asked once more,
    /// because a NAT may drop one of the first packets. Without this step, the node would first
    /// announce an unreachable address. `seed_round_trip` is `None` unless the peer is a seed.
    pub(crate) async fn detect_nat(
        &self,
        peer: SocketAddr,
        answer: Option<oneshot::Receiver<SocketAddr>>,
        seed_round_trip: Option<Duration>,
    ) {
        let Some(mut answer) = answer else { return };
        let mut public_addr = answer.try_recv().ok();
        if public_addr.is_none()
            && let Some(round_trip) = seed_round_trip
            && let Some(socket) = &self.local.endpoint.relays
        {
            let wait = (2 * round_trip).clamp(SEED_ANSWER_TIMEOUT.0, SEED_ANSWER_TIMEOUT.1);
            public_addr = timeout(wait, socket.request_addr(peer)).await.ok().and_then(Result::ok);
        }
        let Some(public_addr) = public_addr else { return };
        let observed = ObservedAddr { public_addr, local_addr: self.local_addr_towards(peer) };
        if observed.is_behind_nat() {
            self.advertise_reach(true, public_addr).await;
        }
    }

    /// Returns the local source address for packets to `other`.
    pub(crate) fn local_addr_towards(&self, other: SocketAddr) -> Option<SocketAddr> {
        let bound = self.local.endpoint.local_addr().ok()?;
        if !self.local.endpoint.is_udp || !bound.ip().is_unspecified() {
            return Some(bound);
        }
        Some(SocketAddr::new(source_ip_for(self.local.endpoint.origin(other))?, bound.port()))
    }

    /// Updates the advertised address if this node has started or stopped needing relays.
    /// `public_addr` is the address observed by a relay.
    pub(crate) async fn advertise_reach(&self, needs_relays: bool, public_addr: SocketAddr) {
        let _guard = self.route_targets.lock().await;
        let me = self.local.me();
        if needs_relay(&me) == needs_relays {
            return;
        }
        if needs_relays {
            if !is_tunnel(&public_addr) {
                tracing::info!(
                    target: "macula::mesh::own_relays",
                    seen = %public_addr,
                    "node is behind a NAT; peers connect through relays first"
                );
            }
            self.change_addr(NodeIdPrefix::new(&me.id).addr()).await;
        } else {
            tracing::info!(
                target: "macula::mesh::own_relays",
                addr = %public_addr,
                "node is directly reachable"
            );
            self.change_addr(public_addr).await;
        }
    }

    async fn change_addr(&self, addr: SocketAddr) {
        self.local.membership.ask(|done| MembershipInput::ChangeAddr(addr, done)).await;
    }
}
