//! The QUIC endpoint for the raw QUIC baselines, with the settings that a node uses for an admitted
//! peer (`macula/src/transport/endpoint.rs` and `macula/src/limits.rs`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use harness::Failure;
use harness::tls;
use macula::MemoryNetwork;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ClientConfig, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig,
    TransportConfig, VarInt,
};

/// The environment variable that sets the upper bound of MTU discovery, in bytes. Used for
/// comparisons with nodes, which raise that bound automatically.
const MTU: &str = "BENCH_MTU";
/// The buffer sizes of the UDP socket, in each direction.
const SOCKET_BUFFER: usize = 4 << 20;
/// The receive window of a connection.
const WINDOW: u32 = 24 << 20;

/// The network of an endpoint.
#[derive(Clone)]
pub enum On {
    /// A free loopback port.
    Loopback,
    /// An in-memory network.
    Memory(MemoryNetwork, SocketAddr),
}

/// Creates an endpoint that dials and accepts, with this many concurrent streams in each direction.
///
/// # Errors
/// The socket cannot be created.
pub fn endpoint(on: &On, streams: u32) -> Result<Endpoint, Failure> {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(streams.into())
        .max_concurrent_uni_streams(VarInt::from_u32(64))
        .receive_window(WINDOW.into())
        .stream_receive_window((WINDOW / 2).into())
        .max_idle_timeout(Some(IdleTimeout::try_from(Duration::from_secs(30))?));
    let mut config = EndpointConfig::default();
    if let Ok(mtu) = std::env::var(MTU) {
        let mtu: u16 = mtu.parse()?;
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(mtu);
        transport.mtu_discovery_config(Some(discovery));
        config.max_udp_payload_size(mtu)?;
    }
    let transport = Arc::new(transport);
    let mut server =
        ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls::server()?)?));
    server.transport_config(transport.clone());
    let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls::client()?)?));
    client.transport_config(transport);
    let runtime = Arc::new(quinn::TokioRuntime);
    let mut endpoint = match on {
        On::Loopback => Endpoint::new(config, Some(server), socket()?, runtime)?,
        On::Memory(network, addr) => {
            let socket = network.bind(*addr)?;
            Endpoint::new_with_abstract_socket(config, Some(server), socket, runtime)?
        }
    };
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

fn socket() -> Result<std::net::UdpSocket, Failure> {
    use socket2::{Domain, Protocol, Socket, Type};
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_recv_buffer_size(SOCKET_BUFFER)?;
    socket.set_send_buffer_size(SOCKET_BUFFER)?;
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())?;
    Ok(socket.into())
}
