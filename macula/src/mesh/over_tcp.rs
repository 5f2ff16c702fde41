//! Reaches relays over TCP when UDP does not pass, and returns to UDP when it does.
//!
//! Each dial of a seed or a relay tries UDP first. A connection over TCP is one more connection to that relay, and the
//! pool replaces one by the other as it does with relayed and direct ones.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{sleep, timeout};

use super::MeshInner;
use super::reach::source_towards;
use super::shutdown::LAST_PACKETS;
use crate::identity::NodeId;
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::tunnel::socket::TunnelSocket;
use crate::transport::tunnel::{HTTPS_PORT, TunnelListener, TunnelTarget};
use crate::util::log_throttle::{LogSubject, LogTopic};

/// The time that UDP has before TCP is tried too.
const TCP_DELAY: Duration = Duration::from_millis(500);
/// The pause before a node that uses TCP tries UDP again. It doubles each time, up to the second value.
const UDP_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// The time for the answer to such a try.
const UDP_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for the acknowledgement of a packet, beyond two round trips.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(300);

type Dialled = Result<Arc<Channel>, DialError>;

impl MeshInner {
    /// The socket with which this node may open tunnels. A relay has none, since all must reach it over UDP.
    fn tunnels(&self) -> Option<&Arc<TunnelSocket>> {
        self.endpoint.tunnels.as_ref().filter(|_| !self.reach.is_relay)
    }

    /// The TCP ports at which a seed may be a relay: that of HTTPS, and the one of the seed. There are none if UDP reaches
    /// a relay. `name` is the name of the seed, and `addr` is `None` if that was not found.
    pub(super) fn seed_targets(
        &self,
        name: Option<&str>,
        addr: Option<SocketAddr>,
        port: u16,
    ) -> Vec<TunnelTarget> {
        let Some(tunnels) = self.tunnels() else { return Vec::new() };
        let mut target = match (addr, name) {
            (Some(addr), _) if addr.ip().to_canonical().is_loopback() => return Vec::new(),
            (Some(addr), _) => TunnelTarget::at(addr.ip(), port),
            (None, Some(name)) if tunnels.has_proxy(name) => {
                TunnelTarget { host: name.to_owned(), ip: None, port }
            }
            (None, _) => return Vec::new(),
        };
        if self.known_relays().keys().any(|relay| self.answers_over_udp(relay)) {
            return Vec::new();
        }
        if let Some(name) = name {
            name.clone_into(&mut target.host);
        }
        let mut targets = vec![TunnelTarget { port: HTTPS_PORT, ..target.clone() }, target];
        targets.dedup();
        targets
    }

    /// The TCP ports of the node at this address, if it is a relay that has one. A container may publish it as that of
    /// HTTPS, and a proxy may allow only the name under which it was reached before.
    pub(super) fn relay_targets(&self, node: &NodeId, addr: SocketAddr) -> Vec<TunnelTarget> {
        let Some(port) = self.tunnels().and_then(|_| self.tcp_port(node)) else {
            return Vec::new();
        };
        let mut targets = Vec::from_iter(self.reach.tunnel_targets.lock().get(node).cloned());
        for target in [port, HTTPS_PORT].map(|port| TunnelTarget::at(addr.ip(), port)) {
            if !targets.iter().any(|known| (known.ip, known.port) == (target.ip, target.port)) {
                targets.push(target);
            }
        }
        targets
    }

    pub(super) fn tcp_port(&self, node: &NodeId) -> Option<u16> {
        self.view.load().node(node)?.record.as_ref()?.tcp_port()
    }

    pub(super) fn may_tunnel_to(&self, node: &NodeId) -> bool {
        self.tunnels().is_some() && self.tcp_port(node).is_some()
    }

    pub(super) fn answers_over_udp(&self, node: &NodeId) -> bool {
        let is_udp = |channel: &Channel| !channel.link.is_relayed && !channel.link.is_tunnelled;
        self.channel(node).is_some_and(|channel| is_udp(&channel) && !channel.is_silent())
    }

