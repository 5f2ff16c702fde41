//! What the replicas of shared state observed.

use std::collections::{BTreeMap, BTreeSet};

use super::{Process, Time};

/// An index into [`History::writes`](super::History::writes), and the key that the write inserts.
pub(crate) type WriteId = usize;

/// A write that returned `Ok`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Write {
    pub(crate) writer: Process,
    pub(crate) at: Time,
    /// Whether `on(1)` returned `Ok`.
    pub(crate) is_confirmed: bool,
}

/// The shared state of one incarnation of a provider.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replica {
    pub(crate) process: Process,
    /// Whether the provider keeps a copy on disk, which its next incarnation loads.
    pub(crate) is_persistent: bool,
    /// When `synced()` first returned `Ok`, and the contents at that moment.
    pub(crate) synced: Option<(Time, BTreeSet<WriteId>)>,
    /// When each write became visible.
    pub(crate) contents: BTreeMap<WriteId, Time>,
    pub(crate) closed: Option<Time>,
}
