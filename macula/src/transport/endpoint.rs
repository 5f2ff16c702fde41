//! The QUIC endpoint of a node.
//!
//! # Sockets
//! An [`Endpoint`] runs quinn on a UDP or in-memory socket. If the node uses relays or TCP, two
//! wrappers lie in between: quinn, [`RelaySocket`], [`TunnelSocket`], the real socket. Each wrapper
//! handles the packets for its own range of virtual addresses, and passes all others down. So a
//! peer's address alone tells which kind of path leads to it.

mod port_probe;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::SystemTime;

use nebula_util::discard::Discard as _;
use quinn::{
    ClientConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig, TimeSource,
    TransportConfig, VarInt,
};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) use self::port_probe::{PortProbe, PortProber};
use super::congestion::BoundedCubicFactory;
#[cfg(feature = "testing")]
use super::memory::MemoryNetworkRuntime;
use super::relay::node_addr::NodeIdPrefix;
use super::relay::socket::RelaySocket;
use super::runtime::EndpointRuntime;
use super::source_ports::SourcePorts;
use super::tunnel::is_tunnel;
use super::tunnel::socket::TunnelSocket;
use super::{CLOSE_DONE, MemoryNetwork};
use crate::error::StartError;
use crate::identity::NodeId;
use crate::identity::tls::{TlsIdentity, server_name};
use crate::limits::{self, Limits};

/// Requested size of the UDP socket's kernel buffers; the OS may grant less.
const SOCKET_BUFFER: usize = 4 << 20;

/// The MTU for remote peers until a larger one is confirmed, in bytes. Every QUIC path supports
/// this size.
const INITIAL_MTU: u16 = 1200;
/// The maximum MTU for remote peers, in bytes: the payload of an Ethernet frame.
const REMOTE_MTU: u16 = 1452;
/// The MTU for peers on this machine, in bytes.
///
/// A batch of ten packets must not exceed the OS limit of 65 507 bytes per send. This MTU applies
/// from the start, because discovering it would cost both ends of a new connection as much as
/// authenticating their keys.
///
/// Larger datagrams would help only bulk transfers.
const LOOPBACK_MTU: u16 = 6500;

/// The packet size that every QUIC path supports, in bytes.
const MIN_MTU: u16 = 1200;

/// One QUIC endpoint that both dials and accepts, on one socket.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    quinn: quinn::Endpoint,
    client: ConfigByPath<ClientConfig>,
    server: ConfigByPath<Arc<ServerConfig>>,
    /// Packets travel over UDP rather than an in-memory network.
    pub(crate) is_udp: bool,
    pub(crate) prober: PortProber,
    /// `None` if this node neither uses relays nor is a relay.
    pub(crate) relays: Option<Arc<RelaySocket>>,
    /// The socket for TCP tunnels, underneath the relay socket. Set exactly if `relays` is.
    pub(crate) tunnels: Option<Arc<TunnelSocket>>,
    /// Set if direct connections are not dialled from the endpoint's own socket.
    source_ports: Option<Arc<SourcePorts>>,
    /// Tells the [`EndpointRuntime`] when the last clone is dropped.
    release: Arc<DropGuard>,
}

/// The relay settings of an endpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RelayConfig {
    /// The prefix of this node's id, by which relays address it.
    pub(crate) me: NodeIdPrefix,
    /// The per-node forwarding rate limit in bytes per second, if this node is a relay.
    pub(crate) bytes_per_second: Option<u64>,
}

/// One value per kind of path: loopback, relayed, tunnelled, and all others.
#[derive(Clone, Debug)]
struct ConfigByPath<T> {
    loopback: T,
    relayed: T,
    tunnelled: T,
    remote: T,
}

impl<T> ConfigByPath<T> {
    fn for_peer(&self, addr: SocketAddr) -> &T {
        if addr.ip().to_canonical().is_loopback() {
            &self.loopback
        } else if NodeIdPrefix::from_addr(&addr).is_some() {
            &self.relayed
        } else if is_tunnel(&addr) {
            &self.tunnelled
        } else {
            &self.remote
        }
    }

    fn map<U>(self, change: impl Fn(T) -> U) -> ConfigByPath<U> {
        let Self { loopback, relayed, tunnelled, remote } = self;
        ConfigByPath {
            loopback: change(loopback),
            relayed: change(relayed),
            tunnelled: change(tunnelled),
            remote: change(remote),
        }
    }
}

