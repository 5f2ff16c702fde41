//! The on-disk copy of the replica: a `redb` database file.
//!
//! Format 1 has three tables: `format` holds the format number, `seen` holds the number of each
//! writer's last change, and `values` maps each object and key to its versions. Keys and versions
//! in `values` are encoded with field names. Each transaction moves the file from one state of the
//! node to a later one, so a crash leaves one of those states.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nebula_codec::Format;
use redb::{Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition};

use crate::contract::codec;
use crate::state::SharedError;
use crate::state::encoded::Encoded;
use crate::state::replicated::logic::versions::{
    Delta, DeltaBuilder, ObjectId, Removed, Seen, ValueLocation, Version,
};

const FILE_NAME: &str = "shared.redb";
const FORMAT_VERSION: u64 = 1;

const FORMAT: TableDefinition<'_, (), u64> = TableDefinition::new("format");
const VERSION_VECTOR: TableDefinition<'_, u64, u64> = TableDefinition::new("seen");
const VALUES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("values");

/// A node's database file.
pub(crate) struct DatabaseFile {
    path: PathBuf,
    database: Database,
    /// Whether the file holds the state that the node has loaded and merged since its last start.
    pub(crate) is_current: AtomicBool,
}

pub(crate) type KeyVersions = BTreeMap<ValueLocation, Vec<Version>>;

/// A node's changes since the last save.
#[derive(Clone, Default)]
pub(crate) struct UnsavedChanges {
    /// The versions of each changed key; empty if the key was removed.
    pub(crate) values: KeyVersions,
    /// The writers with new changes, each with its latest change number.
    pub(crate) seen: BTreeMap<u64, u64>,
}

impl UnsavedChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.seen.is_empty()
    }
}

/// The error for corrupt content.
fn corruption_error(reason: impl Display) -> DatabaseFailure {
    let advice = "if the file is corrupt, keep a copy and delete it; the node then resyncs from its \
                  peers, or starts empty if none has the state";
    format!("{reason}; {advice}").into()
}

/// A database error or a plain error message.
type DatabaseFailure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) fn storage_error(path: &Path, reason: impl Display) -> SharedError {
    SharedError::Storage { path: path.into(), reason: reason.to_string().into() }
}

impl DatabaseFile {
    /// Opens the database file in `dir`, creating the directory and the file if necessary.
    pub(crate) fn open(dir: &Path) -> Result<Self, SharedError> {
        let path = dir.join(FILE_NAME);
        let database = open_database(dir, &path).map_err(|reason| storage_error(&path, reason))?;
        Ok(Self { path, database, is_current: AtomicBool::new(false) })
    }

    /// Whether `dir` is known to have no database file.
    pub(crate) fn is_missing(dir: &Path) -> bool {
        matches!(dir.join(FILE_NAME).try_exists(), Ok(false))
    }

    /// Whether `dir` is known to have a database file.
    pub(crate) fn exists(dir: &Path) -> bool {
        dir.join(FILE_NAME).exists()
    }

    /// Reads the stored state.
    pub(crate) fn read(&self) -> Result<Delta, SharedError> {
        read(&self.database).map_err(|reason| self.error(corruption_error(reason)))
    }

    /// The error for a corrupt file.
    pub(crate) fn corruption_error(dir: &Path) -> SharedError {
        storage_error(&dir.join(FILE_NAME), corruption_error("invalid file content"))
    }

    pub(crate) fn error(&self, reason: impl Display) -> SharedError {
        storage_error(&self.path, reason)
    }

    /// Writes changes in one transaction. The first write must include all values, and replaces the
    /// whole content. It skips equal values, so that it needs no space for a second copy.
    pub(crate) fn write(&self, changes: &UnsavedChanges) -> Result<(), SharedError> {
        self.try_write(changes).map_err(|reason| self.error(reason))
    }

    fn try_write(&self, changes: &UnsavedChanges) -> Result<(), DatabaseFailure> {
        let transaction = self.database.begin_write()?;
        let is_first = !self.is_current.load(Ordering::Relaxed);
        if is_first {
            transaction.delete_table(VERSION_VECTOR)?;
        }
        transaction.open_table(FORMAT)?.insert((), FORMAT_VERSION)?;
        let mut seen = transaction.open_table(VERSION_VECTOR)?;
        for (writer, last) in &changes.seen {
            seen.insert(writer, last)?;
        }
        drop(seen);
        let mut values = transaction.open_table(VALUES)?;
        let mut stale = BTreeSet::new();
        if is_first {
            for entry in values.iter()? {
                stale.insert(entry?.0.value().to_vec());
            }
        }
        for (location, versions) in &changes.values {
            let key = codec::encode(
                &(ObjectId::clone(&location.object), location.key.clone()),
                Format::Cbor,
            )?;
            let was_stored = stale.remove(&*key);
            if versions.is_empty() {
                values.remove(&*key)?;
                continue;
            }
            let mut bytes = Vec::new();
            codec::encode_into(versions, Format::Cbor, &mut bytes)?;
            if !was_stored || values.get(&*key)?.is_none_or(|stored| stored.value() != bytes) {
                values.insert(&*key, &*bytes)?;
            }
        }
        for key in stale {
            values.remove(&*key)?;
        }
        drop(values);
        transaction.commit()?;
        self.is_current.store(true, Ordering::Relaxed);
        Ok(())
    }
}

