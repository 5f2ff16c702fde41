//! Group commit to a voter's [journal](crate::journal): [`JournalWriter`].

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::util::task;
use nebula::extend::util::{Discard as _, Mutex};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::journal::disk::JournalDisk;
use crate::journal::{Change, Journal};

/// The disk counts as hung if a write is still unsynced after this time.
const HUNG_WRITE_THRESHOLD: Duration = Duration::from_secs(1);
/// Prefix of the write error when the disk is full.
pub(crate) const DISK_FULL: &str = "its disk is full";
/// Maximum number of writes per fsync.
const MAX_WRITES_PER_SYNC: usize = 256;

/// Called when changes are durable, or when the write has failed.
type WriteCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Changes queued for the disk.
type PendingWrite = (Vec<Change>, WriteCallback);

/// Writes changes sequentially, with one fsync for all queued writes. Without a journal, writes
/// complete immediately.
#[derive(Clone, Debug)]
pub(crate) struct JournalWriter {
    queue: Option<mpsc::UnboundedSender<PendingWrite>>,
    backlog: WriteBacklog,
}

/// When each write that has not completed was queued, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteBacklog(Arc<Mutex<VecDeque<Instant>>>);

impl WriteBacklog {
    /// Whether the disk is hung, whichever role the voter has.
    pub(crate) fn is_hung(&self) -> bool {
        self.0.lock().front().is_some_and(|queued_at| queued_at.elapsed() > HUNG_WRITE_THRESHOLD)
    }
}

impl JournalWriter {
    /// Creates a writer that persists nothing.
    pub(crate) fn in_memory() -> Self {
        Self { queue: None, backlog: WriteBacklog::default() }
    }

    /// Starts a writer thread, which exits when the last `JournalWriter` is dropped.
    pub(crate) fn start(journal: Journal<impl JournalDisk>) -> Self {
        let (writer, mut queue) = Self::with_queue(journal);
        if !is_time_virtual() {
            std::thread::spawn(move || {
                while let Some(first) = queue.writes.blocking_recv() {
                    queue.write(first);
                }
            });
            return writer;
        }

        task::spawn(async move {
            while let Some(first) = queue.writes.recv().await {
                // Unlike a dedicated thread, `spawn_blocking` keeps the virtual clock from
                // auto-advancing.
                let write = spawn_blocking(move || {
                    queue.write(first);
                    queue
                });
                match write.await {
                    Ok(written) => queue = written,
                    // The runtime has shut down.
                    Err(_) => return,
                }
            }
        });
        writer
    }

    /// Returns a writer, and the queue that the caller must drive to perform its writes.
    pub(crate) fn with_queue<D: JournalDisk>(journal: Journal<D>) -> (Self, JournalWriteQueue<D>) {
        let (sender, writes) = mpsc::unbounded_channel();
        let writer = Self { queue: Some(sender), ..Self::in_memory() };
        (writer, JournalWriteQueue { writes, journal, write_error: None })
    }

    pub(crate) fn backlog(&self) -> WriteBacklog {
        self.backlog.clone()
    }

    pub(crate) fn write(&self, changes: Vec<Change>, callback: WriteCallback) {
        let Some(queue) = &self.queue else { return callback(Ok(())) };
        let backlog = self.backlog();
        backlog.0.lock().push_back(Instant::now());
        let callback: WriteCallback = Box::new(move |result| {
            backlog.0.lock().pop_front();
            callback(result);
        });

        if let Err(mpsc::error::SendError((_, callback))) = queue.send((changes, callback)) {
            callback(Err(io::Error::other("the journal writer thread has exited")));
        }
    }

    /// Writes changes in call order. The future resolves when they are durable.
    pub(crate) fn write_durably(
        &self,
        changes: Vec<Change>,
    ) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let (sender, written) = oneshot::channel();
        self.write(
            changes,
            Box::new(|result| sender.send(result).discard("the caller was cancelled")),
        );
        async { written.await.unwrap_or_else(|error| Err(io::Error::other(error))) }
    }
}

/// Whether this runs in a test whose clock is paused.
fn is_time_virtual() -> bool {
    let started_at = Instant::now();
    std::thread::sleep(Duration::from_millis(1));
    started_at.elapsed().is_zero()
}

/// The queued writes and their journal.
pub(crate) struct JournalWriteQueue<D> {
    pub(crate) writes: mpsc::UnboundedReceiver<PendingWrite>,
    journal: Journal<D>,
    /// Nothing is written after a failed write, because the on-disk state is then unknown.
    write_error: Option<String>,
}

impl<D: JournalDisk> JournalWriteQueue<D> {
    /// Writes `first` together with the writes queued behind it.
    pub(crate) fn write(&mut self, first: PendingWrite) {
        let (mut changes, first_callback) = first;
        let mut callbacks = vec![first_callback];
        while callbacks.len() < MAX_WRITES_PER_SYNC
            && let Ok((more, callback)) = self.writes.try_recv()
        {
            changes.extend(more);
            callbacks.push(callback);
        }

        if self.write_error.is_none() {
            self.write_error = self.journal.write(changes).err().map(|error| match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    format!("{DISK_FULL}: {error}")
                }
                _ => error.to_string(),
            });
        }
        for callback in callbacks {
            callback(self.write_error.clone().map_or(Ok(()), |error| Err(io::Error::other(error))));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::journal::empty_file;

    /// A disk whose latency is in real time.
    struct SlowDisk;

    impl JournalDisk for SlowDisk {
        fn append(&mut self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn write_header(&mut self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn sync(&mut self) -> io::Result<()> {
            std::thread::sleep(Duration::from_millis(20));
            Ok(())
        }

        fn replace(&mut self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn virtual_time_is_frozen_while_a_slow_disk_writes() {
        let journal = Journal::read(SlowDisk, &empty_file().unwrap()).unwrap();
        let writer = JournalWriter::start(journal);
        for number in 0..3 {
            let written = writer.write_durably(vec![Change::Entry(number, Vec::new())]);
            timeout(Duration::from_millis(1), written).await.unwrap().unwrap();
        }
    }
}
