//! The roster of a call to all providers of a service that
//! [resynchronizes](crate::serve::instance::resync), and the lists by which its targets check it.
//!
//! Such a provider reloads its state before it serves again, so a call need not reach it while it
//! is idle or lost: it is *excused*. A provider that loads or serves is *active*.
//!
//! The caller's view may be stale, so each target acts as a *witness*. The caller sends a digest of
//! the active providers that it knows. A target that knows others replies with its own list, and
//! the caller counts the providers that it has *overlooked* as missing.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::sync::Arc;

use macula::directory::standing::ResyncPhase;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};

use super::{Census, KnownNode, MemberState, Relation};
use crate::contract::fields::KnownProviders;

/// A set of providers, by the hashes of their names.
#[derive(Debug, Default)]
pub(crate) struct ProviderList {
    hashes: BTreeSet<u32>,
    pub(crate) digest: u64,
}

impl ProviderList {
    pub(crate) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let hashes = BTreeSet::from_iter(names.map(hash_name));
        let digest = hashes.iter().fold(FNV_OFFSET, |sum, hash| fnv1a(sum, &hash.to_be_bytes()));
        Self { hashes, digest }
    }

    pub(crate) fn to_field(&self) -> KnownProviders {
        if self.hashes.len() > KnownProviders::MAX {
            return KnownProviders::default();
        }
        KnownProviders(self.hashes.iter().copied().collect())
    }
}

fn hash_name(name: &str) -> u32 {
    let hash = fnv1a(FNV_OFFSET, name.as_bytes());
    (hash ^ (hash >> 32)) as u32
}

/// What changes for a call to all providers if some of them resynchronize.
#[derive(Debug)]
pub(crate) struct Witnessed {
    /// The providers that load or serve, whether the call selects them or not.
    pub(crate) active: ProviderList,
    /// The missing members that will resynchronize before they serve again.
    excused: Vec<String>,
    /// The other missing members.
    pub(crate) missing: Arc<[String]>,
}

impl Witnessed {
    /// Returns `None` unless one of the call's providers can be a witness.
    pub(super) fn new(census: &Census<'_>, missing: &BTreeSet<&str>) -> Option<Self> {
        let is_active = |node: &&KnownNode| {
            matches!(node.relation, Relation::Member(state) if state != MemberState::Lost)
                && node.resync.is_some_and(ResyncPhase::is_active)
        };
        let active = census.input.known.iter().filter(is_active);
        let active = BTreeSet::from_iter(active.map(|node| &*node.name));
        if !census.input.providers.iter().any(|node| active.contains(&*node.name)) {
            return None;
        }

        // A member that a topology, the selector or a replica count demands is never excused.
        let is_excused = |name: &&str| {
            census.by_name.get(name).is_some_and(|node| node.resync.is_some())
                && !active.contains(name)
                && !census.declared.contains(name)
                && census.counts.get(&census.group_of(name)).is_none_or(|count| *count == 0)
        };
        let (excused, missing): (Vec<_>, Vec<_>) = missing.iter().copied().partition(is_excused);
        Some(Self {
            active: ProviderList::new(active.into_iter()),
            excused: excused.into_iter().map(str::to_owned).collect(),
            missing: missing.into_iter().map(str::to_owned).collect(),
        })
    }

    /// Returns the providers in these lists that the call has overlooked. An item is the provider's
    /// name if that is an excused member, and otherwise `None`. Empty lists together add one `None`.
    pub(crate) fn overlooked(
        &self,
        lists: impl Iterator<Item = KnownProviders>,
    ) -> impl Iterator<Item = Option<&String>> {
        let mut unknown = BTreeSet::new();
        for KnownProviders(hashes) in lists {
            if hashes.is_empty() {
                unknown.insert(None);
            }
            let is_unknown = |hash: &u32| !self.active.hashes.contains(hash);
            unknown.extend(hashes.into_iter().filter(is_unknown).map(Some));
        }

        let name_of = |hash| self.excused.iter().find(|name| Some(hash_name(name)) == hash);
        unknown.into_iter().map(name_of)
    }
}
