//! Datagrams over TCP, for networks that let nothing else pass.
//!
//! A *tunnel* is a TLS connection from a node to a relay that carries datagrams. Both ends know it by a
//! [`TunnelId::addr`], so QUIC and the relay socket see one more address. QUIC inside proves who is at the other end,
//! and repeats what a broken connection has lost.

mod accept;
mod dial;
pub(crate) mod framing;
pub(crate) mod http;
pub(crate) mod proxy;
pub(crate) mod socket;
mod stream;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

pub(crate) use self::accept::TunnelListener;
pub(crate) use self::dial::TunnelTarget;

/// The port that firewalls and proxies let pass.
pub(crate) const HTTPS_PORT: u16 = 443;

/// The first part of the addresses of tunnels. It is of the range for local use (RFC 4193), and never routed.
const PREFIX: u16 = 0xfd6f;
const TUNNEL_PORT: u16 = 7;

/// Names a tunnel. The node chooses it, and sends it again when it replaces a broken connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct TunnelId(pub(crate) u128);

impl TunnelId {
    /// The address that stands for the tunnel. It does not show the id, with which one could take the tunnel over.
    fn addr(self) -> SocketAddr {
        let mut ip = [0; 16];
        blake3::Hasher::new().update(&self.0.to_le_bytes()).finalize_xof().fill(&mut ip);
        ip[..2].copy_from_slice(&PREFIX.to_be_bytes());
        SocketAddr::new(Ipv6Addr::from(ip).into(), TUNNEL_PORT)
    }
}

/// Whether the address stands for a tunnel. It means nothing to other nodes than its two ends.
pub(crate) fn is_tunnel(addr: &SocketAddr) -> bool {
    addr.port() == TUNNEL_PORT && matches!(addr.ip(), IpAddr::V6(ip) if ip.segments()[0] == PREFIX)
}

/// The IP address with which the record of a relay names its TCP port.
pub(crate) const TCP_PORT_MARK: IpAddr = IpAddr::V6(Ipv6Addr::new(PREFIX, 0, 0, 0, 0, 0, 0, 0));
