//! Reports on a node's actors, for operators and tests.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};

use super::LeaveReason;
use super::logic::table::Availability;
use super::registry::Actors;
use crate::node::report::{ObjectReport, ObjectsReport};

/// Maximum number of actors in one report.
const MAX_LISTED: usize = 1000;

/// Stored in the extensions of a keyed service.
pub(crate) struct ActorList(pub(crate) Weak<dyn ErasedActors>);

impl ActorList {
    pub(super) fn new<T: Send + 'static>(actors: &Arc<Actors<T>>) -> Self {
        Self(Arc::<Actors<T>>::downgrade(actors))
    }
}

/// Type-erased access to the actors of a service.
pub(crate) trait ErasedActors: Send + Sync {
    /// Lists up to `limit` actors, or only the actor of `key`.
    fn report(&self, key: Option<&str>, limit: usize) -> ObjectsReport;

    /// The number of actors, including those that are activating or deactivating.
    fn count(&self) -> usize;

    /// Deactivates the present actors, and then serves only this node's own calls. Those activate
    /// actors only while no other node serves, because other nodes cannot call this one.
    fn serve_only_local_calls(&self);

    /// Whether `serve_only_local_calls` was called.
    fn is_local_only(&self) -> bool;

    /// Whether any actor is being deactivated.
    fn is_deactivating(&self) -> bool;

    /// Starts to deactivate an actor as if its idle timeout had expired. Returns whether the actor
    /// exists.
    #[allow(dead_code, reason = "only the feature `testing` uses it")]
    fn deactivate(&self, key: &str) -> bool;
}

impl<T: Send + 'static> ErasedActors for Actors<T> {
    fn report(&self, key: Option<&str>, limit: usize) -> ObjectsReport {
        let table = self.table.lock();
        let now = table.now();
        let limit = limit.min(MAX_LISTED);
        let wanted = table.entries().filter(|entry| key.is_none_or(|key| *entry.key == *key));

        // The actors with the most recent calls rank first, and then those that were used last.
        let mut ranked: Vec<_> = wanted
            .map(|entry| ((Reverse(entry.recent_calls(now).0), entry.idle_time(now)), entry))
            .collect();
        // Only the listed actors need sorting.
        if ranked.len() > limit {
            ranked.select_nth_unstable_by_key(limit, |(rank, _)| *rank);
            ranked.truncate(limit);
        }

        ranked.sort_unstable_by_key(|(rank, entry)| (*rank, &entry.key));
        let busiest = ranked.into_iter().map(|((Reverse(calls), idle), entry)| ObjectReport {
            key: entry.key.to_string(),
            calls,
            window: entry.recent_calls(now).1,
            load: entry.load() as u32,
            idle,
        });
        let max_objects = table.settings().max_objects as u64;
        ObjectsReport { count: table.len() as u64, max_objects, busiest: busiest.collect() }
    }

    fn count(&self) -> usize {
        self.table.lock().len()
    }

    fn serve_only_local_calls(&self) {
        self.with_table(|table| {
            table.is_local_only = true;
            table.set_availability(Availability::Stopped);
        });
        self.refresh_availability();
    }

    fn is_local_only(&self) -> bool {
        self.table.lock().is_local_only
    }

    fn is_deactivating(&self) -> bool {
        self.table.lock().deactivating_count > 0
    }

    fn deactivate(&self, key: &str) -> bool {
        self.with_table(|table| {
            table.find(key).map(|id| table.deactivate(id, LeaveReason::Idle)).is_some()
        })
    }
}