impl Endpoint {
    /// Binds to `addr` on the given in-memory network, or on UDP if there is none.
    pub(crate) fn bind(
        addr: SocketAddr,
        memory: Option<&MemoryNetwork>,
        identity: &TlsIdentity,
        limits: &Limits,
        relays: Option<RelayConfig>,
    ) -> Result<Self, StartError> {
        let transport = transport_by_path(limits);

        // All paths share the TLS settings, and differ only in their transport settings.
        let crypto =
            |error: Box<dyn std::error::Error>| StartError::Crypto { reason: error.to_string() };
        let mut server = ServerConfig::with_crypto(Arc::new(identity.server().map_err(crypto)?));
        server.max_incoming(limits.max_admissions);
        server.time_source(Arc::new(TokenAgeClock::new()));
        let client = ClientConfig::new(Arc::new(identity.client().map_err(crypto)?));

        let client = transport.clone().map(|transport| {
            let mut client = client.clone();
            client.transport_config(transport);
            client
        });
        let server = transport.map(|transport| {
            let mut server = server.clone();
            server.transport_config(transport);
            Arc::new(server)
        });

        let mut config = endpoint_config();
        let released = CancellationToken::new();
        let release = Arc::new(released.clone().drop_guard());
        let runtime: Arc<dyn quinn::Runtime> = match memory {
            #[cfg(feature = "testing")]
            Some(_) => Arc::new(EndpointRuntime::new(MemoryNetworkRuntime::default(), released)),
            _ => Arc::new(EndpointRuntime::new(quinn::TokioRuntime, released)),
        };

        // This is only the default: `admit` picks the configuration for each connection.
        let server_config = Some(ServerConfig::clone(&server.remote));
        let bind = |source| StartError::Bind { addr, source };
        let socket = match memory {
            #[cfg(feature = "testing")]
            Some(network) => network.bind(addr),
            _ => udp_socket(addr).inspect(report_small_buffer).and_then(super::plain_udp::wrap),
        };
        let socket = socket.map_err(bind)?;

        // Stack the wrappers on the socket: tunnels first, and relays on top.
        let tunnels = relays.map(|_| {
            Arc::new(TunnelSocket::new(Arc::clone(&socket), memory.cloned(), limits.clone()))
        });
        let relays = match relays.zip(tunnels.clone()) {
            None => None,
            Some((RelayConfig { me, bytes_per_second }, tunnels)) => {
                // QUIC packets then always have the fixed bit set, which distinguishes them from
                // relay frames.
                config.grease_quic_bit(false);
                let socket = RelaySocket::new(tunnels, me, bytes_per_second);
                Some(Arc::new(socket.map_err(bind)?))
            }
        };
        let socket = match &relays {
            Some(relays) => Arc::clone(relays) as Arc<dyn quinn::AsyncUdpSocket>,
            None => socket,
        };

        let quinn =
            quinn::Endpoint::new_with_abstract_socket(config, server_config, socket, runtime)
                .map_err(bind)?;
        let prober = match memory {
            #[cfg(feature = "testing")]
            Some(network) => PortProber::Memory(network.clone(), quinn.local_addr().map_err(bind)?),
            _ => PortProber::Udp,
        };
        Ok(Self {
            quinn,
            prober,
            client,
            server,
            is_udp: memory.is_none(),
            relays,
            tunnels,
            source_ports: None,
            release,
        })
    }

    /// Dials each direct connection from a new port of `local`, which must have port 0.
    pub(crate) fn with_source_ports(self, local: SocketAddr) -> Self {
        let ports = SourcePorts::new(local, endpoint_config(), self.release.token().clone());
        Self { source_ports: Some(Arc::new(ports)), ..self }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        let addr = self.quinn.local_addr()?;
        Ok(SocketAddr::new(addr.ip().to_canonical(), addr.port()))
    }

    /// Explains why this node cannot reach the address and how to fix that, or returns `None` if no
    /// such problem is known.
    pub(crate) fn unreachable_reason(&self, addr: SocketAddr) -> Option<String> {
        if NodeIdPrefix::from_addr(&addr).is_some() {
            let relays_disabled = self.relays.is_none();
            return relays_disabled.then(|| {
                "peer is reachable only through relays, which this node does not use; start \
                 this node with `Reach::Auto`"
                    .to_owned()
            });
        }
        let local = self.local_addr().ok().filter(|_| self.is_udp)?;
        unreachable_reason(local, addr)
    }

    /// The source address to show to users. For a tunnel, this is the remote end of its TCP
    /// connection.
    pub(crate) fn origin(&self, addr: SocketAddr) -> SocketAddr {
        let addr = self.tunnels.as_ref().and_then(|socket| socket.peer_at(addr)).unwrap_or(addr);
        // A dual-stack socket returns IPv4 addresses as mapped IPv6 addresses.
        SocketAddr::new(addr.ip().to_canonical(), addr.port())
    }

    /// Starts connecting. `expected` is the node that must answer, or `None` for any node of the
    /// realm.
    pub(crate) fn connect(
        &self,
        addr: SocketAddr,
        expected: Option<NodeId>,
    ) -> io::Result<quinn::Connecting> {
        let config = self.client.for_peer(addr).clone();
        let name = server_name(expected);
        match self.source_ports.as_ref().filter(|_| is_direct(addr)) {
            Some(ports) => ports.connect(config, addr, &name),
            None => self.quinn.connect_with(config, addr, &name).map_err(io::Error::other),
        }
    }

