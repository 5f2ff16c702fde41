//! TCP fallback: reaches the nodes that have a TCP port while UDP is blocked, and returns to UDP
//! when it works again.
//!
//! Each dial tries UDP first. A TCP connection is just another connection to that node, and the
//! pool replaces one with the other as it does for relayed and direct connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use nebula_util::backoff::Backoff;
use nebula_util::text::Safe;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Dialler, await_dial};
use crate::identity::NodeId;
use crate::incidents::IncidentKind;
use crate::mesh::base::reach::{needs_relay, source_ip_for};
use crate::mesh::base::tasks::LAST_PACKETS_TIMEOUT;
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::tunnel::socket::TunnelSocket;
use crate::transport::tunnel::{HTTPS_PORT, ProxyFailure, TunnelListener, TunnelTarget};
use crate::util::log_throttle::{LogSubject, LogTopic};

/// Head start for UDP before TCP is also tried.
const TCP_DELAY: Duration = Duration::from_millis(500);
/// Extra head start if a relay answers a probe, because QUIC retransmits a lost first packet after
/// a second.
const RETRANSMISSION_DELAY: Duration = Duration::from_secs(1);
/// Initial and maximum backoff before a node on TCP retries UDP. The backoff doubles each time.
const UDP_RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Timeout for the response to a UDP retry.
const UDP_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a packet's acknowledgement, on top of two round trips.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(300);

type DialResult = Result<Arc<Channel>, DialError>;

impl Dialler {
    /// The tunnel socket, if this node may dial tunnels. A relay without a TCP port needs UDP.
    fn dialling_socket(&self) -> Option<&Arc<TunnelSocket>> {
        self.local
            .endpoint
            .tunnels
            .as_ref()
            .filter(|_| !self.reach.is_relay() || self.reach.accepts_tunnels())
    }

    /// Returns the TCP ports to try in case a seed is a relay: the HTTPS port and the seed's port.
    /// Empty if a relay is reachable over UDP. `name` is the seed's host name, and `addr` is `None`
    /// if the name did not resolve.
    pub(crate) fn seed_targets(
        &self,
        name: Option<&str>,
        addr: Option<SocketAddr>,
        port: u16,
    ) -> Vec<TunnelTarget> {
        let Some(tunnels) = self.dialling_socket() else { return Vec::new() };
        let mut target = match (addr, name) {
            (Some(addr), _) if addr.ip().to_canonical().is_loopback() => return Vec::new(),
            (Some(addr), _) => TunnelTarget::from_ip(addr.ip(), port),
            (None, Some(name)) if tunnels.has_proxy(name) => {
                TunnelTarget { host: name.to_owned(), ip: None, port }
            }
            (None, _) => return Vec::new(),
        };
        if self.reach.has_tcp_fallback() {
            return vec![target];
        }
        if self.cluster.known_relays().keys().any(|relay| self.answers_over_udp(relay)) {
            return Vec::new();
        }
        if let Some(name) = name {
            name.clone_into(&mut target.host);
        }
        let mut targets = vec![TunnelTarget { port: HTTPS_PORT, ..target.clone() }, target];
        targets.dedup();
        targets
    }

    /// Returns the TCP ports of the node at this address, if it has any. A container may publish a
    /// relay's port as the HTTPS port, and a proxy may allow only the name under which the relay was
    /// reached before.
    pub(super) fn tcp_targets(&self, node: &NodeId, addr: SocketAddr) -> Vec<TunnelTarget> {
        // A member may be dialled before its record arrives.
        let port = self.cluster.record(node).map_or_else(
            || self.reach.has_tcp_fallback().then_some(addr.port()),
            |record| record.tcp_port(),
        );
        let Some(port) = self.dialling_socket().and(port) else { return Vec::new() };
        if !self.cluster.is_relay(node) {
            return vec![TunnelTarget::from_ip(addr.ip(), port)];
        }
        let mut targets = Vec::from_iter(self.tunnel_targets.lock().get(node).cloned());
        for target in [port, HTTPS_PORT].map(|port| TunnelTarget::from_ip(addr.ip(), port)) {
            if !targets.iter().any(|known| (known.ip, known.port) == (target.ip, target.port)) {
                targets.push(target);
            }
        }
        targets
    }