fn open_database(dir: &Path, path: &Path) -> Result<Database, DatabaseFailure> {
    fs::create_dir_all(dir)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    drop(options.open(path)?);
    macula::disk::sync_directory(&dir.join("."))?;
    // Check explicitly, because the database does not verify a file that was closed cleanly.
    Database::builder().set_check_integrity_on_open(true).create(path).map_err(
        |error| match error {
            DatabaseError::DatabaseAlreadyOpen => {
                "in use by another node; give each node its own directory".into()
            }
            error => corruption_error(error),
        },
    )
}

/// Reads the content as a delta from the empty state.
fn read(database: &Database) -> Result<Delta, DatabaseFailure> {
    let transaction = database.begin_read()?;
    let mut seen = Seen::default();
    let mut values = DeltaBuilder::default();
    // A new file has no tables.
    if transaction.list_tables()?.next().is_none() {
        return Ok(values.into_delta(Seen::default(), seen, Removed::AllBut(Vec::new())));
    }
    let format = transaction.open_table(FORMAT)?.get(())?.map(|format| format.value());
    if format != Some(FORMAT_VERSION) {
        let format = format.unwrap_or_default();
        return Err(
            format!("unsupported format {format}: this program supports {FORMAT_VERSION}").into()
        );
    }
    for entry in transaction.open_table(VERSION_VECTOR)?.iter()? {
        let (writer, last) = entry?;
        seen.add(writer.value(), last.value());
    }
    let mut versions = Vec::new();
    for entry in transaction.open_table(VALUES)?.iter()? {
        let (key, value) = entry?;
        let (object, key): (ObjectId, Encoded) = codec::decode(key.value(), Format::Cbor)?;
        let location = ValueLocation { object: Arc::new(object), key };
        let all: Vec<Version> = codec::decode(value.value(), Format::Cbor)?;
        versions.extend(all.into_iter().map(|version| (location.clone(), version)));
    }
    versions.iter().for_each(|(location, version)| values.add(location, version));
    Ok(values.into_delta(Seen::default(), seen, Removed::AllBut(Vec::new())))
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::state::replicated::logic::versions::{ChangeId, Kind};

    fn changes(first: u64) -> UnsavedChanges {
        let location = |number: u64| ValueLocation {
            object: Arc::new(ObjectId { kind: Kind::SET, name: format!("object {}", number % 3) }),
            key: format!("user {number}").as_bytes().into(),
        };
        let version = |number| Version {
            change: ChangeId { writer: 7, number },
            time: 1,
            value: [number as u8; 20][..].into(),
        };
        let values = (first..first + 100).map(|number| (location(number), vec![version(number)]));
        UnsavedChanges { values: values.collect(), seen: [(7, first + 99)].into() }
    }

    #[test]
    fn corrupt_file_is_rejected_or_loads_completely() {
        let dir = std::env::temp_dir().join(format!("nebula-damaged-{}", std::process::id()));
        let file = DatabaseFile::open(&dir).unwrap();
        file.write(&changes(1)).unwrap();
        file.write(&changes(101)).unwrap();
        let whole = file.read().unwrap();
        assert_eq!(whole.values.len(), 200);
        drop(file);
        let path = dir.join(FILE_NAME);
        let bytes = std::fs::read(&path).unwrap();
        let used: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let mut refused = 0;
        for (bit, at) in used.iter().step_by(used.len() / 300).enumerate() {
            let mut damaged = bytes.clone();
            damaged[*at] ^= 1 << (bit % 8);
            std::fs::write(&path, damaged).unwrap();
            let open = || DatabaseFile::open(&dir).and_then(|file| file.read());
            // The database may panic, which the caller handles.
            match catch_unwind(AssertUnwindSafe(open)) {
                Ok(Ok(content)) => assert_eq!(content, whole, "bit {} of byte {at}", bit % 8),
                Ok(Err(error)) => {
                    assert!(error.to_string().contains("delete it"), "{error}");
                    refused += 1;
                }
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 50, "{refused}");
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(DatabaseFile::open(&dir).unwrap().read().unwrap(), whole);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
