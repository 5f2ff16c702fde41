//! Relaying and hole punching, for nodes behind a NAT or firewall.
//!
//! Such a node keeps connections to one or two relays, which are nodes that all others can reach.
//! Peers first send packets through these relays, and then both sides look for a direct path.

// Control flow: `socket.rs` sits between QUIC and UDP and encapsulates relayed packets, only on
// nodes that use relays. `mesh/own_relays.rs` detects a NAT, and `mesh/dial/hole_punching.rs` does hole
// punching.

mod batch;
pub(crate) mod frame;
pub(crate) mod node_addr;
pub(crate) mod socket;
mod table;

pub(crate) use self::table::PeerAddr;
