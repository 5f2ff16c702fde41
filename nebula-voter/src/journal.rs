//! Write-ahead log of a voter: indexed entries and named values in one file.
//!
//! Each write is durable before it is acknowledged, at the cost of one append and one fsync. The
//! file is compacted when it has doubled in size.
//!
//! Format 1: the magic bytes `nebvote1`, then records. A record consists of a [`MARK`], the payload
//! length (`u32`, little endian), the first 12 bytes of the payload's BLAKE3 hash, and the payload:
//! a postcard-encoded list of [`Change`]s.
//!
//! A crash may leave a torn last record, which was never acknowledged. Any other corruption is an
//! error, because a voter that loses a vote could cast it twice. Corruption of the very last record
//! is indistinguishable from a torn write.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::{DiskFile, JournalDisk};

/// The magic bytes at the start of the file.
const FORMAT: &[u8] = b"nebvote1";
/// Marks the start of each record. These bytes are invalid UTF-8, so no string contains them.
const MARK: &[u8] = &[0xf5, 0x8e, 0xc1, 0xfa];
/// Smaller files are not compacted.
const MIN_COMPACTION_BYTES: usize = 1 << 20;
const HASH_BYTES: usize = 12;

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
            Change::Entry(number, entry) => drop(self.entries.insert(number, entry)),
            Change::Truncate(from) => drop(self.entries.split_off(&from)),
            Change::Purge(last) => self.entries = self.entries.split_off(&last.saturating_add(1)),
            Change::Value(name, value) => drop(self.values.insert(name, value)),
        }
    }
}

/// An open journal. Its file is locked against other processes.
#[derive(Debug)]
pub(crate) struct Journal<D = DiskFile> {
    disk: D,
    length: usize,
    rewrite_at: usize,
    content: JournalContent,
}

impl Journal {
    /// Opens or creates a journal.
    ///
    /// # Errors
    ///
    /// Fails if the file is unusable, corrupt, or in use by another process.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let (disk, bytes) = DiskFile::open(path, cfg!(windows))?;
        Self::read(disk, &bytes)
    }
}

impl<D: JournalDisk> Journal<D> {
    /// Opens a journal with this content.
    pub(crate) fn read(mut disk: D, bytes: &[u8]) -> io::Result<Self> {
        // The first write may be torn too.
        let records = match bytes.strip_prefix(FORMAT) {
            Some(records) => records,
            None if FORMAT.starts_with(bytes) => &[],
            None => {
                return Err(io::Error::other(
                    "unknown file format: not written by a voter of this release",
                ));
            }
        };
        let (mut rest, mut content) = (records, JournalContent::default());
        while let Some((changes, next)) = read_record(rest) {
            changes.into_iter().for_each(|change| content.apply(change));
            rest = next;
        }
        if (1..rest.len())
            .any(|at| rest[at..].starts_with(MARK) && read_record(&rest[at..]).is_some())
        {
            let at = bytes.len() - rest.len();
            let damaged =
                format!("the file is corrupt at byte {at}; delete it and replace this voter");
            return Err(io::Error::other(damaged));
        }
        let records = &records[..records.len() - rest.len()];
        let length = FORMAT.len() + records.len();
        // Drop a torn tail, and write the magic bytes of a new file. Rewrite even if nothing
        // changed: a killed process may have left unsynced data, which must not be relied on.
        if length != bytes.len() || !cfg!(mutant = "unsynced_journal_counts") {
            disk.replace(&[FORMAT, records].concat())?;
        }
        let rewrite_at = MIN_COMPACTION_BYTES.max(2 * length);
        Ok(Self { disk, length, rewrite_at, content })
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
        let record = to_record(&changes)?;
        changes.into_iter().for_each(|change| self.content.apply(change));
        self.length += record.len();
        if self.length > self.rewrite_at {
            return self.rewrite();
        }
        self.disk.append(&record)?;
        self.disk.sync()
    }

    /// Compacts the file by rewriting its live content.
    fn rewrite(&mut self) -> io::Result<()> {
        let JournalContent { entries, values } = self.content.clone();
        let values = values.into_iter().map(|(name, value)| Change::Value(name, value));
        let entries = entries.into_iter().map(|(number, entry)| Change::Entry(number, entry));
        let record = to_record(&values.chain(entries).collect::<Vec<_>>())?;
        let file = [FORMAT, &record].concat();
        self.disk.replace(&file)?;
        self.length = file.len();
        self.rewrite_at = MIN_COMPACTION_BYTES.max(2 * file.len());
        Ok(())
    }
}

