//! Faults that break a node's connections while the node stays reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use super::{LinkDirection, MemoryNetwork};

/// The bit in the first byte of a QUIC packet that is set during the handshake.
const LONG_HEADER: u8 = 0x80;

type ConnectionId = [u8; 8];

/// Tells QUIC connections apart by the destination id of their packets, as a load balancer does.
#[derive(Default)]
pub(super) struct Flows {
    latest: BTreeMap<LinkDirection, ConnectionId>,
    dead: BTreeSet<ConnectionId>,
}

impl Flows {
    /// Records the connection of a packet, and returns whether the packet is forwarded.
    pub(super) fn forwards(&mut self, direction: LinkDirection, packet: &[u8]) -> bool {
        let short = packet.split_first().filter(|(first, _)| *first & LONG_HEADER == 0);
        let Some(id) = short.and_then(|(_, rest)| rest.first_chunk()) else { return true };
        if self.dead.contains(id) {
            return false;
        }
        self.latest.insert(direction, *id);
        true
    }
}

impl MemoryNetwork {
    /// Permanently drops the packets of the latest QUIC connection between `addr` and each peer,
    /// like a load balancer that has lost its state. New connections work, and TCP is
    /// [unaffected](Self::reset_tcp). Relayed connections are not supported.
    pub fn black_hole_connections(&self, addr: SocketAddr) {
        let Flows { latest, dead } = &mut self.state.lock().flows;
        let flows = latest.iter().filter(|((from, to), _)| *from == addr || *to == addr);
        dead.extend(flows.map(|(_, id)| *id));
    }

    /// Moves the socket at `old` to `new`, like a machine that gets another address from DHCP.
    /// Faults, NATs and TCP listeners stay with the old address.
    ///
    /// ```
    /// let network = macula::MemoryNetwork::new(1);
    /// let socket = network.bind("10.0.0.1:7000".parse()?)?;
    /// network.change_addr(socket.local_addr()?, "10.0.0.2:7000".parse()?)?;
    /// assert_eq!(socket.local_addr()?.to_string(), "10.0.0.2:7000");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::AddrInUse`] if `new` is taken, and [`ErrorKind::NotFound`] if there is
    /// no socket at `old`.
    pub fn change_addr(&self, old: SocketAddr, new: SocketAddr) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.inboxes.contains_key(&new) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let inbox = state.inboxes.remove(&old).ok_or(ErrorKind::NotFound)?;
        *inbox.addr.lock() = new;
        state.inboxes.insert(new, inbox);
        Ok(())
    }
}
