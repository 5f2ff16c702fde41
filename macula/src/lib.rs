//! An encrypted, self-assembling mesh over QUIC. It contains membership, a directory of services,
//! and calls between nodes. It needs no broker, no database and no control plane.
//!
//! A [`Mesh`] is one node. Its Ed25519 key is its identity. It admits only peers that prove that
//! they know the cookie of its realm. It learns by gossip (SWIM) which nodes are alive, and from a
//! replicated directory what each node serves. It carries calls. Each call has a deadline, and its
//! error says whether the method ran.
//!
//! **Goals**: a cluster that assembles itself from one seed address, or with none on one machine;
//! every byte encrypted and authenticated; bounded memory whatever a peer sends.
//! **Not goals**: consistent membership, exactly-once calls, a broker that keeps messages.
//!
//! The crate `nebula` builds typed services on top of this crate.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
#[path = "fuzz.rs"]
pub mod __fuzz;
pub mod directory;
#[doc(hidden)]
pub mod disk;
mod error;
pub mod identity;
mod incidents;
mod io;
mod join;
pub(crate) mod limits;
mod membership;
mod mesh;
mod reports;
pub mod rpc;
#[cfg(test)]
mod sim;
#[doc(hidden)]
pub mod sorted;
mod transport;
mod util;
mod wire;

pub use error::{ServeError, StartError};
pub use incidents::{Incident, IncidentKind};
pub use io::Io;
pub use join::{
    AddrError, DEFAULT_PORT, Joining, LocalError, SeedError, Tried, check_seed, local_realms,
    parse_advertise, parse_listen,
};
pub use limits::Limits;
pub use mesh::{HeldServices, Mesh, MeshBuilder, MethodCalls, PeerPath, Reach, RelayLimits};
#[doc(hidden)]
pub use nebula_util::sync;
#[doc(inline)]
pub use nebula_util::text;
pub use reports::{MemberEvent, PeerState, Refusal};
pub use reports::{Traffic, TrafficCount};

/// The former name of [`TrafficCount`].
#[deprecated(note = "write `TrafficCount`")]
pub type Sent = TrafficCount;
pub use transport::{Faults, MemoryNetwork, NatMapping};