fn to_record(changes: &[Change]) -> io::Result<Vec<u8>> {
    let content = postcard::to_stdvec(changes).map_err(io::Error::other)?;
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    let hash = blake3::hash(&content);
    Ok([MARK, &length.to_le_bytes(), &hash.as_bytes()[..HASH_BYTES], &content].concat())
}

/// Returns the changes in the first record and the remaining bytes, or `None` if there is no
/// complete record.
fn read_record(bytes: &[u8]) -> Option<(Vec<Change>, &[u8])> {
    let (length, rest) = bytes.strip_prefix(MARK)?.split_first_chunk::<4>()?;
    let (hash, rest) = rest.split_first_chunk::<HASH_BYTES>()?;
    let (content, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    if !blake3::hash(content).as_bytes().starts_with(hash) {
        return None;
    }
    Some((postcard::from_bytes(content).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tests::forgetful_disk::SimulatedDisk;

    fn changes(number: u64) -> Vec<Change> {
        match number % 5 {
            4 => vec![Change::Truncate(number - 1), Change::Purge(number / 2)],
            _ => vec![
                Change::Entry(number, vec![7; number as usize]),
                Change::Value("vote".into(), vec![number as u8]),
            ],
        }
    }

    #[test]
    fn acknowledged_writes_survive_truncation_at_any_offset() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let mut journal = Journal::open(&path).unwrap();
        let mut states = vec![(0, JournalContent::default())];
        for number in 0..20 {
            journal.write(changes(number)).unwrap();
            states.push((journal.length, journal.content().clone()));
        }
        drop(journal);
        let whole = fs::read(&path).unwrap();
        for length in 0..=whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            let (_, last) = states.iter().rev().find(|(end, _)| *end <= length).unwrap();
            assert_eq!(Journal::open(&path).unwrap().content(), last, "truncated at {length}");
        }
    }

    #[test]
    fn journal_is_compacted_when_values_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let mut journal = Journal::open(&path).unwrap();
        for number in 0..100 {
            journal.write(vec![Change::Value("table".into(), vec![number; 100_000])]).unwrap();
        }
        assert!(fs::metadata(&path).unwrap().len() < 2_000_000);
        let content = journal.content().clone();
        drop(journal);
        assert_eq!(*Journal::open(&path).unwrap().content(), content);
    }

    #[test]
    fn acknowledged_writes_survive_loss_of_unsynced_data() {
        let disk = SimulatedDisk::default();
        let mut journal = Journal::read(disk.clone(), &[]).unwrap();
        for number in 0..200 {
            journal.write(changes(number)).unwrap();
            let after_crash =
                Journal::read(SimulatedDisk::default(), &disk.after_crash(0)).unwrap();
            assert_eq!(after_crash.content(), journal.content());
        }
    }

    #[test]
    fn recovered_records_survive_loss_of_unsynced_data() {
        let disk = SimulatedDisk::default();
        let mut journal = Journal::read(disk.clone(), &[]).unwrap();
        for number in 0..50 {
            journal.write(changes(number)).unwrap();
            // The process is killed before it syncs the next record, and the machine loses power
            // later.
            let record = to_record(&changes(number + 1)).unwrap();
            disk.clone().append(&record[..record.len() - number as usize % 3]).unwrap();
            journal = Journal::read(disk.clone(), &disk.after_crash(usize::MAX)).unwrap();
            let after_crash =
                Journal::read(SimulatedDisk::default(), &disk.after_crash(0)).unwrap();
            assert_eq!(after_crash.content(), journal.content());
        }
    }

    #[test]
    fn journal_rejects_corruption_other_than_a_torn_write() {
        let disk = SimulatedDisk::default();
        let mut journal = Journal::read(disk.clone(), &[]).unwrap();
        (0..5).for_each(|number| journal.write(changes(number)).unwrap());
        let whole = disk.after_crash(0);
        let last = whole.windows(MARK.len()).rposition(|bytes| bytes == MARK).unwrap();
        for at in 0..last {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            let error = Journal::read(SimulatedDisk::default(), &damaged).unwrap_err().to_string();
            let says = if at < FORMAT.len() {
                "not written by a voter"
            } else {
                "the file is corrupt at byte"
            };
            assert!(error.contains(says), "{at}: {error}");
        }
        assert!(Journal::read(SimulatedDisk::default(), b"unrelated content").is_err());
    }

    #[test]
    fn journal_cannot_be_opened_twice() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let _journal = Journal::open(&path).unwrap();
        assert!(Journal::open(&path).is_err());
    }
}
