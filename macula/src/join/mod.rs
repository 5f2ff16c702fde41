//! Peer discovery through seeds and the machine's runtime directory.
//!
//! # Guarantee
//! A node dials its seeds until it finds another node. For as long as it runs, it keeps dialling
//! the seeds at which no member is known. A partitioned cluster therefore merges again, however
//! long the partition lasted, if a node on one side has a seed on the other. An unresponsive seed
//! or an unresolvable name is not an error. Members are not dialled. Seeds are optional.
//!
//! # Protocol
//! - **Names** are resolved at each attempt. `host:port` is dialled at the host's addresses.
//!   `name@host` is dialled at the hosts and ports in the SRV records `_name._udp.host`, in RFC
//!   2782 order, and a bare `host` uses the SRV records `_macula._udp.host`. Without such records,
//!   the host's addresses are used with port 9443. While a name cannot be resolved, its previous
//!   addresses are used.
//! - **Addresses** of one seed are dialled with staggered starts: each dial starts 250 ms after the
//!   previous one, or as soon as that one fails. The attempt finishes at the first answer from a
//!   node that was not already a member when the attempt began.
//! - **Retries**: a seed at which no member is known is retried with backoff of up to 15 s. If
//!   members are known at some of its addresses, the others are dialled every 15 to 30 s, or
//!   every second while the node is isolated. Delays are jittered, so that nodes do not dial in lockstep.
//!
//! # Limits
//! A node has at most 1024 seeds, dials at most 64 addresses of each, and dials up to 64 seeds and
//! local nodes concurrently. A lookup times out after five seconds. Up to eight targets per SRV
//! lookup are resolved concurrently, and 64 in total. A host lookup is not retried until the system
//! resolver has answered, and all seeds of that host share the answer. An answer that arrives after
//! all those seeds have timed out is reused if the next lookup starts within a minute. Seed files
//! are at most 256 KiB, and are reloaded every five seconds. SRV records are used only with the
//! feature `dns`. If neither side of a partition has a seed on the other, both sides try to contact
//! their lost members for a day. After that, the partition no longer heals by itself.

pub(crate) mod attempt;
pub(crate) mod isolation;
#[cfg(feature = "lan")]
pub(crate) mod lan;
pub(crate) mod local;
pub(crate) mod provisional;
pub(crate) mod seed_census;
pub(crate) mod seeds;

pub(crate) use self::seeds::seed::Seed;
pub use self::seeds::seed::{
    AddrError, DEFAULT_PORT, SeedError, check_seed, parse_advertise, parse_listen,
};
pub use local::{LocalError, local_realms, realm_dir};

/// Join status: whether a node is part of a cluster, and its failed attempts.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Joining {
    /// The node has found a peer, or there is none to find: it has no seeds, and no known local
    /// node has answered. A [standalone](crate::Mesh::is_standalone) node also counts as joined.
    pub joined: bool,
    /// Another node has been a member at some point, however briefly.
    pub met: bool,
    /// The last failure of each target that could not be reached.
    pub tried: Vec<Tried>,
}

/// A failed attempt to join.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Tried {
    /// The seed, or the node on this machine.
    pub target: String,
    /// Why the attempt failed.
    pub outcome: String,
}

#[cfg(test)]
mod tests;