    pub(super) fn tcp_port(&self, node: &NodeId) -> Option<u16> {
        self.cluster.record(node)?.tcp_port()
    }

    pub(super) fn may_tunnel_to(&self, node: &NodeId) -> bool {
        self.dialling_socket().is_some() && self.tcp_port(node).is_some()
    }

    pub(super) fn answers_over_udp(&self, node: &NodeId) -> bool {
        let is_udp = |channel: &Channel| !channel.link.is_relayed && !channel.link.is_tunnelled;
        self.connections
            .channel(node)
            .is_some_and(|channel| is_udp(&channel) && !channel.is_unresponsive())
    }

    /// Awaits `udp`, the UDP dial of `addr`. If that dial is slow or fails, races it against the
    /// TCP targets.
    ///
    /// The slower handshake is completed in the background, since the peer may already prefer that connection.
    pub(crate) async fn dial_udp_or_tcp(
        self: &Arc<Self>,
        addr: SocketAddr,
        mut udp: BoxFuture<'static, DialResult>,
        targets: &[TunnelTarget],
        expected: Option<NodeId>,
    ) -> DialResult {
        if targets.is_empty() {
            return udp.await;
        }
        let tcp = self.wait_for_udp(addr).then(|()| self.dial_tcp(targets, expected));
        let mut tcp = tcp.boxed();
        let (udp, tcp) = tokio::select! {
            biased;
            dialled = &mut udp => match dialled {
                Err(udp) if !udp.has_reached_a_node() => match tcp.await {
                    Err(tcp) if !tcp.has_reached_a_node() => (udp, tcp),
                    dialled => return dialled,
                },
                dialled => return dialled,
            },
            dialled = &mut tcp => match dialled {
                Ok(channel) => {
                    self.local.tasks.spawn(udp.map(drop));
                    return Ok(channel);
                }
                Err(tcp) if tcp.has_reached_a_node() => return Err(tcp),
                Err(tcp) => tokio::select! {
                    biased;
                    dialled = &mut udp => match dialled {
                        Err(udp) if !udp.has_reached_a_node() => (udp, tcp),
                        dialled => return dialled,
                    },
                    channel = self.keep_dialling_tcp(targets, expected).boxed() => {
                        self.local.tasks.spawn(udp.map(drop));
                        return Ok(channel);
                    }
                },
            },
        };
        Err(DialError::NeitherUdpNorTcp { udp: udp.into(), tcp: tcp.into() })
    }

    /// Retries TCP while the UDP dial is pending, as QUIC retransmits its handshake, so that a relay
    /// that is restarting is found without delay. Never resolves if the cluster has no such relay.
    async fn keep_dialling_tcp(
        self: &Arc<Self>,
        targets: &[TunnelTarget],
        expected: Option<NodeId>,
    ) -> Arc<Channel> {
        while self.reach.has_tcp_ports() {
            sleep(TCP_DELAY).await;
            // The caller reports the error of the first attempt.
            if let Ok(channel) = self.dial_tcp(targets, expected).await {
                return channel;
            }
        }
        std::future::pending().await
    }

    /// Gives a handshake over UDP its head start.
    async fn wait_for_udp(&self, addr: SocketAddr) {
        if self.reach.uses_tcp() {
            return;
        }
        sleep(TCP_DELAY / 2).await;
        let is_udp_reachable = timeout(TCP_DELAY / 2, self.probe_udp(addr)).await.is_ok();
        if is_udp_reachable {
            sleep(RETRANSMISSION_DELAY).await;
        }
    }

