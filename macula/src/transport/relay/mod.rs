//! Ways to nodes that others cannot reach directly, because they are behind a NAT or a firewall.
//!
//! Such a node keeps connections to one or two relays, which are nodes that everybody can reach. Others send packets to
//! it through these, and then both look for a direct way.

mod batch;
pub(crate) mod frame;
pub(crate) mod node_addr;
pub(crate) mod socket;
mod table;

pub(crate) use self::table::PeerAddr;
