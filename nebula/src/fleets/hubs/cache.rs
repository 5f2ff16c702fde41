//! Caches the lookups of unicast calls, and coalesces concurrent ones.
//!
//! An entry is only a hint: a node that has moved rejects the call without running it.

use std::collections::BTreeSet;
use std::sync::Arc;

use hashlink::LruCache;
use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use tokio::sync::OnceCell;

use super::located::Located;
use super::lookup::LookupError;
use super::protocol::Lookup;
use super::roster::HubRoster;

const CAPACITY: usize = 4096;

type LookupResult = Result<Arc<Located>, LookupError>;

/// What a node knows about the hubs and the nodes behind them.
pub(crate) struct Locations {
    pub(crate) roster: HubRoster,
    entries: Mutex<LruCache<Lookup, Arc<OnceCell<LookupResult>>>>,
}

impl Locations {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            roster: HubRoster::default(),
            entries: Mutex::new(LruCache::new(CAPACITY)),
        })
    }

    pub(crate) fn get(&self, lookup: &Lookup) -> Option<Arc<Located>> {
        self.entries.lock().get(lookup)?.get()?.clone().ok().filter(|located| located.is_fresh())
    }

    /// If the task that runs `look_up` is cancelled, the next one that waits runs its own.
    pub(crate) async fn get_or(
        &self,
        lookup: &Lookup,
        look_up: impl Future<Output = LookupResult>,
    ) -> LookupResult {
        let entry = {
            let mut entries = self.entries.lock();
            let entry =
                entries.get(lookup).filter(|entry| is_usable(entry)).cloned().unwrap_or_default();
            entries.insert(lookup.clone(), Arc::clone(&entry));
            entry
        };
        entry.get_or_init(|| look_up).await.clone()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// Call every second. Evicts expired entries, and returns the nodes that calls choose among.
    pub(crate) fn expire(&self) -> BTreeSet<NodeId> {
        let mut entries = self.entries.lock();
        let found = entries.iter().filter_map(|(_, entry)| entry.get()?.as_ref().ok());
        let choices = found
            .filter(|located| located.nodes.len() > 1)
            .flat_map(|located| located.nodes.iter());
        let choices = choices.map(|node| node.id).collect();
        entries.retain(|_, entry| {
            is_usable(entry) && (entry.initialized() || Arc::strong_count(entry) > 1)
        });
        choices
    }
}

fn is_usable(entry: &OnceCell<LookupResult>) -> bool {
    entry.get().is_none_or(|result| result.as_ref().is_ok_and(|located| located.is_fresh()))
}
