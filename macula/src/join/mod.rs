//! Finds other nodes through seeds and through the runtime directory of the machine.
//!
//! # Promise
//! A node dials its seeds until it finds another node. As long as it runs, it dials those seeds at
//! which no member is known. So a cluster that was partitioned becomes one again, however long the
//! partition lasted, if a node of one part has a seed in the other. A seed that does not answer and
//! a name that is not found are no errors. Members are not dialled. A node needs no seeds.
//!
//! # Protocol
//! - **Names** are looked up at each attempt. `host:port` is dialled at the addresses of the host.
//!   `name@host` is dialled at the hosts and ports in the DNS records `_name._udp.host`, in the
//!   order of RFC 2782, and a `host` alone at those in `_macula._udp.host`. If there are no such
//!   records, the addresses of the host with port 9443 are used. While a name cannot be looked up,
//!   its previous addresses are used.
//! - **Addresses** of one seed are dialled in turn. The next dial starts a quarter of a second
//!   after the previous one, or as soon as that has failed. This ends when a node answers that was
//!   not a member when the attempt began.
//! - **Retries**: a seed at which no member is known is dialled again after a pause that grows to
//!   15 s. If members are known at some of its addresses, the others are dialled every 15 to 30 s.
//!   Pauses are random, so that nodes do not dial at the same time.
//!
//! # Limits
//! A node has 1024 seeds, dials 64 addresses of each, and dials 64 seeds and local nodes at once. A
//! lookup may take five seconds. Eight hosts of a service are looked up at once, and 64 hosts in
//! all. The lookup of a host is not repeated before the system has answered, and all seeds of that
//! host share the answer. If the answer comes too late for all of them, the next lookup within a
//! minute uses it. Seed files have 256 KiB at most, and are read every five seconds. SRV records
//! need the feature `dns`; without it they are not used. If neither of two parts of a cluster has a
//! seed in the other, they contact their lost members for a day, and do not find each other after
//! that.

pub(crate) mod attempt;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "lan")]
pub(crate) mod lan;
pub(crate) mod list;
pub(crate) mod local;
pub(crate) mod local_peers;
mod lookups;
mod program_file;
pub(crate) mod resolve;
mod seed;
#[cfg(test)]
mod table;

pub use local::{LocalError, local_realms};
pub(crate) use seed::Seed;
pub use seed::{AddrError, DEFAULT_PORT, SeedError, check_seed, parse_advertise, parse_listen};

/// The state of joining: whether a node is part of a cluster, and the failed attempts.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Joining {
    /// The node has found a peer, or there is none to find: it has no seeds, and no node on this
    /// machine that it knows has answered.
    pub joined: bool,
    /// Another node has been a member at some time, even if only for a moment.
    pub met: bool,
    /// The last failure of each target that could not be reached.
    pub tried: Vec<Tried>,
}

/// A failed attempt to join.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Tried {
    /// The seed, or the node on this machine.
    pub target: String,
    /// The reason of the failure.
    pub outcome: String,
}

#[cfg(test)]
mod tests;
