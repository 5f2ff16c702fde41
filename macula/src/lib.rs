#![doc = include_str!("../README.md")]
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
//! # The supported API
//!
//! | to | use |
//! |---|---|
//! | connect | [`Mesh::start`] with [`Settings`] |
//! | disconnect | [`Mesh::shutdown`] |
//! | advertise a service | [`Mesh::serve`] with a [`Service`](rpc::Service) |
//! | withdraw it | [`Mesh::remove_service`] |
//! | discover its providers | [`Mesh::view`], [`View::providers`](directory::View::providers), [`Mesh::refresh`] |
//! | call a provider | [`Mesh::call_to`] with a [`Request`](rpc::Request) |
//! | get the node's id | [`Mesh::id`] |
//! | list and follow the members | [`View::nodes`](directory::View::nodes), [`Mesh::watch_members`] |
//!
//! That includes the types of their arguments and results. Any other item is public only because
//! `nebula` uses it, and may change in any release, unless `nebula` re-exports it.
//!
//! # Cargo features
//!
//! | feature | adds |
//! |---|---|
//! | `ring` (default), `aws-lc-rs` | the cryptography of TLS |
//! | `dht` | a distributed hash table of provider records |
//! | `fleets` | hubs and leaves; includes `dht` |
//! | `dns` | seeds from DNS SRV records |
//! | `lan` | discovery by multicast DNS |
//! | `testing` | an in-memory network with fault injection, and accessors for tests |

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]
// The lower layers have a few accessors and wire types that only the optional parts use.
#![cfg_attr(not(feature = "fleets"), allow(dead_code, unused_imports))]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
extern crate self as macula;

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
#[cfg(feature = "fuzzing")]
pub mod fuzz;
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
    parse_advertise, parse_listen, realm_dir,
};
pub use limits::Limits;
#[cfg(feature = "testing")]
pub use mesh::PeerPath;
pub use mesh::directory_sync::labels::Label;
pub use mesh::{
    HUB, HeldServices, KeySource, Mesh, MethodCalls, NodeKind, Reach, RelayLimits, Settings, is_hub,
};
pub use reports::{MemberChange, MemberEvent, PeerState, Refusal};
pub use reports::{Traffic, TrafficCount};
pub use trust::files::sources::TrustSettings;

pub use transport::Transport;
#[cfg(feature = "testing")]
pub use transport::{Faults, MemoryNetwork, NatMapping};
