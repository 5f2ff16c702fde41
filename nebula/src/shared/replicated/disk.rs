//! Keeps a copy of counters, registers, sets and maps on disk.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nebula_codec::Format;
use redb::{Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::logic::exchange::ReplicatedState;
use super::logic::merge::MergeError;
use super::logic::versions::{Delta, DeltaBuilder, ObjectId, Removed, Seen, ValuePlace, Version};
use super::service::{ReplicatedHub, SERVICE, finish};
use super::steps::{STEP, repeat};
use crate::builtin::{StopHook, run_in_task, spawn};
use crate::codec;
use crate::node::Node;
use crate::shared::SharedError;
use crate::shared::encoded::Encoded;
use crate::shared::protocol::ExchangeProtocol as _;

/// The time from the beginning of one transaction to that of the next. If all nodes crash, what was written since
/// the last one began is lost. It is short, because a transaction may take long on a slow disk.
const SAVE_EVERY: Duration = Duration::from_millis(250);
/// The longest pause after a failure.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// How often the log says that it still fails.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Loads what was stored in a directory, and stores there what changes from now on.
pub(in super::super) async fn persist(node: &Node, dir: PathBuf) -> Result<(), SharedError> {
    run_in_task(node, begin(node.clone(), dir)).await
}

async fn begin(node: Node, dir: PathBuf) -> Result<(), SharedError> {
    let hub = ReplicatedHub::of(&node);
    // Locked until it has begun, so that a node never keeps two copies.
    let mut is_persisted = hub.is_persisted.lock().await;
    if *is_persisted {
        return Err(storage_error(&dir, "this node has a copy already"));
    }
    let path = dir.clone();
    let opened = spawn_blocking(move || {
        let file = StoredFile::open(&path)?;
        let stored = file.read()?;
        Ok::<_, SharedError>((file, stored))
    });
    // The database may panic when it reads a damaged file.
    let (file, stored) = opened.await.map_err(|_| StoredFile::damaged(&dir))??;
    hub.merge(stored, true).await.map_err(|error: MergeError| {
        file.error(format_args!("its content was not loaded: {error:?}"))
    })?;
    // The service is started together with the hub.
    hub.wait_until(|| node.service(SERVICE).is_some()).await?;
    let copy = Arc::new(DiskCopy {
        hub: Arc::clone(&hub),
        dir,
        saved: Mutex::new(Some(SavedFile { file: Some(file), ..SavedFile::default() })),
    });
    copy.save().await?;
    if let Some(service) = node.service(SERVICE) {
        service.add_plugin(StopHook::new("SaveOnStop", &copy, save_rest)).await?;
    }
    spawn(&node, copy.keep_saving());
    *is_persisted = true;
    Ok(())
}

/// The copy of a node.
struct DiskCopy {
    hub: Arc<ReplicatedHub>,
    dir: PathBuf,
    /// `None` after the node has stopped, so that the next node can open the file.
    saved: Mutex<Option<SavedFile>>,
}

#[derive(Default)]
struct SavedFile {
    /// `None` after it could not be written. The database refuses everything then until it is opened again.
    file: Option<StoredFile>,
    /// What the file has seen; `None` if it is not known.
    seen: Option<Seen>,
}

impl DiskCopy {
    /// Writes what has changed since the last time, or everything if that failed.
    async fn save(&self) -> Result<(), SharedError> {
        match &mut *self.saved.lock().await {
            Some(saved) => self.save_to(saved).await,
            None => Ok(()),
        }
    }

    /// Writes the rest, and closes the file.
    async fn finish(&self) -> Result<(), SharedError> {
        let mut saved = self.saved.lock().await;
        let Some(mut last) = saved.take() else { return Ok(()) };
        match self.save_to(&mut last).await {
            Err(_) => self.save_to(&mut last).await,
            saved => saved,
        }
    }

    async fn save_to(&self, saved: &mut SavedFile) -> Result<(), SharedError> {
        // Everything is written the next time if this does not come to its end.
        let before = saved.seen.take();
        let (values, seen) = self.take_unsaved(before.is_none()).await?;
        let last = |writer| before.as_ref().map_or(0, |seen| seen.last(writer));
        let new = seen.iter().filter(|(writer, number)| last(*writer) < *number);
        let changes = UnsavedChanges { values, seen: new.collect() };
        if changes.is_empty() && before.is_some() {
            saved.seen = before;
            return Ok(());
        }
        let (file, dir) = (saved.file.take(), self.dir.clone());
        let written = spawn_blocking(move || {
            let file = file.map_or_else(|| StoredFile::open(&dir), Ok)?;
            file.write(&changes)?;
            Ok(file)
        });
        let panicked = || storage_error(&self.dir, "the database has failed");
        let written = written.await.unwrap_or_else(|_| Err(panicked()));
        let error = written.as_ref().err().map(ToString::to_string);
        self.hub.with(|state| {
            // Everything is written the next time, so what changes until then need not be remembered.
            if error.is_some() {
                state.replica.store.end_saving();
            }
            state.storage_error = error;
        });
        *saved = SavedFile { file: Some(written?), seen: Some(seen) };
        Ok(())
    }

    /// The keys that have changed, or `all` keys, with their versions, and what the node has seen with them.
    async fn take_unsaved(&self, all: bool) -> Result<(KeyVersions, Seen), SharedError> {
        let merging = Arc::clone(&self.hub.merging).lock_owned().await;
        let mut left = self.hub.with(|state| {
            state.write_gathered();
            if all {
                state.replica.store.begin_saving();
            }
            state.replica.store.count_unsaved()
        });
        let (hub, is_short) = (Arc::clone(&self.hub.hub), left <= STEP);
        let take = move || {
            let (mut values, mut seen) = (Vec::new(), Seen::default());
            // A key that changes again is taken again, so the last step leaves the state of one moment.
            let mut step = |state: &mut ReplicatedState| {
                left = left.saturating_sub(STEP);
                values.extend(state.replica.store.take_unsaved(left));
                if left == 0 {
                    seen = state.replica.seen().clone();
                }
                left == 0
            };
            if !hub.with(&mut step) {
                repeat(&hub, step);
            }
            drop(merging);
            let mut latest = KeyVersions::new();
            latest.extend(values);
            (latest, seen)
        };
        match is_short {
            true => Ok(take()),
            false => spawn_blocking(take).await.map_err(|_| SharedError::NodeStopped),
        }
    }

    async fn keep_saving(self: Arc<Self>) {
        let (mut pause, mut logged) = (SAVE_EVERY, None::<Instant>);
        loop {
            let began = Instant::now();
            match self.save().await {
                Ok(()) => {
                    pause = SAVE_EVERY;
                    if logged.take().is_some() {
                        tracing::info!(
                            target: "nebula::shared::replicated::disk",
                            "shared state is stored again"
                        );
                    }
                }
                Err(_) if cfg!(mutant = "full_disk_ends_the_copy") => return,
                Err(error) => {
                    pause = (2 * pause).min(MAX_PAUSE);
                    if logged.is_none_or(|logged| logged.elapsed() >= LOG_EVERY) {
                        logged = Some(began);
                        tracing::error!(
                            target: "nebula::shared::replicated::disk",
                            %error,
                            "shared state is not stored; it is tried again"
                        );
                    }
                }
            }
            tokio::select! {
                () = sleep_until(began + pause) => {}
                () = self.hub.closed() => break,
            }
        }
        if let Err(error) = self.finish().await {
            tracing::error!(
                target: "nebula::shared::replicated::disk",
                %error,
                "the last changes of shared state are not stored"
            );
        }
    }
}

/// Writes the rest before the node stops.
async fn save_rest(copy: Arc<DiskCopy>, node: Option<Node>) -> crate::error::Result<()> {
    // Afterwards, nothing is written to the objects any more, so nothing is missing on disk.
    finish(Arc::clone(&copy.hub), node).await?;
    Ok(copy.finish().await?)
}

// The file with the copy, a database of the crate `redb`.
//
// Format 1 has three tables: `format` with the number of the format, `seen` with the number of the last change of
// each writer, and `values` with the versions of each key of each object, both encoded with names. Each
// transaction takes the file from one state of the node to a later one, so a crash leaves one of them.

const NAME: &str = "shared.redb";
const VERSION: u64 = 1;

const FORMAT: TableDefinition<'_, (), u64> = TableDefinition::new("format");
const SEEN: TableDefinition<'_, u64, u64> = TableDefinition::new("seen");
const VALUES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("values");

/// The file of a node.
struct StoredFile {
    path: PathBuf,
    database: Database,
    /// Whether it has what this run of the node has loaded and merged.
    is_current: AtomicBool,
}

type KeyVersions = BTreeMap<ValuePlace, Vec<Version>>;

/// What has changed in a node.
#[derive(Clone, Default)]
struct UnsavedChanges {
    /// The versions of the keys that have changed; none if the key is gone.
    values: KeyVersions,
    /// The writers with new changes, and the numbers of their last ones.
    seen: BTreeMap<u64, u64>,
}

impl UnsavedChanges {
    fn is_empty(&self) -> bool {
        self.values.is_empty() && self.seen.is_empty()
    }
}

/// The content cannot be read.
fn damaged(reason: impl Display) -> DatabaseFailure {
    format!("{reason}. If it is damaged, delete it: the node gets everything from the others")
        .into()
}

/// An error of the database, or text that says what is wrong.
type DatabaseFailure = Box<dyn std::error::Error + Send + Sync>;

fn storage_error(path: &Path, reason: impl Display) -> SharedError {
    SharedError::Storage { path: path.into(), reason: reason.to_string().into() }
}

impl StoredFile {
    /// Opens the file in a directory, or creates both.
    fn open(dir: &Path) -> Result<Self, SharedError> {
        let path = dir.join(NAME);
        let database = open_database(dir, &path).map_err(|reason| storage_error(&path, reason))?;
        Ok(Self { path, database, is_current: AtomicBool::new(false) })
    }

    /// What it has.
    fn read(&self) -> Result<Delta, SharedError> {
        read(&self.database).map_err(|reason| self.error(damaged(reason)))
    }

    /// The error for a file that nobody can read.
    fn damaged(dir: &Path) -> SharedError {
        storage_error(&dir.join(NAME), damaged("its content makes no sense"))
    }

    fn error(&self, reason: impl Display) -> SharedError {
        storage_error(&self.path, reason)
    }

    /// Writes changes in one transaction. The first one must have all values, and replaces the whole content.
    fn write(&self, changes: &UnsavedChanges) -> Result<(), SharedError> {
        self.try_write(changes).map_err(|reason| self.error(reason))
    }

    fn try_write(&self, changes: &UnsavedChanges) -> Result<(), DatabaseFailure> {
        let transaction = self.database.begin_write()?;
        if !self.is_current.load(Ordering::Relaxed) {
            transaction.delete_table(VALUES)?;
            transaction.delete_table(SEEN)?;
        }
        transaction.open_table(FORMAT)?.insert((), VERSION)?;
        let mut seen = transaction.open_table(SEEN)?;
        for (writer, last) in &changes.seen {
            seen.insert(writer, last)?;
        }
        drop(seen);
        let mut values = transaction.open_table(VALUES)?;
        for (place, versions) in &changes.values {
            let key =
                codec::encode(&(ObjectId::clone(&place.object), place.key.clone()), Format::Cbor)?;
            if versions.is_empty() {
                values.remove(&*key)?;
            } else {
                let mut bytes = Vec::new();
                codec::encode_into(versions, Format::Cbor, &mut bytes)?;
                values.insert(&*key, &*bytes)?;
            }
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
    // Otherwise the database trusts a file that was closed in good order.
    let checks = !cfg!(mutant = "damaged_copy_is_loaded");
    Database::builder().set_check_integrity_on_open(checks).create(path).map_err(
        |error| match error {
            DatabaseError::DatabaseAlreadyOpen => {
                "another node uses it: give each node a directory of its own".into()
            }
            error => damaged(error),
        },
    )
}

/// Reads the content, as what a node that has seen nothing lacks.
fn read(database: &Database) -> Result<Delta, DatabaseFailure> {
    let transaction = database.begin_read()?;
    let (mut seen, mut values) = (Seen::default(), DeltaBuilder::default());
    // A new file has no tables.
    if transaction.list_tables()?.next().is_none() {
        return Ok(values.into_delta(Seen::default(), seen, Removed::AllBut(Vec::new())));
    }
    let format = transaction.open_table(FORMAT)?.get(())?.map(|format| format.value());
    if format != Some(VERSION) {
        let format = format.unwrap_or_default();
        return Err(format!("it has format {format}, and this program knows {VERSION}").into());
    }
    for entry in transaction.open_table(SEEN)?.iter()? {
        let (writer, last) = entry?;
        seen.add(writer.value(), last.value());
    }
    let mut versions = Vec::new();
    for entry in transaction.open_table(VALUES)?.iter()? {
        let (key, value) = entry?;
        let (object, key): (ObjectId, Encoded) = codec::decode(key.value(), Format::Cbor)?;
        let place = ValuePlace { object: Arc::new(object), key };
        let all: Vec<Version> = codec::decode(value.value(), Format::Cbor)?;
        versions.extend(all.into_iter().map(|version| (place.clone(), version)));
    }
    versions.iter().for_each(|(place, version)| values.add(place, version));
    Ok(values.into_delta(Seen::default(), seen, Removed::AllBut(Vec::new())))
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::super::logic::versions::{ChangeId, Kind};
    use super::*;

    fn changes(first: u64) -> UnsavedChanges {
        let place = |number: u64| ValuePlace {
            object: Arc::new(ObjectId { kind: Kind::SET, name: format!("object {}", number % 3) }),
            key: format!("user {number}").as_bytes().into(),
        };
        let version = |number| Version {
            change: ChangeId { writer: 7, number },
            time: 1,
            value: [number as u8; 20][..].into(),
        };
        let values = (first..first + 100).map(|number| (place(number), vec![version(number)]));
        UnsavedChanges { values: values.collect(), seen: [(7, first + 99)].into() }
    }

    #[test]
    fn damaged_file_is_refused_or_has_everything() {
        let dir = std::env::temp_dir().join(format!("nebula-damaged-{}", std::process::id()));
        let file = StoredFile::open(&dir).unwrap();
        file.write(&changes(1)).unwrap();
        file.write(&changes(101)).unwrap();
        let whole = file.read().unwrap();
        assert_eq!(whole.values.len(), 200);
        drop(file);
        let path = dir.join(NAME);
        let bytes = std::fs::read(&path).unwrap();
        let used: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let mut refused = 0;
        for (bit, at) in used.iter().step_by(used.len() / 300).enumerate() {
            let mut damaged = bytes.clone();
            damaged[*at] ^= 1 << (bit % 8);
            std::fs::write(&path, damaged).unwrap();
            let open = || StoredFile::open(&dir).and_then(|file| file.read());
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
        assert_eq!(StoredFile::open(&dir).unwrap().read().unwrap(), whole);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
