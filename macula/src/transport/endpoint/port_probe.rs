//! Detects whether a process listens at a UDP port.
//!
//! A killed process does not close its connections, so QUIC keeps waiting for it. But its OS
//! answers a datagram to a closed port with ICMP "port unreachable" (RFC 1122, section 4.1.3.1),
//! which only a socket connected to that port receives. Live nodes ignore a probe, because it is
//! not a valid packet.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// The probe payload, too short to be a QUIC packet.
const PROBE: [u8; 1] = [0];
/// How long a remote peer may still answer a dial after its port refused a probe, because a
/// firewall may block the probe but allow the connection.
const REFUSAL_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// A probe datagram that tests whether a UDP port is closed.
#[derive(Debug)]
pub(crate) struct PortProbe {
    /// `None` on an in-memory network.
    socket: Option<UdpSocket>,
    is_local: bool,
    /// The outcome on an in-memory network.
    is_rejected: bool,
}

/// The network on which a node sends its probes.
#[derive(Clone, Debug)]
pub(crate) enum PortProber {
    Udp,
    /// With the node's own address.
    #[cfg(feature = "testing")]
    Memory(crate::MemoryNetwork, SocketAddr),
}

impl PortProber {
    /// Sends a probe, unless the OS is out of sockets or has no route to the address.
    pub(crate) fn send(&self, addr: SocketAddr) -> Option<PortProbe> {
        match self {
            Self::Udp => PortProbe::send(addr).ok(),
            #[cfg(feature = "testing")]
            Self::Memory(network, from) => {
                let is_rejected = network.is_rejecting(*from, addr);
                Some(PortProbe { socket: None, is_local: false, is_rejected })
            }
        }
    }
}

impl PortProbe {
    fn send(addr: SocketAddr) -> io::Result<Self> {
        let addr = SocketAddr::new(addr.ip().to_canonical(), addr.port());
        let unspecified: IpAddr = match addr {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };

        let socket = UdpSocket::bind((unspecified, 0))?;
        socket.set_nonblocking(true)?;
        socket.connect(addr)?;
        socket.send(&PROBE)?;
        // A machine that sends to one of its own addresses uses that address as the source.
        let is_local = addr.ip().is_loopback() || socket.local_addr()?.ip() == addr.ip();
        Ok(Self { socket: Some(socket), is_local, is_rejected: false })
    }

    /// Whether the port is on this machine, so that refusals are immediate and cross no network.
    pub(crate) const fn is_local(&self) -> bool {
        self.is_local
    }

    /// Whether the OS has reported the port as closed. The error is reported only once, so call
    /// this only once.
    pub(crate) fn is_refused(&self) -> bool {
        let Some(socket) = &self.socket else { return self.is_rejected };
        socket.recv(&mut [0]).is_err_and(|error| is_refusal(&error))
    }

    /// Sends another datagram from the same socket, and returns whether a probe has been refused.
    pub(crate) fn is_refused_again(&self) -> bool {
        let Some(socket) = &self.socket else { return self.is_rejected };
        socket.send(&PROBE).is_err_and(|error| is_refusal(&error))
    }

    /// Resolves when the port refuses a probe. Never resolves if the port is open or no error is
    /// reported.
    pub(crate) async fn until_refused(addr: SocketAddr) {
        if let Ok(Self { socket: Some(socket), is_local, .. }) = Self::send(addr)
            && let Ok(socket) = tokio::net::UdpSocket::from_std(socket)
            && socket.recv(&mut [0]).await.is_err_and(|error| is_refusal(&error))
        {
            if !is_local {
                tokio::time::sleep(REFUSAL_GRACE_PERIOD).await;
            }
            return;
        }
        std::future::pending().await
    }
}

/// Windows reports a refusal as a connection reset.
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
            // macOS delivers loopback packets asynchronously.
            let refused = async {
                while !probe.is_refused_again() && !probe.is_refused() {
                    tokio::task::yield_now().await;
                }
            };
            assert!(timeout(Duration::from_secs(10), refused).await.is_ok(), "{ip}");
            let refused = timeout(Duration::from_secs(10), PortProbe::until_refused(addr));
            assert!(refused.await.is_ok(), "{ip}");
        }
    }
}