    /// Resolves when the port refuses packets. Stays pending where refusals cannot be detected.
    pub(crate) async fn until_port_refused(&self, addr: SocketAddr) {
        if self.is_udp && is_direct(addr) {
            PortProbe::until_refused(addr).await
        } else {
            std::future::pending().await
        }
    }

    /// The next incoming connection, or `None` once the endpoint is closed.
    pub(crate) async fn accept(&self) -> Option<quinn::Incoming> {
        self.quinn.accept().await
    }

    /// Starts the QUIC handshake of an incoming connection, with the settings for its path.
    pub(crate) fn admit(
        &self,
        incoming: quinn::Incoming,
    ) -> Result<quinn::Connecting, quinn::ConnectionError> {
        let config = self.server.for_peer(incoming.remote_address()).clone();
        incoming.accept_with(config)
    }

    /// Closes all connections and stops accepting.
    pub(crate) fn close(&self) {
        self.quinn.close(CLOSE_DONE, b"");
        if let Some(ports) = &self.source_ports {
            ports.close();
        }
    }

    /// Resolves when the peers have been notified of the close, or the notification has timed out.
    pub(crate) async fn drained(&self) {
        self.quinn.wait_idle().await;
        if let Some(ports) = &self.source_ports {
            ports.drained().await;
        }
    }
}

/// Whether packets to this address pass neither a relay nor a tunnel.
fn is_direct(addr: SocketAddr) -> bool {
    NodeIdPrefix::from_addr(&addr).is_none() && !is_tunnel(&addr)
}

fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    // The size advertised to peers, and the size of the receive buffer.
    config.max_udp_payload_size(LOOPBACK_MTU).discard("the size is valid");
    config
}

/// A socket of one address family cannot send to the other, except that the IPv6 wildcard address
/// is dual-stack.
fn unreachable_reason(local: SocketAddr, addr: SocketAddr) -> Option<String> {
    let is_v4 = |addr: SocketAddr| addr.ip().to_canonical().is_ipv4();
    let is_dual_stack = local.is_ipv6() && local.ip().is_unspecified();
    let name = |is_v4| if is_v4 { "IPv4" } else { "IPv6" };
    (!is_dual_stack && is_v4(local) != is_v4(addr)).then(|| {
        let peer_family = name(is_v4(addr));
        let local_family = name(is_v4(local));
        format!(
            "the address is {peer_family}, but this node listens on {local}, which is {local_family}; \
             listen on `[::]:{}`, which is dual-stack, or make the peer listen on {local_family}",
            local.port()
        )
    })
}

/// The clock by which quinn expires its address validation tokens. It follows the runtime's clock,
/// so that neither a wall clock change nor a test with paused time expires tokens.
struct TokenAgeClock {
    start_wall_time: SystemTime,
    start_instant: Instant,
}

impl TokenAgeClock {
    fn new() -> Self {
        Self { start_wall_time: SystemTime::now(), start_instant: Instant::now() }
    }
}

impl TimeSource for TokenAgeClock {
    fn now(&self) -> SystemTime {
        self.start_wall_time + self.start_instant.elapsed()
    }
}