    /// Returns the result of `udp`, the dial of `addr`. If that is slow or fails, dials through a tunnel to one of the
    /// targets too. A dial that loses goes on, since the peer may have chosen it.
    pub(super) async fn dial_udp_or_tcp(
        self: &Arc<Self>,
        (addr, mut udp): (SocketAddr, BoxFuture<'static, Dialled>),
        targets: &[TunnelTarget],
        expected: Option<NodeId>,
    ) -> Dialled {
        if targets.is_empty() {
            return udp.await;
        }
        let is_answer = |error: &_| matches!(error, DialError::Refused(_) | DialError::OwnAddress);
        let mut tunnel = pin!(async {
            if !self.reach.uses_tcp() {
                sleep(TCP_DELAY).await;
            }
            let asked = self.ask_over_udp(addr);
            (self.open_tunnel(targets).await, asked.now_or_never().is_some())
        });
        let (tunnel, udp_error) = tokio::select! {
            biased;
            dialled = &mut udp => match dialled {
                Err(error) if !is_answer(&error) => (tunnel.await.0, error),
                dialled => return dialled,
            },
            (tunnel, udp_passes) = &mut tunnel => match tunnel {
                // If small datagrams pass, the handshake may only have lost one.
                Ok(tunnel) if !udp_passes || cfg!(mutant = "tcp_after_one_lost_packet") => {
                    self.spawn(udp.map(drop));
                    return self.connect_through(tunnel, expected).await;
                }
                tunnel => match udp.await {
                    Err(error) if !is_answer(&error) => (tunnel, error),
                    dialled => return dialled,
                },
            },
        };
        match tunnel {
            Ok(tunnel) => self.connect_through(tunnel, expected).await,
            Err(tcp) => Err(DialError::NeitherUdpNorTcp { udp: udp_error.into(), tcp }),
        }
    }

    /// Asks a relay for an answer over UDP. Resolves if one comes.
    fn ask_over_udp(&self, addr: SocketAddr) -> impl Future<Output = ()> + use<> {
        // `quinn` would log a warning for a datagram without a route.
        let has_route = !self.endpoint.is_udp || source_towards(addr).is_some();
        let socket = self.endpoint.relays.as_ref().filter(|_| has_route);
        let answer = socket.map(|socket| socket.request_addr(addr));
        async move {
            if let Some(answer) = answer
                && answer.await.is_ok()
            {
                return;
            }
            std::future::pending().await
        }
    }

    /// Opens a tunnel to the first target that is a relay. Returns its address, or why each one has failed.
    pub(super) async fn open_tunnel(
        &self,
        targets: &[TunnelTarget],
    ) -> Result<(SocketAddr, TunnelTarget), String> {
        let mut errors = vec![String::new(); targets.len()];
        let dials = self.tunnels().into_iter().flat_map(|socket| {
            let dials = targets.iter().enumerate();
            dials.map(|(at, target)| socket.dial(target).map(move |dialled| (at, dialled)).boxed())
        });
        let mut dials: FuturesUnordered<_> = dials.collect();
        while let Some((at, dialled)) = dials.next().await {
            match dialled {
                Ok((addr, run)) => {
                    self.spawn_tunnel(run);
                    return Ok((addr, targets[at].clone()));
                }
                Err(error) => errors[at] = format!("{}: {error}", targets[at]),
            }
        }
        Err(errors.join(", "))
    }

    pub(super) async fn connect_through(
        self: &Arc<Self>,
        (addr, target): (SocketAddr, TunnelTarget),
        expected: Option<NodeId>,
    ) -> Dialled {
        let channel = self.connect(addr, expected).await?;
        let relays = self.known_relays();
        let mut targets = self.reach.tunnel_targets.lock();
        targets.retain(|relay, _| relays.contains_key(relay));
        targets.insert(channel.link.peer.id, target);
        Ok(channel)
    }

    /// A tunnel outlasts the other tasks, for the packets with which connections end.
    fn spawn_tunnel(&self, run: BoxFuture<'static, ()>) {
        let stopped = self.stop.clone().cancelled_owned().then(|()| sleep(LAST_PACKETS));
        self.spawn_until(run, stopped.boxed());
    }

    /// Accepts the tunnels of other nodes, as long as this relay runs.
    pub(super) async fn accept_tunnels(self: Arc<Self>, mut listener: TunnelListener) {
        loop {
            match listener.accept().await {
                Ok(serve) => self.spawn_tunnel(serve),
                Err(error) => {
                    if let Some(left_out) = self.may_log(LogTopic::Refused, LogSubject::ThisNode) {
                        tracing::warn!(%error, left_out, "a TCP connection was not accepted");
                    }
                }
            }
        }
    }

    /// Notes whether this node uses TCP, after a connection has come or gone.
    pub(super) fn note_tcp_use(&self, changed: &Channel) {
        if self.tunnels().is_none() || !changed.link.is_tunnelled && !self.reach.uses_tcp() {
            return;
        }
        // Under the lock, so that the last look counts.
        let pool = self.pool();
        let uses_tcp = pool.channels().any(|channel| channel.link.is_tunnelled);
        if self.reach.set_uses_tcp(uses_tcp) && uses_tcp {
            tracing::info!("UDP does not reach a relay: this node uses TCP until it does");
        }
    }

    /// Tries UDP again and again, until the connection through the tunnel is replaced or ends.
    pub(super) fn return_to_udp(self: &Arc<Self>, channel: &Arc<Channel>) {
        let (inner, closed, relay) =
            (Arc::clone(self), channel.link.closed.clone(), channel.link.peer);
        let seek = async move {
            let mut pause = UDP_PAUSE.0;
            while !cfg!(mutant = "tcp_for_ever") {
                sleep(pause).await;
                if inner.answers_over_udp(&relay.id) {
                    return;
                }
                if timeout(UDP_ANSWER_TIMEOUT, inner.ask_over_udp(relay.addr)).await.is_ok()
                    && inner.connect(relay.addr, Some(relay.id)).await.is_ok()
                {
                    let relay = inner.name_of(&relay.id);
                    return tracing::info!(%relay, "UDP reaches a relay again");
                }
                pause = (pause * 2).min(UDP_PAUSE.1);
            }
        };
        self.spawn(closed.run_until_cancelled_owned(seek).map(drop));
    }

    /// Pings the relays that have a TCP port if the packet that is about to be sent on this channel is not acknowledged. So a
    /// node without calls notices that UDP no longer passes before the others give it up. One packet is watched at a time.
    pub(super) fn expect_acknowledgement(self: &Arc<Self>, channel: &Channel) {
        if !self.reach.has_tcp_relays.load(Relaxed) || self.tunnels().is_none() {
            return;
        }
        let Ok(turn) = Arc::clone(&self.reach.watching_packet).try_lock_owned() else { return };
        let (inner, link) = (Arc::clone(self), Arc::clone(&channel.link));
        let received = link.packets_received();
        self.spawn(async move {
            sleep(ACKNOWLEDGEMENT_TIMEOUT + 2 * link.last_round_trip()).await;
            if link.packets_received() == received {
                let relays = inner.known_relays().into_keys().filter(|it| inner.may_tunnel_to(it));
                relays.filter_map(|it| inner.channel(&it)).for_each(|relay| relay.check_peer());
            }
            drop(turn);
        });
    }
}
