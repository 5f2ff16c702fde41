//! Detects whether a process listens at a UDP port.
//!
//! A killed process does not close its connections, and QUIC waits for it. But its system answers a
//! datagram to a closed port with "port unreachable" (RFC 1122, section 4.1.3.1). Only a socket
//! that is connected to that port receives this error. Nodes ignore the datagram of a probe, since
//! it is no valid packet.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// The content of a probe: too short for a packet of QUIC.
const PROBE: [u8; 1] = [0];
/// The time in which a peer elsewhere may still answer a dial after its port has refused a probe: a firewall
/// may refuse the one and let the other pass.
const GRACE: Duration = Duration::from_millis(500);

/// A datagram that was sent to a port to see whether it is refused.
#[derive(Debug)]
pub(crate) struct PortProbe {
    socket: UdpSocket,
    is_local: bool,
}

impl PortProbe {
    /// Sends a probe.
    ///
    /// # Errors
    /// The system has no socket left, or no way to the address.
    pub(crate) fn send(addr: SocketAddr) -> io::Result<Self> {
        let addr = SocketAddr::new(addr.ip().to_canonical(), addr.port());
        let any: IpAddr = match addr {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))?;
        socket.set_nonblocking(true)?;
        socket.connect(addr)?;
        socket.send(&PROBE)?;
        // Towards an address of its own a machine sends from that address.
        let is_local = addr.ip().is_loopback() || socket.local_addr()?.ip() == addr.ip();
        Ok(Self { socket, is_local })
    }

    /// Whether the port is one of this machine, which answers at once and whose answers cross no
    /// network.
    pub(crate) const fn is_local(&self) -> bool {
        self.is_local
    }

    /// Whether the system has reported the port as closed. An error is reported only once, so this
    /// must be called only once.
    pub(crate) fn is_refused(&self) -> bool {
        self.socket.recv(&mut [0]).is_err_and(|error| is_refusal(&error))
    }

    /// Sends another datagram from the same socket, and returns whether a probe has been refused.
    pub(crate) fn is_refused_again(&self) -> bool {
        self.socket.send(&PROBE).is_err_and(|error| is_refusal(&error))
    }

    /// Resolves when the port refuses a probe. Otherwise, or if no error is reported, it never
    /// does.
    pub(crate) async fn until_refused(addr: SocketAddr) {
        if let Ok(Self { socket, is_local }) = Self::send(addr)
            && let Ok(socket) = tokio::net::UdpSocket::from_std(socket)
            && socket.recv(&mut [0]).await.is_err_and(|error| is_refusal(&error))
        {
            if !is_local {
                tokio::time::sleep(GRACE).await;
            }
            return;
        }
        std::future::pending().await
    }
}

/// Windows calls it a reset.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    fn listener(ip: &str) -> UdpSocket {
        UdpSocket::bind((ip.parse::<IpAddr>().unwrap(), 0)).unwrap()
    }

    #[tokio::test]
    async fn port_refuses_a_probe_when_its_socket_is_closed() {
        for (ip, mapped) in [("127.0.0.1", "::ffff:127.0.0.1"), ("::1", "::1")] {
            let listener = listener(ip);
            let port = listener.local_addr().unwrap().port();
            let addr = SocketAddr::new(mapped.parse().unwrap(), port);
            let probe = PortProbe::send(addr).unwrap();
            assert!(probe.is_local() && !probe.is_refused(), "{ip}");
            let waits = timeout(Duration::from_millis(50), PortProbe::until_refused(addr));
            assert!(waits.await.is_err(), "{ip}");
            assert!(!probe.is_refused_again() && !probe.is_refused(), "{ip}");
            drop(listener);
            assert!(probe.is_refused_again() || probe.is_refused(), "{ip}");
            let refused = timeout(Duration::from_secs(10), PortProbe::until_refused(addr));
            assert!(refused.await.is_ok(), "{ip}");
        }
    }
}
