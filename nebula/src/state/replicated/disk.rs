//! Persistence of counters, registers, sets and maps.
//!
//! `persist` merges a database file into the node's replica. From then on, a task saves the changed
//! keys periodically, and once more when the replica closes. Each save is one transaction, which
//! also updates the stored version vector (`Seen`: the last change seen from each writer). The
//! first save, and any save after a failure, writes all keys.

mod database;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use nebula_util::log_throttle::LogThrottle;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

use self::database::{DatabaseFile, KeyVersions, UnsavedChanges, storage_error};
use super::initial_sync::DiskSource;
use super::logic::exchange::ReplicatedState;
use super::logic::merge::MergeError;
use super::logic::versions::Seen;
use super::service::ReplicatedHub;
use super::steps::{VALUES_PER_STEP, run_steps};
use crate::contract::error::Error;
use crate::node::Node;
use crate::node::support::{run_in_task, spawn};
use crate::state::SharedError;
use crate::state::protocol::ExchangeProtocol as _;

/// The interval between the starts of two transactions. If all nodes crash, writes since the start
/// of the last transaction are lost. The interval is short because a transaction may take long on a
/// slow disk.
const SAVE_INTERVAL: Duration = Duration::from_millis(250);
/// How long the first changes may stay unsaved. A starting node buffers its changes while it tries
/// to inherit a writer id (see `logic/writer_ids.rs`), and saving a change ends that buffering.
const BUFFERING_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum backoff after a failure.
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Loads the state stored in a directory, and saves all further changes there.
pub(crate) async fn persist(node: &Node, dir: PathBuf) -> Result<(), SharedError> {
    run_in_task(node, start_persistence(node.clone(), dir)).await
}

async fn start_persistence(node: Node, dir: PathBuf) -> Result<(), SharedError> {
    // The disk is marked as loading before replication starts. Otherwise a peer could fetch the
    // still empty replica, and take it for this node's complete state.
    let hub = ReplicatedHub::prepare(&node, |state| state.initial_sync.disk = DiskSource::Loading);

    // Locked until persistence has started, so that a node never keeps two copies.
    let mut is_persisted = hub.is_persisted.lock().await;
    let loaded = if *is_persisted {
        Err(storage_error(&dir, "this node already has an on-disk copy"))
    } else {
        hub.with(|state| state.initial_sync.disk = DiskSource::Loading);
        load(&hub, dir.clone()).await
    };

    // A file that exists but has failed to load may hold state that the replica lacks.
    let is_unreadable = loaded.is_err() && !*is_persisted && DatabaseFile::exists(&dir);
    let disk = if is_unreadable { DiskSource::Unreadable } else { DiskSource::Merged };
    hub.with(|state| state.initial_sync.disk = disk);
    hub.notify_progress();

    let file = loaded?;
    hub.check_open()?;

    let copy = node.extensions().get_or_insert_with(|| DiskCopy {
        hub: Arc::clone(&hub),
        dir,
        saved: Mutex::new(Some(SavedFile { file: Some(file), ..SavedFile::default() })),
    });
    copy.save().await.discard("the periodic save retries, and reports the error");
    spawn(&node, copy.save_periodically());
    *is_persisted = true;
    Ok(())
}

/// Opens the database in `dir`, and merges its content into the replica.
async fn load(hub: &ReplicatedHub, dir: PathBuf) -> Result<DatabaseFile, SharedError> {
    // The database may panic when it reads a damaged file.
    let panicked = DatabaseFile::corruption_error(&dir);
    let opened = spawn_blocking(move || {
        let file = DatabaseFile::open(&dir)?;
        let stored = file.read()?;
        Ok::<_, SharedError>((file, stored))
    });

    let (file, stored) = opened.await.map_err(|_| panicked)??;
    let is_incremental = true;
    hub.merge(stored, is_incremental).await.map_err(|error: MergeError| {
        file.error(format_args!("cannot load the file's content: {error:?}"))
    })?;
    Ok(file)
}

/// A node's on-disk copy.
struct DiskCopy {
    hub: Arc<ReplicatedHub>,
    dir: PathBuf,
    /// `None` after the node has stopped, so that the next node can open the file.
    saved: Mutex<Option<SavedFile>>,
}

#[derive(Default)]
struct SavedFile {
    /// `None` after a failed write, because the database then rejects all operations until it is
    /// reopened.
    file: Option<DatabaseFile>,
    /// The file's version vector; `None` if unknown.
    seen: Option<Seen>,
}

impl DiskCopy {
    /// Writes the changes since the last save, or everything if that save failed.
    async fn save(&self) -> Result<(), SharedError> {
        match &mut *self.saved.lock().await {
            Some(saved) => self.save_to(saved).await,
            None => Ok(()),
        }
    }

    /// Flushes the remaining changes, and closes the file.
    async fn finish(&self) -> Result<(), SharedError> {
        let mut saved = self.saved.lock().await;
        let Some(mut saved_file) = saved.take() else { return Ok(()) };
        match self.save_to(&mut saved_file).await {
            // A failed write has closed the database, so a second try reopens it.
            Err(_) => self.save_to(&mut saved_file).await,
            saved => saved,
        }
    }

