//! Keeps a copy of counters, registers, sets and maps on disk.

mod file;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nebula::Node;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use self::file::{StoredFile, UnsavedChanges, storage_error};
use super::super::SharedError;
use super::super::peers::ExchangeProtocol as _;
use super::contract::SERVICE;
use super::hand_over::finish;
use super::hub::ReplicatedHub;
use super::state::MergeError;
use super::versions::Seen;
use crate::builtin::{StopHook, run_in_task, spawn};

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
    hub.with(|state| state.merge(stored)).map_err(|error: MergeError| {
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
        let (changes, seen) = self.hub.with(|state| {
            state.write_gathered();
            let store = &mut state.replica.store;
            if saved.seen.is_none() {
                store.begin_saving();
            }
            let places = store.take_unsaved().into_iter();
            let read = |place: super::versions::ValuePlace| {
                let versions = store.objects.get(&*place.object, &place.key).to_vec();
                (place, versions)
            };
            let (values, seen) = (places.map(read).collect(), state.replica.seen().clone());
            let last = |writer| saved.seen.as_ref().map_or(0, |seen| seen.last(writer));
            let new = seen.iter().filter(|(writer, number)| last(*writer) < *number);
            (UnsavedChanges { values, seen: new.collect() }, seen)
        });
        if changes.is_empty() && saved.seen.is_some() {
            return Ok(());
        }
        saved.seen = None;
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

    async fn keep_saving(self: Arc<Self>) {
        let (mut pause, mut logged) = (SAVE_EVERY, None::<Instant>);
        loop {
            let began = Instant::now();
            match self.save().await {
                Ok(()) => {
                    pause = SAVE_EVERY;
                    if logged.take().is_some() {
                        tracing::info!("shared state is stored again");
                    }
                }
                Err(_) if cfg!(mutant = "full_disk_ends_the_copy") => return,
                Err(error) => {
                    pause = (2 * pause).min(MAX_PAUSE);
                    if logged.is_none_or(|logged| logged.elapsed() >= LOG_EVERY) {
                        logged = Some(began);
                        tracing::error!(%error, "shared state is not stored; it is tried again");
                    }
                }
            }
            tokio::select! {
                () = sleep_until(began + pause) => {}
                () = self.hub.closed() => break,
            }
        }
        if let Err(error) = self.finish().await {
            tracing::error!(%error, "the last changes of shared state are not stored");
        }
    }
}

/// Writes the rest before the node stops.
async fn save_rest(copy: Arc<DiskCopy>, node: Option<Node>) -> nebula::Result<()> {
    // Afterwards, nothing is written to the objects any more, so nothing is missing on disk.
    finish(Arc::clone(&copy.hub), node).await?;
    Ok(copy.finish().await?)
}
