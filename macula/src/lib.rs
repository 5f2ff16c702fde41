//! A self-assembling mesh over QUIC, with membership, service discovery and RPC. It needs no
//! broker, database or control plane.
//!
//! A [`Mesh`] is one node, identified by its Ed25519 key. It admits only peers that prove knowledge
//! of the realm's cluster secret (`cookie` in the API), or present a [certificate](trust). It learns
//! which nodes are alive by gossip (SWIM), and what each node serves from a replicated directory.
//! Every call has a deadline, and its error says whether the method ran.
//!
//! **Goal**: a cluster that assembles itself from one seed address, or from none on a single
//! machine. The page "Guarantees" of nebula's manual says what you can rely on, including which
//! connections are encrypted.
//!
//! **Non-goals**: strongly consistent membership, exactly-once calls, a broker that stores
//! messages.
//!
//! The crate `nebula` builds typed services on top of this crate.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]
// The lower layers have a few accessors and wire types that only the optional parts use.
#![cfg_attr(not(feature = "fleets"), allow(dead_code))]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
extern crate self as macula;

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
#[path = "fuzz.rs"]
pub mod __fuzz;
#[cfg(test)]
#[path = "../tests/support/builder.rs"]
mod builder;
#[cfg(feature = "dht")]
pub mod dht;
pub mod directory;
pub mod disk;
mod error;
#[cfg(feature = "fleets")]
pub mod fleet;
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
mod start;
mod transport;
pub mod trust;
mod util;
mod wire;
mod wire_keys;

/// The rules of `policy.toml`, which nebula's plugin `Authorize` shares.
pub mod rules {
    pub use crate::trust::access::rule::{
        MAX_RULES, MalformedRule, Rule, Subject, Verdict, Who, exact_methods, matches,
        needs_name_or_tags,
    };
}

pub use error::{ServeError, StartError};
pub use incidents::{Incident, IncidentCause, IncidentKind};
pub use io::Io;
pub use join::{
    AddrError, DEFAULT_PORT, Joining, LocalError, SeedError, Tried, check_seed, local_realms,
    parse_advertise, parse_listen,
};
pub use limits::Limits;
pub use mesh::{
    HUB, HeldServices, KeySource, Mesh, MethodCalls, NodeKind, PeerPath, Reach, RelayLimits,
    Settings, is_hub,
};
#[doc(hidden)]
pub use nebula_util::cancel;
#[doc(hidden)]
pub use nebula_util::discard;
#[doc(hidden)]
pub use nebula_util::sync;
#[doc(inline)]
pub use nebula_util::text;
pub use reports::{MemberChange, MemberEvent, PeerState, Refusal};
pub use reports::{Traffic, TrafficCount};
pub use trust::files::sources::TrustSettings;

pub use transport::{Faults, MemoryNetwork, NatMapping, Transport};
