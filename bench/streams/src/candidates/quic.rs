//! Socket settings of the QUIC candidates: those of a node for a peer on the same machine
//! (`macula/src/transport/endpoint.rs` and `macula/src/limits.rs`).

use std::net::{SocketAddr, UdpSocket};

use harness::Failure;
use socket2::{Domain, Protocol, Socket, Type};

/// The packet size in bytes, used from the start of a connection.
pub(super) const MTU: u16 = 6500;
/// The buffer sizes of the UDP socket, in each direction.
const SOCKET_BUFFER: usize = 4 << 20;

/// Binds a free loopback port.
pub(super) fn socket() -> Result<UdpSocket, Failure> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_recv_buffer_size(SOCKET_BUFFER)?;
    socket.set_send_buffer_size(SOCKET_BUFFER)?;
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())?;
    Ok(socket.into())
}
