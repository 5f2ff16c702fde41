//! The nodes that a hub's listing lacks and cannot name.
//!
//! An example is a second device that uses the key of the leaf `till-7`. Users see it as a *label*,
//! `till-7 (a second device with its key)`.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

const CLUSTER_SUFFIX: &str = " (the rest of its cluster)";
/// A replica count comes from a peer, and must not blow up a result.
const MAX_UNNAMED_REPLICAS: u64 = 256;

#[derive(Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Unlisted {
    /// The leaves whose key a second device uses.
    pub(crate) clones: BTreeSet<String>,
    /// The hubs that have not found their cluster, which may have other hubs.
    pub(crate) unjoined_hubs: BTreeSet<String>,
    /// The declared replicas whose names are unknown.
    pub(crate) unnamed_replicas: u64,
}

impl Unlisted {
    pub(super) fn merge(&mut self, other: Self) {
        self.clones.extend(other.clones);
        self.unjoined_hubs.extend(other.unjoined_hubs);
        self.unnamed_replicas = self.unnamed_replicas.max(other.unnamed_replicas);
    }

    pub(crate) fn clone_labels(&self) -> impl Iterator<Item = String> {
        self.clones.iter().map(|leaf| format!("{leaf} (a second device with its key)"))
    }

    /// The entries for a result's `missing()`.
    pub(crate) fn labels(&self) -> impl Iterator<Item = String> {
        let clusters = self.unjoined_hubs.iter().map(|hub| format!("{hub}{CLUSTER_SUFFIX}"));
        let numbers = 1..=self.unnamed_replicas.min(MAX_UNNAMED_REPLICAS);
        let replicas = numbers.map(|number| format!("(unknown replica {number})"));
        self.clone_labels().chain(clusters).chain(replicas)
    }

    /// The entries for an error's list of excluded nodes.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (String, String)> {
        let reason = |hub| (format!("{hub}{CLUSTER_SUFFIX}"), "has not been found".to_owned());
        self.unjoined_hubs.iter().map(reason)
    }
}