    /// Writes one transaction, opening the database first if necessary.
    async fn save_to(&self, saved: &mut SavedFile) -> Result<(), SharedError> {
        // Writes to a deleted file succeed, but are gone when it is closed.
        let dir = self.dir.clone();
        if saved.file.is_some()
            && spawn_blocking(move || DatabaseFile::is_missing(&dir)).await.unwrap_or(false)
        {
            tracing::warn!(
                target: "nebula::shared::replicated::disk",
                dir = %self.dir.display(),
                "the file of shared state was deleted; writing it again"
            );
            *saved = SavedFile::default();
        }

        // If this save does not complete, the next one writes everything.
        let seen_on_disk = saved.seen.take();
        let is_full_save = seen_on_disk.is_none();
        let (values, seen) = self.take_unsaved(is_full_save).await?;

        let last_saved = |writer| seen_on_disk.as_ref().map_or(0, |seen| seen.last(writer));
        let advanced_writers = seen.iter().filter(|(writer, number)| last_saved(*writer) < *number);
        let changes = UnsavedChanges { values, seen: advanced_writers.collect() };
        if changes.is_empty() && !is_full_save {
            saved.seen = seen_on_disk;
            return Ok(());
        }

        let file = saved.file.take();
        let dir = self.dir.clone();
        let written = spawn_blocking(move || {
            let file = file.map_or_else(|| DatabaseFile::open(&dir), Ok)?;
            file.write(&changes)?;
            Ok(file)
        });
        let panicked = || storage_error(&self.dir, "the database failed");
        let written = written.await.unwrap_or_else(|_| Err(panicked()));

        let error = written.as_ref().err().map(ToString::to_string);
        self.hub.with(|state| {
            // The next save writes everything, so changes until then need not be tracked.
            if error.is_some() {
                state.replica.store.stop_dirty_tracking();
            }
            state.storage_error = error;
        });
        *saved = SavedFile { file: Some(written?), seen: Some(seen) };
        Ok(())
    }

    /// Marks the changed keys, or `all` keys, as saved. Returns their versions and the matching
    /// version vector.
    ///
    /// Many keys are read in steps on a blocking thread, and the application can write between two
    /// steps. Merges wait until the last step.
    async fn take_unsaved(&self, all: bool) -> Result<(KeyVersions, Seen), SharedError> {
        let merge_lock = Arc::clone(&self.hub.merge_lock).lock_owned().await;
        let mut remaining = self.hub.with(|state| {
            state.stop_buffering_if_written();
            state.flush_buffered();
            if all {
                state.replica.store.start_dirty_tracking();
            }
            state.replica.store.count_unsaved()
        });

        let hub = Arc::clone(&self.hub.hub);
        let fits_one_step = remaining <= VALUES_PER_STEP;
        let take = move || {
            let mut values = Vec::new();
            let mut seen = Seen::default();

            // Each step takes keys until only `remaining` are unsaved, and returns whether it was
            // the last. A key that changes again is reread, so the last step completes a
            // point-in-time snapshot.
            let mut step = |state: &mut ReplicatedState| {
                state.stop_buffering_if_written();
                remaining = remaining.saturating_sub(VALUES_PER_STEP);
                values.extend(state.replica.store.take_unsaved(remaining));
                if remaining == 0 {
                    seen = state.replica.seen().clone();
                }
                remaining == 0
            };

            if !hub.with(&mut step) {
                run_steps(&hub, step);
            }
            drop(merge_lock);

            // Of a key that was read twice, the later read wins.
            let mut latest = KeyVersions::new();
            latest.extend(values);
            (latest, seen)
        };

        if fits_one_step {
            Ok(take())
        } else {
            spawn_blocking(take).await.map_err(|_| SharedError::NodeStopped)
        }
    }

    async fn save_periodically(self: Arc<Self>) {
        timeout(BUFFERING_TIMEOUT, self.hub.buffering_stopped())
            .await
            .discard("a save ends the buffering");

        let mut backoff = Backoff::new(2 * SAVE_INTERVAL, MAX_BACKOFF);
        // Set while saves fail.
        let mut failure_log: Option<LogThrottle> = None;
        loop {
            let started_at = Instant::now();
            let delay = match self.save().await {
                Ok(()) => {
                    backoff.reset();
                    if failure_log.take().is_some() {
                        tracing::info!(
                            target: "nebula::shared::replicated::disk",
                            "resumed persisting shared state"
                        );
                    }
                    SAVE_INTERVAL
                }
                Err(error) => {
                    if failure_log.get_or_insert_default().may_log(Instant::now()).is_some() {
                        tracing::error!(
                            target: "nebula::shared::replicated::disk",
                            %error,
                            "cannot persist shared state; retrying"
                        );
                    }
                    backoff.next_delay()
                }
            };

            tokio::select! {
                () = sleep_until(started_at + delay) => {}
                () = self.hub.closed() => break,
            }
        }

        if let Err(error) = self.finish().await {
            tracing::error!(
                target: "nebula::shared::replicated::disk",
                %error,
                "cannot persist final changes to shared state"
            );
        }
    }
}

/// Saves the remaining changes of a closed replica, if the node has an on-disk copy.
pub(super) async fn flush(node: &Node) -> crate::contract::error::Result<()> {
    let Some(copy) = node.extensions().get::<DiskCopy>() else { return Ok(()) };
    copy.finish().await?;
    // The periodic task may have made the final save.
    copy.hub.with(|state| state.storage_error.clone()).map_or(Ok(()), |why| Err(Error::msg(why)))
}
