//! What writes the changes of a voter to its [journal](crate::journal): [`JournalWriter`]. And which entries of the log
//! count as written before they are: [`UnsyncedEntries`].

use std::collections::VecDeque;
use std::fmt::{self, Debug};
use std::io::{self, ErrorKind};
use std::time::Duration;

use openraft::LogId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::disk::JournalDisk;
use crate::journal::{Change, Journal};

/// A leader whose disk has not written an entry after this time sends no heartbeats. If the disk answers soon, nothing
/// comes of it.
const SLOW_WRITE_TIME: Duration = Duration::from_millis(250);
/// A disk that has not written an entry after this time hangs.
const MAX_WRITE_TIME: Duration = Duration::from_secs(1);
/// What the error of a write begins with if there is no room.
pub(crate) const DISK_FULL: &str = "its disk is full";
/// The number of writes that share a sync.
const MAX_WRITES: usize = 256;

/// Called when changes are on disk, or cannot be written.
type WriteCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Changes that wait for the disk.
type PendingWrite = (Vec<Change>, WriteCallback);

/// Writes changes in order, with one sync for all that wait. Without a journal, changes count as written at once.
#[derive(Clone)]
pub(crate) struct JournalWriter(Option<mpsc::UnboundedSender<PendingWrite>>);

impl JournalWriter {
    /// Nothing is stored.
    pub(crate) fn in_memory() -> Self {
        Self(None)
    }

    /// Starts a thread that writes, and ends when no writer is left.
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
        tokio::spawn(async move {
            while let Some(first) = queue.writes.recv().await {
                // A thread of its own would not stop the clock.
                let write = spawn_blocking(move || {
                    queue.write(first);
                    queue
                });
                match write.await {
                    Ok(written) => queue = written,
                    // The runtime has ended.
                    Err(_) => return,
                }
            }
        });
        writer
    }

    /// A writer, and what has to be called so that its changes are written.
    pub(crate) fn with_queue<D: JournalDisk>(journal: Journal<D>) -> (Self, JournalWriteQueue<D>) {
        let (sender, writes) = mpsc::unbounded_channel();
        (Self(Some(sender)), JournalWriteQueue { writes, journal, failed: None })
    }

    pub(crate) fn write(&self, changes: Vec<Change>, callback: WriteCallback) {
        let Some(queue) = &self.0 else { return callback(Ok(())) };
        if let Err(mpsc::error::SendError((_, callback))) = queue.send((changes, callback)) {
            callback(Err(io::Error::other("the thread that writes has ended")));
        }
    }

    /// Writes changes after all that this was called for before, and returns when they are on disk.
    pub(crate) fn written(
        &self,
        changes: Vec<Change>,
    ) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let (sender, written) = oneshot::channel();
        self.write(changes, Box::new(|result| drop(sender.send(result))));
        async { written.await.unwrap_or_else(|error| Err(io::Error::other(error))) }
    }
}

/// Whether this runs in a test whose clock is paused.
fn is_time_virtual() -> bool {
    let began = Instant::now();
    std::thread::sleep(Duration::from_millis(1));
    began.elapsed().is_zero()
}

impl Debug for JournalWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JournalWriter")
    }
}

/// The changes that wait, and their journal.
pub(crate) struct JournalWriteQueue<D> {
    pub(crate) writes: mpsc::UnboundedReceiver<PendingWrite>,
    journal: Journal<D>,
    /// Nothing is written after a write that has failed: nobody knows then what is on the disk.
    failed: Option<String>,
}

impl<D: JournalDisk> JournalWriteQueue<D> {
    /// Writes this, and what waits behind it.
    pub(crate) fn write(&mut self, first: PendingWrite) {
        let (mut changes, first) = first;
        let mut callbacks = vec![first];
        while callbacks.len() < MAX_WRITES
            && let Ok((more, call)) = self.writes.try_recv()
        {
            changes.extend(more);
            callbacks.push(call);
        }
        if self.failed.is_none() {
            self.failed = self.journal.write(changes).err().map(|error| match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    format!("{DISK_FULL}: {error}")
                }
                _ => error.to_string(),
            });
        }
        for call in callbacks {
            call(self.failed.clone().map_or(Ok(()), |error| Err(io::Error::other(error))));
        }
    }
}

