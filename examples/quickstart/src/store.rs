//! Implements the contract with an in-memory table.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::contract::{TimeZones, ZoneError};
use crate::zones::{LoadError, Table, Zone};

/// A table of time zones, and the file from which it was loaded.
#[derive(Debug)]
pub struct Store {
    data: PathBuf,
    state: RwLock<State>,
}

#[derive(Debug)]
struct State {
    table: Arc<Table>,
    /// Incremented by each change, by correction or by reload. Starts at 1.
    revision: u64,
}

impl Store {
    /// Loads the table in the file `data`. Blocks on disk I/O.
    ///
    /// # Errors
    /// See [`Table::load`].
    pub fn open(data: impl Into<PathBuf>) -> Result<Self, LoadError> {
        let data = data.into();
        let table = Arc::new(Table::load(&data)?);
        Ok(Self { data, state: RwLock::new(State { table, revision: 1 }) })
    }

    /// A snapshot of the table, unaffected by later changes.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.read().table)
    }

    // A panic under the lock cannot leave an invalid state, since each change is one assignment.
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TimeZones for Store {
    async fn zones_of(&self, country: String) -> Vec<Zone> {
        self.table().zones_of(&country)
    }

    async fn nearest(&self, lat: f64, lon: f64) -> Result<Zone, ZoneError> {
        self.table().nearest(lat, lon).ok_or(ZoneError::NoPlace { lat, lon })
    }

    async fn reload(&self) -> Result<u64, ZoneError> {
        let data = self.data.clone();
        let table = tokio::task::spawn_blocking(move || Table::load(data))
            .await
            .map_err(|error| ZoneError::Data(error.to_string()))?
            .map_err(|error| ZoneError::Data(error.to_string()))?;
        let zones = table.len() as u64;
        let mut state = self.write();
        state.table = Arc::new(table);
        state.revision += 1;
        Ok(zones)
    }

    async fn correct(&self, zone: String, comment: String) -> Result<u64, ZoneError> {
        let mut state = self.write();
        let mut table = Table::clone(&state.table);
        if table.correct(&zone, &comment)? {
            state.table = Arc::new(table);
            state.revision += 1;
        }
        Ok(state.revision)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const TWO: &str = "DE\t+5230+01322\tEurope/Berlin\nFR\t+4852+00220\tEurope/Paris\n";

    fn store() -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data.tab");
        std::fs::write(&data, TWO).unwrap();
        (dir, Store::open(data).unwrap())
    }

    #[tokio::test]
    async fn queries_read_the_table() {
        let (_dir, store) = store();
        assert_eq!(store.zones_of("fr".into()).await, store.table().zones_of("FR"));
        assert_eq!(store.nearest(52.0, 13.0).await.unwrap().name, "Europe/Berlin");
        let nowhere = ZoneError::NoPlace { lat: 91.0, lon: 0.0 };
        assert_eq!(store.nearest(91.0, 0.0).await, Err(nowhere));
    }

    #[tokio::test]
    async fn correction_is_idempotent() {
        let (_dir, store) = store();
        let before = store.table();
        assert_eq!(store.correct("Europe/Berlin".into(), "here".into()).await, Ok(2));
        assert_eq!(store.correct("Europe/Berlin".into(), "here".into()).await, Ok(2));
        assert_eq!(store.zones_of("DE".into()).await[0].comment.as_deref(), Some("here"));
        assert_eq!(before.zone("Europe/Berlin").unwrap().comment, None);
        let refused = store.correct("Europe/Bonn".into(), "here".into()).await;
        assert_matches!(refused, Err(ZoneError::Correction(_)));
        assert_eq!(store.read().revision, 2);
    }

    #[tokio::test]
    async fn reload_is_atomic() {
        let (dir, store) = store();
        let data = dir.path().join("data.tab");
        std::fs::write(&data, &TWO[..TWO.find('F').unwrap()]).unwrap();
        assert_eq!(store.reload().await, Ok(1));
        assert_eq!(store.read().revision, 2);
        std::fs::write(&data, "DE\tnowhere\tEurope/Berlin\n").unwrap();
        let Err(ZoneError::Data(message)) = store.reload().await else {
            panic!("reload must fail")
        };
        assert!(message.contains("data.tab line 1"), "{message}");
        assert_eq!((store.table().len(), store.read().revision), (1, 2));
    }
}
