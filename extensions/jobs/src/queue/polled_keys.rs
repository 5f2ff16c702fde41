//! Single flight for locked unique keys: one request polls the database for each key.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem::DropGuard;

use nebula::extend::util::Mutex;
use tokio_util::sync::CancellationToken;

use crate::store::types::NewJob;

/// A method and a unique key.
type Key = (String, String);

#[derive(Default)]
pub(super) struct PolledKeys(Mutex<BTreeMap<Key, CancellationToken>>);

/// A request with several jobs does not know which key is locked, so it polls only for itself.
fn only_key(jobs: &[NewJob]) -> Option<Key> {
    let [NewJob { method, unique_key: Some(key), .. }] = jobs else { return None };
    Some((method.clone(), key.clone()))
}

impl PolledKeys {
    /// If a request polls for the same key, returns a token that is cancelled when it stops.
    pub(super) fn poller_done_token(&self, jobs: &[NewJob]) -> Option<CancellationToken> {
        let key = only_key(jobs)?;
        self.0.lock().get(&key).cloned()
    }

    /// Returns a guard that wakes the other requests with the key on drop, or `None` if another
    /// request polls for the same key.
    pub(super) fn try_start_polling(&self, jobs: &[NewJob]) -> Option<impl Drop + Send> {
        let key = only_key(jobs);
        if let Some(key) = &key {
            let mut keys = self.0.lock();
            let Entry::Vacant(entry) = keys.entry(key.clone()) else { return None };
            entry.insert(CancellationToken::new());
        }

        Some(DropGuard::new(key, |key| {
            if let Some(done) = key.and_then(|key| self.0.lock().remove(&key)) {
                done.cancel();
            }
        }))
    }
}
