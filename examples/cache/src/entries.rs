//! A read-through cache that is safe from the fill race.
//!
//! A read loads the old value, the invalidation arrives, and then the read stores what it has loaded:
//! a plain map would keep that value forever. So a read first inserts an empty cell, and then fills
//! that cell. If an invalidation has removed the cell meanwhile, no later read finds it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

const MAX_ENTRIES: usize = 100_000;
/// Bounds how stale a partitioned server can get, which no invalidation reaches.
const MAX_AGE: Duration = Duration::from_secs(300);

/// `None` for a key that the database lacks, so that such reads are cached too.
pub type Value = Option<String>;

#[derive(Default)]
pub struct Entries(Mutex<HashMap<String, Arc<Entry>>>);

struct Entry {
    created: Instant,
    value: OnceCell<Value>,
}

impl Entries {
    /// Concurrent reads of a key share one `load`. Its error is not cached.
    pub async fn get_or_load<E>(
        &self,
        key: &str,
        load: impl Future<Output = Result<Value, E>>,
    ) -> Result<Value, E> {
        self.entry(key).value.get_or_try_init(|| load).await.cloned()
    }

    pub fn remove(&self, key: &str) {
        self.0.lock().unwrap().remove(key);
    }

    pub fn clear(&self) {
        self.0.lock().unwrap().clear();
    }

    fn entry(&self, key: &str) -> Arc<Entry> {
        let mut entries = self.0.lock().unwrap();
        if let Some(entry) = entries.get(key).filter(|entry| entry.created.elapsed() < MAX_AGE) {
            return Arc::clone(entry);
        }

        // A larger program would evict only the least recently used entry.
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        let entry = Arc::new(Entry { created: Instant::now(), value: OnceCell::new() });
        entries.insert(key.to_owned(), Arc::clone(&entry));
        entry
    }
}
