//! Write-ahead log of a voter: indexed entries and named values in one file.
//!
//! Each write is durable before it is acknowledged, at the cost of one append and one fsync. The
//! file is compacted when it is opened, and when it has doubled in size since.
//!
//! Recovery drops a torn last record, which was never acknowledged. Any corruption or truncation is
//! an error, because a voter that loses a vote could cast it twice. To tell them apart, the
//! [header](format) records how much of the file is synced. It is updated after the fsync, so it is
//! never ahead of the data, and before the acknowledgement. It has no fsync of its own, so after a
//! power loss it may be one write behind.
//!
//! A second fsync would double a lock's latency, and a page-based database takes ten times as long.

pub(crate) mod disk;
mod format;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

pub(crate) use self::format::Corruption;
use crate::journal::disk::{DiskFile, JournalDisk};

/// Smaller files are compacted only when they are opened.
const MIN_COMPACTION_BYTES: usize = 1 << 20;

/// A change of the content.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Change {
    /// Sets the entry at this index.
    Entry(u64, Vec<u8>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this index.
    Purge(u64),
    /// Sets a named value.
    Value(String, Vec<u8>),
}

/// The entries and values of a [`Journal`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct JournalContent {
    /// The entries by index.
    pub(crate) entries: BTreeMap<u64, Vec<u8>>,
    /// The values by name.
    pub(crate) values: BTreeMap<String, Vec<u8>>,
}

impl JournalContent {
    fn apply(&mut self, change: Change) {
        match change {
            Change::Entry(index, entry) => drop(self.entries.insert(index, entry)),
            Change::Truncate(from) => drop(self.entries.split_off(&from)),
            Change::Purge(last) => self.entries = self.entries.split_off(&last.saturating_add(1)),
            Change::Value(name, value) => drop(self.values.insert(name, value)),
        }
    }
}

/// An error opening a journal. The file is unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// The file is unusable, or in use by another process.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Corrupt(#[from] Corruption),
}

/// An open journal. Its file is locked against other processes.
#[derive(Debug)]
pub(crate) struct Journal<D = DiskFile> {
    disk: D,
    length: usize,
    compaction_threshold: usize,
    content: JournalContent,
}

impl Journal {
    /// Opens or creates a journal.
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        let (disk, bytes) = DiskFile::open(path, &empty_file()?, cfg!(windows))?;
        Self::read(disk, &bytes)
    }
}

impl<D: JournalDisk> Journal<D> {
    /// Opens a journal with this content.
    pub(crate) fn read(disk: D, bytes: &[u8]) -> Result<Self, OpenError> {
        let content = format::recover(bytes)?;
        let mut journal =
            Self { disk, length: bytes.len(), compaction_threshold: MIN_COMPACTION_BYTES, content };
        // This also drops a torn tail, and syncs what a killed process may have left unsynced.
        journal.compact()?;
        Ok(journal)
    }

    /// The current entries and values.
    pub(crate) fn content(&self) -> &JournalContent {
        &self.content
    }

    /// Writes changes, and returns when they are durable.
    ///
    /// # Errors
    ///
    /// After an error, some of the changes may be on disk. Do not write again: reopen the journal
    /// to learn its state.
    pub(crate) fn write(&mut self, changes: Vec<Change>) -> io::Result<()> {
        let record = format::encode_record(&changes)?;
        changes.into_iter().for_each(|change| self.content.apply(change));
        self.length += record.len();
        if self.length > self.compaction_threshold {
            return self.compact();
        }
        self.disk.append(&record)?;
        self.disk.sync()?;
        self.disk.write_header(&format::encode_header(self.length)?)
    }

    /// Replaces the file with its live content.
    fn compact(&mut self) -> io::Result<()> {
        let file = format::encode_file(&self.content)?;
        self.disk.replace(&file)?;
        self.length = file.len();
        self.compaction_threshold = MIN_COMPACTION_BYTES.max(2 * file.len());
        Ok(())
    }
}

/// The file of a new voter.
pub(crate) fn empty_file() -> io::Result<Vec<u8>> {
    format::encode_file(&JournalContent::default())
}

/// The file as it was when it had at most `length` bytes, or just after its last compaction.
#[cfg(test)]
pub(crate) fn earlier_copy(file: &[u8], length: usize) -> Vec<u8> {
    let next = |at: &usize| Some(file.len() - format::split_record(&file[*at..])?.1.len());
    let compacted = next(&format::HEADER_BYTES).unwrap();
    let record_ends = std::iter::successors(Some(compacted), next);
    let end = record_ends.take_while(|end| *end <= length).last().unwrap_or(compacted);
    [&format::encode_header(end).unwrap(), &file[format::HEADER_BYTES..end]].concat()
}
