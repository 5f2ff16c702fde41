//! A replicated key-value store: openraft provides consensus, and nebula provides the network.

mod log;
mod machine;
mod network;
mod replica;
mod store;

use std::fmt;

use openraft::type_config::alias;

pub use replica::{Replica, node_name};
pub use store::{Store, StoreClient, StoreError};

/// The only command in the log.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Put {
    key: String,
    value: String,
}

impl fmt::Display for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "put {:?}", self.key)
    }
}

openraft::declare_raft_types!(
    /// Raft stores no addresses, because nebula finds a node by its name.
    pub Types: D = Put, R = (), Node = openraft::EmptyNode
);

type Raft = openraft::Raft<Types, machine::Machine>;
type LogId = alias::LogIdOf<Types>;
type Snapshot = alias::SnapshotOf<Types, Vec<u8>>;
type SnapshotMeta = alias::SnapshotMetaOf<Types>;
type Vote = alias::VoteOf<Types>;