/// The entries of a voter that leads, between the moment when it sends them to the others and the one when they are on
/// its own disk.
///
/// `openraft` sends entries only after they count as written, so that a lock would wait for two disks in turn. The
/// entries of a leader therefore count as written at once. In exchange, nobody may learn that such an entry is agreed
/// on before it is on this disk as well: neither the table of this voter ([`wait_for`](Self::wait_for)) nor the other
/// voters ([`limit`](Self::limit)). If the process crashes, it forgets the entry, and must not lead again in the same
/// term, where it would give the number of the entry to another one.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedEntries(watch::Sender<UnsyncedBatches>);

#[derive(Debug, Default)]
struct UnsyncedBatches {
    /// In the order of the log.
    batches: VecDeque<UnsyncedBatch>,
    /// Why none of these reaches the disk any more.
    failed: Option<String>,
}

#[derive(Debug)]
struct UnsyncedBatch {
    first: u64,
    since: Instant,
    /// The entry before the first one, which is on disk unless an earlier batch has it.
    previous: Option<LogId<u64>>,
}

impl UnsyncedEntries {
    /// The entries from this number on are being written.
    pub(crate) fn begin(&self, first: u64, previous: Option<LogId<u64>>) {
        let batch = UnsyncedBatch { first, since: Instant::now(), previous };
        self.0.send_modify(|unsynced| unsynced.batches.push_back(batch));
    }

    /// The oldest batch is on disk, or cannot be written.
    pub(crate) fn end(&self, written: io::Result<()>) {
        self.0.send_modify(|unsynced| match written {
            Ok(()) => drop(unsynced.batches.pop_front()),
            Err(error) => unsynced.failed = Some(error.to_string()),
        });
    }

    /// Whether the disk hangs. Then another voter should lead.
    pub(crate) fn has_stopped(&self) -> bool {
        self.oldest_age() > MAX_WRITE_TIME
    }

    /// Whether the disk is so slow that it may hang.
    pub(crate) fn is_slow(&self) -> bool {
        self.oldest_age() > SLOW_WRITE_TIME
    }

    fn oldest_age(&self) -> Duration {
        let unsynced = self.0.borrow();
        unsynced.batches.front().map_or(Duration::ZERO, |batch| batch.since.elapsed())
    }

    /// Waits until the entry with this number is on disk.
    pub(crate) async fn wait_for(&self, entry: u64) -> io::Result<()> {
        let is_written = |unsynced: &UnsyncedBatches| {
            unsynced.batches.front().is_none_or(|batch| entry < batch.first)
                || cfg!(mutant = "unwritten_entry_is_applied")
        };
        let mut batches = self.0.subscribe();
        let decided =
            batches.wait_for(|unsynced| is_written(unsynced) || unsynced.failed.is_some()).await;
        match decided.map_err(io::Error::other)? {
            unsynced if is_written(&unsynced) => Ok(()),
            unsynced => Err(io::Error::other(unsynced.failed.clone().unwrap_or_default())),
        }
    }

    /// The last entry that others may know to be agreed on, if `openraft` says that this one is.
    pub(crate) fn limit(&self, agreed: Option<LogId<u64>>) -> Option<LogId<u64>> {
        match self.0.borrow().batches.front() {
            Some(batch)
                if agreed.is_some_and(|agreed| agreed.index >= batch.first)
                    && !cfg!(mutant = "unwritten_entry_is_agreed") =>
            {
                batch.previous
            }
            _ => agreed,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// A disk that takes its time by the clock of the machine.
    struct SlowDisk;

    impl JournalDisk for SlowDisk {
        fn append(&mut self, _: &[u8]) -> io::Result<()> {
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
    async fn virtual_time_stands_still_while_a_slow_disk_writes() {
        let writer = JournalWriter::start(Journal::read(SlowDisk, &[]).unwrap());
        for number in 0..3 {
            let written = writer.written(vec![Change::Entry(number, Vec::new())]);
            timeout(Duration::from_millis(1), written).await.unwrap().unwrap();
        }
    }
}