/// Binds a UDP socket with large buffers. The IPv6 wildcard address is dual-stack where possible.
pub(super) fn udp_socket(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket2::Socket::new(
        socket2::Domain::for_address(addr),
        socket2::Type::DGRAM,
        Some(socket2::Protocol::UDP),
    )?;
    if let SocketAddr::V6(addr) = addr
        && addr.ip().is_unspecified()
    {
        // The dual-stack default differs between systems. Where dual-stack is unavailable, the
        // socket stays IPv6-only.
        socket.set_only_v6(false).discard("the socket stays IPv6-only");
    }

    socket.set_recv_buffer_size(SOCKET_BUFFER).discard("only affects performance");
    socket.set_send_buffer_size(SOCKET_BUFFER).discard("only affects performance");
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

fn report_small_buffer(socket: &UdpSocket) {
    if let Ok(given) = socket2::SockRef::from(socket).recv_buffer_size()
        && given < SOCKET_BUFFER
    {
        tracing::info!(
            target: "macula::transport::endpoint",
            given,
            wanted = SOCKET_BUFFER,
            "OS granted a small UDP buffer, which slows bursts of large messages; on Linux, \
             raise it with \
             `sysctl -w net.core.rmem_max={SOCKET_BUFFER} net.core.wmem_max={SOCKET_BUFFER}`"
        );
    }
}

fn transport_by_path(limits: &Limits) -> ConfigByPath<Arc<TransportConfig>> {
    // The relay adds overhead to each packet. Relayed connections are usually short-lived, so
    // MTU discovery is not worthwhile.
    let mut relayed = transport_config(limits, INITIAL_MTU, INITIAL_MTU);
    relayed.mtu_discovery_config(None);

    // A tunnel batches its writes, so larger packets and segmentation offload gain little.
    // Offload would also keep a 12 KB buffer for each of a relay's connections.
    let mut tunnelled = transport_config(limits, INITIAL_MTU, INITIAL_MTU);
    tunnelled.mtu_discovery_config(None).enable_segmentation_offload(false);

    ConfigByPath {
        loopback: Arc::new(transport_config(limits, LOOPBACK_MTU, LOOPBACK_MTU)),
        relayed: Arc::new(relayed),
        tunnelled: Arc::new(tunnelled),
        remote: Arc::new(transport_config(limits, INITIAL_MTU, REMOTE_MTU)),
    }
}

/// Builds the QUIC transport configuration.
///
/// Until a peer has authenticated, it may open one stream with 16 KiB of buffer, and have 64 KiB of
/// datagrams buffered. The `admission` module then raises the stream limits.
///
/// The MTU starts at `initial_mtu` and can grow to `max_mtu`. If packets of `initial_mtu` bytes do
/// not get through, QUIC detects that and falls back to 1200.
fn transport_config(limits: &Limits, initial_mtu: u16, max_mtu: u16) -> TransportConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(max_mtu);
    // MTU discovery is a binary search that stops at steps below this size. With two fifths of the
    // range, it probes the midpoint and then the maximum, at one packet each. Searching down to the
    // last twenty bytes takes twice as many probes, and connections in large clusters are
    // short-lived.
    discovery.minimum_change((max_mtu - MIN_MTU) * 2 / 5);

    let mut transport = TransportConfig::default();
    transport.initial_mtu(initial_mtu);
    transport.mtu_discovery_config(Some(discovery));
    let clock = || quinn::Runtime::now(&quinn::TokioRuntime);
    let congestion = BoundedCubicFactory::new(limits.acceptable_pause, clock);
    transport.congestion_controller_factory(Arc::new(congestion));
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .receive_window(VarInt::from_u32(limits::UNADMITTED_WINDOW))
        .stream_receive_window(VarInt::from_u32(limits::ADMITTED_WINDOW / 2))
        .datagram_receive_buffer_size(Some(64 << 10))
        .max_idle_timeout(IdleTimeout::try_from(limits.idle_timeout).ok());
    transport
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::SecretKey;

    #[test]
    fn address_of_the_other_ip_family_is_unreachable_unless_node_listens_on_both() {
        let unreachable_reason = |local: &str, addr: &str| {
            super::unreachable_reason(local.parse().unwrap(), addr.parse().unwrap())
                .unwrap_or_default()
        };
        for local in ["127.0.0.1:5", "0.0.0.0:5"] {
            assert!(unreachable_reason(local, "[::1]:7").contains("listen on `[::]:5`"), "{local}");
            assert_eq!(
                unreachable_reason(local, "10.0.0.1:7")
                    + &unreachable_reason(local, "[::ffff:10.0.0.1]:7"),
                ""
            );
        }
        assert!(unreachable_reason("[::1]:5", "127.0.0.1:7").contains("the address is IPv4"));
        assert_eq!(
            unreachable_reason("[::]:5", "127.0.0.1:7") + &unreachable_reason("[::]:5", "[::1]:7"),
            ""
        );
    }

    #[tokio::test]
    async fn endpoint_sends_large_packets_from_the_start_on_this_machine() {
        let network = MemoryNetwork::new(1);
        let bind = |ip: [u8; 4]| {
            let listen = SocketAddr::from((ip, 7000));
            let identity = TlsIdentity::new(&SecretKey::generate());
            Endpoint::bind(listen, Some(&network), &identity, &Limits::default(), None).unwrap()
        };
        let cases = [([127, 0, 0, 1], LOOPBACK_MTU), ([10, 0, 0, 1], INITIAL_MTU)];
        for (ip, initial_mtu) in cases {
            let (listener, dialler) = (bind(ip), bind([ip[0], 0, 0, 2]));
            let connecting = dialler.connect(listener.local_addr().unwrap(), None).unwrap();
            let accepting = async {
                let incoming = listener.accept().await.unwrap();
                listener.admit(incoming).unwrap().await.unwrap()
            };
            let (dialled, accepted) = tokio::join!(connecting, accepting);
            for connection in [dialled.unwrap(), accepted] {
                let path = connection.stats().path;
                let probed = path.current_mtu > initial_mtu || path.sent_plpmtud_probes > 0;
                assert!(path.current_mtu >= initial_mtu);
                assert!(!probed || initial_mtu == INITIAL_MTU, "{path:?}");
            }
        }
    }
}
