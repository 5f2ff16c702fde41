//! Records the requests for a lock: first as its backlog, and then as a running unit.

use std::collections::BTreeMap;
use std::sync::Arc;

use macula::rpc::Headers;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::WorkMeter;
use crate::contract::context::current_service;
use crate::observe::WorkLog;
use crate::observe::logic::outcome::WorkOutcome;
use crate::observe::report::WorkKind;
use crate::observe::running::{Unit, UnitDetails, Waiter};

/// Limits the lock names with a meter, because a program may have one lock per user.
const MAX_NAMES: usize = 128;

/// The meters of a node's locks. They are never evicted, so the limit holds for the node's lifetime.
#[derive(Default)]
pub(crate) struct LockMeters(Mutex<BTreeMap<String, Arc<WorkMeter>>>);

/// One request for a lock. Dropping it records nothing, as for a request that is not granted.
pub(crate) struct LockUnit {
    meter: Arc<WorkMeter>,
    entry: Option<usize>,
}

impl LockMeters {
    /// Adds a request to the backlog. Returns `None` if there are too many names.
    pub(crate) fn begin(&self, log: &WorkLog, lock: &str) -> Option<LockUnit> {
        let name = without_ids(lock);
        // If ids were masked in the meter's name, samples keep the full name as their key.
        let key = (name != lock).then(|| lock.to_owned());
        let mut meters = self.0.lock();
        if meters.len() >= MAX_NAMES && !meters.contains_key(&name) {
            return None;
        }
        let meter = meters.entry(name).or_insert_with_key(|name| log.meter(WorkKind::Lock, name));
        let meter = Arc::clone(meter);
        drop(meters);

        meter.note_source();
        let waiter = Some(current_service().map_or(Waiter::Task, |_| Waiter::Handler));
        let details = Some(Box::new(UnitDetails { key, waiter, ..UnitDetails::default() }));
        let entry = meter.insert(Unit { details, ..Unit::new(Instant::now(), Headers::new()) });
        Some(LockUnit { meter, entry: Some(entry) })
    }
}

impl LockUnit {
    /// Moves the request from the backlog to the running units.
    pub(crate) fn grant(&mut self) {
        let Some(mut unit) = self.take() else { return };
        let now = Instant::now();
        let details = unit.details.get_or_insert_default();
        details.waiter = None;
        details.queued = now.saturating_duration_since(unit.started);
        unit.started = now;
        self.entry = Some(self.meter.insert(unit));
    }

    /// Records the end of the hold, if the lock was granted. `is_held` is false if its lease has
    /// expired before the release.
    pub(crate) fn finish(mut self, is_held: bool) {
        let Some(unit) = self.take().filter(|unit| unit.waiter().is_none()) else { return };
        if is_held {
            self.meter.finish(unit, WorkOutcome::Succeeded, &"");
        } else {
            self.meter.finish(unit, WorkOutcome::Error, &"the lease expired before the release");
        }
    }

    fn take(&mut self) -> Option<Unit> {
        self.meter.remove(self.entry.take()?)
    }
}

impl Drop for LockUnit {
    fn drop(&mut self) {
        self.take();
    }
}

/// Replaces each word that has a digit with `*`, so that `order-7` and `order-8` share a meter.
fn without_ids(lock: &str) -> String {
    let is_separator = |character: char| !character.is_alphanumeric();
    let mut name = String::new();
    for part in lock.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        name += if word.contains(char::is_numeric) { "*" } else { word };
        name += &part[word.len()..];
    }
    name
}
