//! Datagrams over TCP, for networks that block everything else.
//!
//! A *tunnel* is a TLS connection that carries datagrams: to a relay, to its ingress, or to a node
//! with `tcp_fallback`. Both ends identify it by a virtual address, [`TunnelId::addr`], so QUIC and
//! the relay socket see it as just another address. The inner QUIC connection authenticates the
//! peer, and retransmits data lost when the TCP connection breaks.

// Control flow: `socket.rs` is layered below the relay socket, and gives each TCP connection an
// address. `dial.rs` and `accept.rs` are the client and server sides of the tunnel, and
// `websocket.rs` wraps it for ingresses. `mesh/dial/over_tcp.rs` chooses between UDP and TCP.

mod accept;
mod dial;
pub(crate) mod framing;
pub(crate) mod http;
pub(crate) mod proxy;
pub(crate) mod socket;
mod stream;
mod websocket;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

pub(crate) use self::accept::{TunnelListener, tcp_listener, tcp_socket};
pub(crate) use self::dial::{ProxyFailure, TunnelTarget};
pub(crate) use self::stream::ByteStream;

/// The HTTPS port, which firewalls and proxies allow.
pub(crate) const HTTPS_PORT: u16 = 443;

/// The prefix of tunnel addresses. It is in the unique local range (RFC 4193), and never routed.
const PREFIX: u16 = 0xfd6f;
const TUNNEL_PORT: u16 = 7;

/// Identifies a tunnel. The dialling node chooses the id, and sends it again when it reconnects.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct TunnelId(pub(crate) u128);

impl TunnelId {
    /// The tunnel's virtual address. It does not reveal the id, which would allow hijacking the
    /// tunnel.
    fn addr(self) -> SocketAddr {
        let mut ip = [0; 16];
        blake3::Hasher::new().update(&self.0.to_le_bytes()).finalize_xof().fill(&mut ip);
        ip[..2].copy_from_slice(&PREFIX.to_be_bytes());
        SocketAddr::new(Ipv6Addr::from(ip).into(), TUNNEL_PORT)
    }
}

/// Whether this is a tunnel's virtual address, which is meaningful only to the tunnel's two ends.
pub(crate) fn is_tunnel(addr: &SocketAddr) -> bool {
    addr.port() == TUNNEL_PORT && matches!(addr.ip(), IpAddr::V6(ip) if ip.segments()[0] == PREFIX)
}
