//! The durable state of a replica, in SQLite. The phase is in the same file as the entries, so that
//! neither can be lost without the other.

use std::path::Path;
use std::sync::{Arc, Mutex};

use rusqlite::{Connection, OptionalExtension, Row};

use super::{Entries, Phase, StoreError, StoreReads, StoreWrites, Versioned};

// With `FULL`, a commit returns only after the write-ahead log is synced.
const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS entries (key TEXT PRIMARY KEY, version INTEGER, value TEXT);";
const MERGE: &str = "
    INSERT INTO entries VALUES (?1, ?2, ?3)
    ON CONFLICT (key) DO UPDATE SET version = ?2, value = ?3 WHERE (?2, ?3) > (version, value)";

#[derive(Clone)]
pub struct Volume(Arc<Mutex<Connection>>);

impl Volume {
    /// Opens or creates the database in an existing directory.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        Self::new(Connection::open(directory.join("store.db"))?)
    }

    /// A volume that lasts as long as a clone of it, for tests and demos.
    pub fn in_memory() -> Result<Self, StoreError> {
        Self::new(Connection::open_in_memory()?)
    }

    fn new(db: Connection) -> Result<Self, StoreError> {
        db.execute_batch(SCHEMA)?;
        Ok(Self(Arc::new(Mutex::new(db))))
    }

    pub async fn phase(&self) -> Result<Phase, StoreError> {
        match self.run(|db| db.pragma_query_value(None, "user_version", |row| row.get(0))).await? {
            0_u8 => Ok(Phase::New),
            1 => Ok(Phase::Founding),
            2 => Ok(Phase::CaughtUp),
            other => Err(StoreError::Volume(format!("unknown phase {other}"))),
        }
    }

    pub async fn set_phase(&self, phase: Phase) -> Result<(), StoreError> {
        self.run(move |db| db.pragma_update(None, "user_version", phase as u8)).await
    }

    /// SQLite blocks while it syncs, so it must not run on a thread of the runtime.
    async fn run<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let db = Arc::clone(&self.0);
        let task = tokio::task::spawn_blocking(move || query(&mut db.lock().unwrap()));
        Ok(task.await.map_err(|error| StoreError::Volume(error.to_string()))??)
    }
}

impl StoreWrites for Volume {
    async fn merge(&self, entries: Entries) -> Result<(), StoreError> {
        self.run(move |db| {
            let transaction = db.transaction()?;
            let mut merge = transaction.prepare(MERGE)?;
            for (key, Versioned { version, value }) in entries {
                merge.execute((key, version, value))?;
            }
            drop(merge);
            transaction.commit()
        })
        .await
    }
}

impl StoreReads for Volume {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        let key = key.to_owned();
        let select = "SELECT * FROM entries WHERE key = ?1";
        self.run(move |db| db.query_row(select, [key], versioned).optional()).await
    }

    async fn entries(&self) -> Result<Entries, StoreError> {
        self.run(|db| {
            let mut select = db.prepare("SELECT * FROM entries")?;
            select.query_map([], |row| Ok((row.get(0)?, versioned(row)?)))?.collect()
        })
        .await
    }
}

fn versioned(row: &Row<'_>) -> rusqlite::Result<Versioned> {
    Ok(Versioned { version: row.get(1)?, value: row.get(2)? })
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Volume(error.to_string())
    }
}
