//! What operators and tests learn of the objects on a node.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::LeaveReason;
use super::objects::Objects;

/// The most objects in one report.
const MAX_LISTED: usize = 1000;

/// The objects of a keyed service on one node: see [`ClusterHandle::objects`](nebula::ClusterHandle::objects).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ObjectsReport {
    /// How many objects the node has, also those that are being made or ended.
    pub count: u64,
    /// How many it may have.
    pub max_objects: u64,
    /// Those with the most recent calls, the busiest first.
    pub busiest: Vec<ObjectReport>,
}

/// One object of a keyed service.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ObjectReport {
    /// Its key.
    pub key: String,
    /// The calls that have arrived in `window`, also those of its own node.
    pub calls: u32,
    /// The last 10 to 20 seconds, or less if the service is younger.
    pub window: Duration,
    /// The calls that run or wait now.
    pub load: u32,
    /// The time since a call has last arrived or ended, to a quarter of a second.
    pub idle: Duration,
}

/// Among the extensions of a keyed service.
pub(crate) struct ObjectList(pub(crate) Weak<dyn AnyObjects>);

impl ObjectList {
    pub(super) fn new<T: Send + 'static>(objects: &Arc<Objects<T>>) -> Self {
        Self(Arc::<Objects<T>>::downgrade(objects))
    }
}

/// The objects of a service, whatever their type.
pub(crate) trait AnyObjects: Send + Sync {
    /// Lists so many objects, or only the one of this key.
    fn report(&self, key: Option<&str>, most: usize) -> ObjectsReport;

    /// Begins to end an object as if it had been idle for too long. Returns whether there is one.
    #[allow(dead_code, reason = "only the feature `testing` uses it")]
    fn end(&self, key: &str) -> bool;
}

impl<T: Send + 'static> AnyObjects for Objects<T> {
    fn report(&self, key: Option<&str>, most: usize) -> ObjectsReport {
        let table = self.table.lock();
        let (now, most) = (table.now(), most.min(MAX_LISTED));
        let wanted = table.entries().filter(|entry| key.is_none_or(|key| *entry.key == *key));
        let mut ranked: Vec<_> = wanted
            .map(|entry| ((Reverse(entry.recent_calls(now).0), entry.unused(now)), entry))
            .collect();
        if ranked.len() > most {
            ranked.select_nth_unstable_by_key(most, |(rank, _)| *rank);
            ranked.truncate(most);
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

    fn end(&self, key: &str) -> bool {
        self.with_table(|table| {
            table.find(key).map(|id| table.end(id, LeaveReason::Idle)).is_some()
        })
    }
}