    /// Sends a small datagram to a relay. Resolves if the relay responds.
    fn probe_udp(&self, addr: SocketAddr) -> impl Future<Output = ()> + use<> {
        // `quinn` would log a warning for a datagram without a route.
        let has_route = !self.local.endpoint.is_udp || source_ip_for(addr).is_some();
        let socket = self.local.endpoint.relays.as_ref().filter(|_| has_route);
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

    /// Connects through a tunnel to one of the targets, or returns why each target failed.
    pub(crate) async fn dial_tcp(
        self: &Arc<Self>,
        targets: &[TunnelTarget],
        expected: Option<NodeId>,
    ) -> DialResult {
        let mut errors = vec![String::new(); targets.len()];
        let tunnels = self.dialling_socket().into_iter().flat_map(|socket| {
            let dials = targets.iter().enumerate();
            dials.map(|(index, target)| {
                socket.dial(target).map(move |dialled| (index, dialled)).boxed()
            })
        });
        let mut tunnels: FuturesUnordered<_> = tunnels.collect();
        while let Some((index, tunnel)) = tunnels.next().await {
            let error = match tunnel {
                Err(DialError::OwnAddress) => return Err(DialError::OwnAddress),
                Err(error) => error.to_string(),
                // A different relay than expected may be listening on this port.
                Ok((addr, run)) => match self.connect_in_tunnel(addr, run, expected).await {
                    Err(error) if targets.len() == 1 && error.has_reached_a_node() => {
                        return Err(error);
                    }
                    Err(error) => error.to_string(),
                    Ok(channel) => {
                        let relays = self.cluster.known_relays();
                        let mut last_targets = self.tunnel_targets.lock();
                        last_targets.retain(|relay, _| relays.contains_key(relay));
                        last_targets.insert(channel.link.peer.id, targets[index].clone());
                        return Ok(channel);
                    }
                },
            };
            errors[index] = format!("{}: {error}", targets[index]);
        }
        Err(DialError::Tcp(errors.join(", ")))
    }

    /// Runs a new tunnel and its handshake. Both continue if the future is dropped.
    async fn connect_in_tunnel(
        self: &Arc<Self>,
        addr: SocketAddr,
        run: BoxFuture<'static, ()>,
        expected: Option<NodeId>,
    ) -> DialResult {
        self.spawn_tunnel(run);
        let (this, (done, dial)) = (Arc::clone(self), watch::channel(None));
        self.local.tasks.spawn(async move {
            drop(done.send_replace(Some(this.connect_to(addr, expected).await)))
        });
        await_dial(dial).await
    }

    /// A tunnel outlives the other tasks, to carry the packets that close connections.
    fn spawn_tunnel(&self, run: BoxFuture<'static, ()>) {
        let stopped = self.local.tasks.stopped().then(|()| sleep(LAST_PACKETS_TIMEOUT));
        self.local.tasks.spawn_until(run, stopped.boxed());
    }

    /// Accepts the tunnels of other nodes, as long as this node runs.
    pub(crate) async fn accept_tunnels(self: Arc<Self>, mut listener: TunnelListener) {
        loop {
            match listener.accept().await {
                Ok(serve) => self.spawn_tunnel(serve),
                Err(error) => {
                    if let Some(suppressed) =
                        self.reporter.may_log(LogTopic::Refused, LogSubject::ThisNode)
                    {
                        tracing::warn!(
                            target: "macula::mesh::over_tcp",
                            %error,
                            left_out = suppressed,
                            "cannot accept TCP connection"
                        );
                    }
                }
            }
        }
    }

    /// Logs and records the failures of proxies while the node runs.
    pub(crate) async fn report_proxy_failures(self: Arc<Self>) {
        let Some(socket) = self.dialling_socket() else { return };
        let mut failures = socket.proxy_failure.subscribe();
        loop {
            let failure = failures.borrow_and_update().clone();
            if let Some(ProxyFailure { proxy, reason }) = failure {
                self.reporter.note_incident(IncidentKind::ProxyFailed, &proxy, &reason);
                if let Some(suppressed) =
                    self.reporter.may_log(LogTopic::Proxy, LogSubject::ThisNode)
                {
                    tracing::warn!(
                        target: "macula::mesh::over_tcp",
                        %proxy,
                        reason = %Safe(&reason),
                        left_out = suppressed,
                        "cannot connect through the HTTP proxy"
                    );
                }
            }
            if failures.changed().await.is_err() {
                return;
            }
        }
    }

    /// Updates whether this node uses TCP, after a connection has opened or closed.
    pub(crate) fn update_uses_tcp(&self, changed: &Channel) {
        if self.dialling_socket().is_none() || !changed.link.is_tunnelled && !self.reach.uses_tcp()
        {
            return;
        }
        // Hold the pool lock, so that a stale result cannot overwrite a newer one.
        let pool = self.connections.pool();
        let uses_tcp = pool.channels().any(|other| other.link.is_tunnelled && other.link.dialled);
        if !self.reach.set_uses_tcp(uses_tcp) {
            return;
        }
        if uses_tcp {
            tracing::info!(
                target: "macula::mesh::over_tcp",
                "peer is unreachable over UDP; using TCP until UDP recovers"
            );
        } else if !changed.link.is_tunnelled {
            tracing::info!(target: "macula::mesh::over_tcp", "peer is reachable over UDP again");
        }
    }

    /// Retries UDP until the tunnelled connection is replaced or closes.
    pub(crate) fn return_to_udp(self: &Arc<Self>, channel: &Arc<Channel>) {
        let this = Arc::clone(self);
        let closed = channel.link.closed.clone();
        let peer = channel.link.peer;
        let retry_udp = async move {
            let mut backoff = UDP_RETRY_BACKOFF;
            loop {
                sleep(backoff.next_delay()).await;
                if this.answers_over_udp(&peer.id) {
                    return;
                }
                // Only relays answer the probe, which is cheaper than a handshake.
                let should_dial = !this.cluster.is_relay(&peer.id)
                    || timeout(UDP_ANSWER_TIMEOUT, this.probe_udp(peer.addr)).await.is_ok();
                if should_dial && this.connect_to(peer.addr, Some(peer.id)).await.is_ok() {
                    return;
                }
            }
        };
        self.local.tasks.spawn(closed.run_until_cancelled_owned(retry_udp).map(drop));
    }

    /// If the next packet on this channel is not acknowledged, pings this node's relays, and the
    /// peer and other relays if they have a TCP port. This lets a node without calls detect that UDP
    /// is blocked, or that its relay has crashed, before its peers declare it dead.
    pub(crate) fn expect_acknowledgement(self: &Arc<Self>, channel: &Channel) {
        let uses_relays = self.reach.has_tcp_ports() || needs_relay(&self.local.me());
        if !uses_relays || self.dialling_socket().is_none() {
            return;
        }
        if self.expects_acknowledgement.swap(true, Relaxed) {
            return;
        }
        let this = Arc::clone(self);
        let link = Arc::clone(&channel.link);
        let received = link.packets_received();
        self.local.tasks.spawn(async move {
            sleep(ACKNOWLEDGEMENT_TIMEOUT + 2 * link.last_round_trip()).await;
            if link.packets_received() == received {
                let relays = this
                    .cluster
                    .known_relays()
                    .into_keys()
                    .chain([link.peer.id])
                    .filter(|peer| this.may_tunnel_to(peer));
                let relays = relays.chain(this.reach.relays().into_keys());
                relays
                    .filter_map(|peer| this.connections.channel(&peer))
                    .for_each(|relay| relay.check_peer());
            }
            this.expects_acknowledgement.store(false, Relaxed);
        });
    }
}
