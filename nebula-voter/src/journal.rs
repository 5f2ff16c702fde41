//! Numbered entries and named values in a file. Each change is on disk before it is confirmed, for the price of one
//! append and one sync. When the file has doubled, it is written anew without what is not needed any more.
//!
//! Format 1: the bytes `nebvote1`, then records. Each has a [`MARK`], the length of its content (`u32`, little endian),
//! the first 12 bytes of the BLAKE3 hash of the content, and the content: a list of [`Change`]s in postcard.
//!
//! A crash may cut off the last record, which was never confirmed. Anything else that cannot be read is an error: a
//! voter that forgets a vote could give it twice. Damage of the very last record cannot be told from a crash.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::{DiskFile, JournalDisk};

/// The first bytes of the file.
const FORMAT: &[u8] = b"nebvote1";
/// The beginning of each record. No text has these bytes, since they are not UTF-8.
const MARK: &[u8] = &[0xf5, 0x8e, 0xc1, 0xfa];
/// A file that is shorter is not written anew.
const MIN_REWRITE_BYTES: usize = 1 << 20;
const HASH_BYTES: usize = 12;

/// A change of the content.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Change {
    /// Sets the entry with this number.
    Entry(u64, Vec<u8>),
    /// Removes the entries from this number on.
    Truncate(u64),
    /// Removes the entries up to this number, and that one.
    Purge(u64),
    /// Sets a named value.
    Value(String, Vec<u8>),
}

/// The entries and values of a [`Journal`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct JournalContent {
    /// The entries by their numbers.
    pub(crate) entries: BTreeMap<u64, Vec<u8>>,
    /// The values by their names.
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

/// An open journal. Other processes cannot open the file meanwhile.
#[derive(Debug)]
pub(crate) struct Journal<D = DiskFile> {
    disk: D,
    length: usize,
    rewrite_at: usize,
    content: JournalContent,
}

impl Journal {
    /// Opens a journal, or creates it.
    ///
    /// # Errors
    ///
    /// The file cannot be used, is damaged, or another process uses it.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let (disk, bytes) = DiskFile::open(path, cfg!(windows))?;
        Self::read(disk, &bytes)
    }
}

impl<D: JournalDisk> Journal<D> {
    /// Opens a journal with this content.
    pub(crate) fn read(mut disk: D, bytes: &[u8]) -> io::Result<Self> {
        // A crash may have cut off the first write too.
        let records = match bytes.strip_prefix(FORMAT) {
            Some(records) => records,
            None if FORMAT.starts_with(bytes) => &[],
            None => return Err(io::Error::other("it was not written by a voter of this release")),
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
            let damaged = format!("it is damaged at byte {at}: delete it, and replace this voter");
            return Err(io::Error::other(damaged));
        }
        let records = &records[..records.len() - rest.len()];
        let length = FORMAT.len() + records.len();
        // Without what was cut off, and with the first bytes of a new file. Also if nothing has changed: a process that
        // was killed may have written what no disk has, and nobody may count on that.
        if length != bytes.len() || !cfg!(mutant = "unsynced_journal_counts") {
            disk.replace(&[FORMAT, records].concat())?;
        }
        let rewrite_at = MIN_REWRITE_BYTES.max(2 * length);
        Ok(Self { disk, length, rewrite_at, content })
    }

    /// The present entries and values.
    pub(crate) fn content(&self) -> &JournalContent {
        &self.content
    }

    /// Writes changes, and returns when they are on disk.
    ///
    /// # Errors
    ///
    /// Some of them may be on disk. Nothing may be written any more: open the journal again to know.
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

    /// Writes the whole content anew.
    fn rewrite(&mut self) -> io::Result<()> {
        let JournalContent { entries, values } = self.content.clone();
        let values = values.into_iter().map(|(name, value)| Change::Value(name, value));
        let entries = entries.into_iter().map(|(number, entry)| Change::Entry(number, entry));
        let record = to_record(&values.chain(entries).collect::<Vec<_>>())?;
        let file = [FORMAT, &record].concat();
        self.disk.replace(&file)?;
        self.length = file.len();
        self.rewrite_at = MIN_REWRITE_BYTES.max(2 * file.len());
        Ok(())
    }
}

fn to_record(changes: &[Change]) -> io::Result<Vec<u8>> {
    let content = postcard::to_stdvec(changes).map_err(io::Error::other)?;
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    let hash = blake3::hash(&content);
    Ok([MARK, &length.to_le_bytes(), &hash.as_bytes()[..HASH_BYTES], &content].concat())
}

/// The changes of the first record, and what follows it. `None` if there is no complete one.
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
    use crate::tests::forgetful_disk::ForgetfulDisk;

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
    fn journal_has_all_that_was_confirmed_wherever_the_file_is_cut_off() {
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
            assert_eq!(Journal::open(&path).unwrap().content(), last, "cut off at {length}");
        }
    }

    #[test]
    fn journal_stays_short_when_values_are_replaced() {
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
    fn journal_has_all_that_was_confirmed_when_the_disk_forgets_the_rest() {
        let disk = ForgetfulDisk::default();
        let mut journal = Journal::read(disk.clone(), &[]).unwrap();
        for number in 0..200 {
            journal.write(changes(number)).unwrap();
            let after_crash =
                Journal::read(ForgetfulDisk::default(), &disk.after_crash(0)).unwrap();
            assert_eq!(after_crash.content(), journal.content());
        }
    }

    #[test]
    fn journal_keeps_what_it_has_read_when_the_disk_forgets_the_rest() {
        let disk = ForgetfulDisk::default();
        let mut journal = Journal::read(disk.clone(), &[]).unwrap();
        for number in 0..50 {
            journal.write(changes(number)).unwrap();
            // The process is killed before it has synced the next record, and the machine loses its power later.
            let record = to_record(&changes(number + 1)).unwrap();
            disk.clone().append(&record[..record.len() - number as usize % 3]).unwrap();
            journal = Journal::read(disk.clone(), &disk.after_crash(usize::MAX)).unwrap();
            let after_crash =
                Journal::read(ForgetfulDisk::default(), &disk.after_crash(0)).unwrap();
            assert_eq!(after_crash.content(), journal.content());
        }
    }

    #[test]
    fn journal_refuses_damage_that_no_crash_causes() {
        let disk = ForgetfulDisk::default();
        let mut journal = Journal::read(disk.clone(), &[]).unwrap();
        (0..5).for_each(|number| journal.write(changes(number)).unwrap());
        let whole = disk.after_crash(0);
        let last = whole.windows(MARK.len()).rposition(|bytes| bytes == MARK).unwrap();
        for at in 0..last {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            let error = Journal::read(ForgetfulDisk::default(), &damaged).unwrap_err().to_string();
            let says =
                if at < FORMAT.len() { "not written by a voter" } else { "it is damaged at byte" };
            assert!(error.contains(says), "{at}: {error}");
        }
        assert!(Journal::read(ForgetfulDisk::default(), b"notes of somebody").is_err());
    }

    #[test]
    fn journal_cannot_be_opened_twice() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let _journal = Journal::open(&path).unwrap();
        assert!(Journal::open(&path).is_err());
    }
}
