//! A replicated key-value store that keeps acknowledged writes through restarts, lost volumes and
//! resizing. The programs `replicas` and `store` run it.
//!
//! # Guarantee
//! A read returns every write that was acknowledged before the read began, or a newer one.
//!
//! Overlapping majorities are not enough for that, because the replica in the overlap may have lost
//! its volume, or may have been removed. So the store keeps each acknowledged write on a majority:
//!
//! - A replica syncs a write to its [`Volume`] before it replies.
//! - A replica with a new volume accepts writes, but serves no reads until it has
//!   [caught up](Replica::catch_up). That is why reads and writes are separate services.
//! - The operator changes the topology by one name at a time. After adding a name, wait until that
//!   replica is ready. After removing a name, stop that replica and run [`StoreAdmin::repair`].
//!
//! # Limits
//! - The topology needs at least three replicas, because a replica catches up from a majority
//!   that it is not part of. Without a majority of intact volumes the store stays unavailable.
//!   If no volume is left that has caught up, it starts empty, like a first installation.
//! - A volume restored from a backup has forgotten writes that it acknowledged. Delete it instead.
//! - A copy is one message. Larger data must be copied by key range.
//! - Nothing is deleted. A deletion would be a versioned tombstone, or a copy would undo it.

mod client;
mod replica;
mod volume;

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

pub use self::client::{Acknowledged, Store};
pub use self::replica::Replica;
pub use self::volume::Volume;

/// The tag of the replicas, on their nodes and in the topology.
pub const TAG: &str = "store";
/// No write is acknowledged later than this after it was sent. Catching up and repair wait for this
/// long, so no writer may use a longer timeout.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Ordered by version. The value breaks a tie between concurrent writers.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Versioned {
    pub version: u32,
    pub value: String,
}

pub type Entries = BTreeMap<String, Versioned>;

/// How far a volume has come. It only moves forward.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub enum Phase {
    /// The volume may replace one that had acknowledged writes.
    New,
    /// The volume has seen that no declared replica had caught up, so it predates all writes.
    Founding,
    /// The volume has every write that was acknowledged under its name.
    CaughtUp,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ReplicaState {
    pub phase: Phase,
    /// The replicas in this replica's topology.
    pub members: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize, thiserror::Error, IntoStatus)]
pub enum StoreError {
    #[error("cannot access the volume: {0}")]
    #[status(code = 500)]
    Volume(String),
    #[error("cannot repair the store: {0}")]
    #[status(code = 503, public)]
    Repair(String),
}

/// Served by every running replica.
#[service(global, on = "&store")]
pub trait StoreWrites {
    /// Keeps the newer version of each entry, so calls may be repeated and reordered.
    #[api(idempotent)]
    async fn merge(&self, entries: Entries) -> Result<(), StoreError>;
}

/// Served only by replicas that have caught up. The others still count towards the total.
#[service(global, on = "&store", timeout = "10s")]
pub trait StoreReads {
    #[api(idempotent)]
    async fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError>;
    #[api(idempotent)]
    async fn entries(&self) -> Result<Entries, StoreError>;
}

/// Served by every running replica.
#[service(global, on = "&store", timeout = "5s")]
pub trait StoreAdmin {
    #[api(idempotent)]
    async fn state(&self) -> Result<ReplicaState, StoreError>;
    /// Copies every acknowledged write to all replicas, and returns the number of entries. Run it
    /// after each removal, with the number of replicas that remain.
    ///
    /// Fails unless all replicas have caught up, and have the same topology of that size.
    #[api(idempotent, timeout = "90s")]
    async fn repair(&self, replicas: u32) -> Result<u64, StoreError>;
}

/// The newest version of each entry in any of the replies.
fn newest(replies: &[Reply<Entries>]) -> Entries {
    let mut newest = Entries::new();
    for (key, entry) in replies.iter().flat_map(|reply| &reply.value) {
        if newest.get(key) < Some(entry) {
            newest.insert(key.clone(), entry.clone());
        }
    }
    newest
}
