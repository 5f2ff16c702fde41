//! Numbered entries and named values in a file. Each change is on disk before it is confirmed, for the price of one
//! append and one sync. When the file has doubled, it is written anew without what is not needed any more.
//!
//! Format 1: the bytes `nebvote1`, then records. Each has a [`MARK`], the length of its content (`u32`, little endian),
//! the first 12 bytes of the BLAKE3 hash of the content, and the content: a list of [`Change`]s in postcard.
//!
//! A crash may cut off the last record, which was never confirmed. Anything else that cannot be read is an error: a
//! voter that forgets a vote could give it twice. Damage of the very last record cannot be told from a crash.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use macula::disk;
use serde::{Deserialize, Serialize};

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

/// How long another user of the file may take to close it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(20);

/// What a journal needs of a file. Until [`sync`](Self::sync) returns, a crash may lose what was appended.
pub(crate) trait JournalDisk: Send + 'static {
    /// Appends bytes.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Returns when everything that was appended is on the disk.
    fn sync(&mut self) -> io::Result<()>;

    /// Replaces the whole content. After a crash, either the old content is there or the new one. After this returns,
    /// it is the new one.
    fn replace(&mut self, content: &[u8]) -> io::Result<()>;
}

/// A file that no other process can open meanwhile.
#[derive(Debug)]
pub(crate) struct DiskFile {
    path: PathBuf,
    file: File,
    /// An empty file that is locked instead of `file`.
    lock_beside: Option<File>,
}

impl DiskFile {
    /// Opens a file, or creates it. Returns its content too.
    ///
    /// Windows needs `locks_beside`, since not all of its file systems replace a file that is open. Elsewhere the file
    /// itself is locked, as earlier releases expect.
    fn open(path: &Path, locks_beside: bool) -> io::Result<(Self, Vec<u8>)> {
        let (lock_beside, mut file) = match locks_beside {
            true => {
                let beside = lock(&path.with_extension("lock"))?;
                (Some(beside), options().create(true).open(path)?)
            }
            false => (None, lock(path)?),
        };
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        sync_directory(path)?;
        Ok((Self { path: path.to_owned(), file, lock_beside }, content))
    }
}

impl JournalDisk for DiskFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn replace(&mut self, content: &[u8]) -> io::Result<()> {
        let new_path = self.path.with_extension("new");
        // An earlier attempt may have left one.
        let _ = fs::remove_file(&new_path);
        let mut file = options().create_new(true).open(&new_path)?;
        file.write_all(content)?;
        file.sync_all()?;
        if self.lock_beside.is_some() {
            // Closes the old file.
            self.file = file;
            disk::rename(&new_path, &self.path)?;
        } else {
            // Locked before it has the name that others open.
            file.try_lock().map_err(io::Error::other)?;
            disk::rename(&new_path, &self.path)?;
            self.file = file;
        }
        sync_directory(&self.path)
    }
}

/// Opens and locks a file. The last user may just be closing it.
fn lock(path: &Path) -> io::Result<File> {
    let began = Instant::now();
    loop {
        let file = options().create(true).open(path)?;
        // Another file may have got the name before this one was locked.
        if file.try_lock().is_ok() && is_at(&file, path)? {
            return Ok(file);
        }
        if began.elapsed() > LOCK_TIMEOUT {
            return Err(io::Error::other(
                "another voter uses it, and each needs a directory of its own",
            ));
        }
        std::thread::sleep(PAUSE);
    }
}

#[cfg(unix)]
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt as _;
    let (open, named) = (file.metadata()?, fs::metadata(path)?);
    Ok((open.dev(), open.ino()) == (named.dev(), named.ino()))
}

/// The file that is locked there is never replaced.
#[cfg(not(unix))]
fn is_at(_: &File, _: &Path) -> io::Result<bool> {
    Ok(true)
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    // Windows does not lock a file that is only open for appending.
    options.read(true).append(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

fn sync_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    disk::sync_directory(parent.unwrap_or(Path::new(".")))
}

#[cfg(test)]
pub(crate) mod forgetful {
    //! A file that forgets what was not synced.

    use std::sync::atomic::AtomicBool;
    use std::sync::{Arc, Mutex};

    use super::*;

    /// The content on the disk, and what was appended after the last sync.
    #[derive(Clone, Debug, Default)]
    pub(crate) struct ForgetfulDisk(Arc<Mutex<(Vec<u8>, Vec<u8>)>>, Arc<AtomicBool>);

    impl ForgetfulDisk {
        /// The content after a crash, when so many bytes of what was not synced have reached the disk.
        pub(crate) fn after_crash(&self, unsynced: usize) -> Vec<u8> {
            let (synced, pending) = &*self.0.lock().unwrap();
            [synced, &pending[..unsynced.min(pending.len())]].concat()
        }

        /// The disk as the next process finds it after a crash. This one goes on with its own.
        pub(crate) fn restarted(&self) -> Self {
            Self::with(&self.after_crash(0))
        }

        /// A disk with this content.
        pub(crate) fn with(content: &[u8]) -> Self {
            Self(Arc::new(Mutex::new((content.to_vec(), Vec::new()))), Arc::default())
        }

        /// Whether the disk answers at present. Whoever writes to it has to look.
        pub(crate) fn hangs(&self) -> &AtomicBool {
            &self.1
        }
    }

    impl JournalDisk for ForgetfulDisk {
        fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
            self.0.lock().unwrap().1.extend_from_slice(bytes);
            Ok(())
        }

        fn sync(&mut self) -> io::Result<()> {
            let (synced, pending) = &mut *self.0.lock().unwrap();
            synced.append(pending);
            Ok(())
        }

        fn replace(&mut self, content: &[u8]) -> io::Result<()> {
            *self.0.lock().unwrap() = (content.to_vec(), Vec::new());
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::journal::forgetful::ForgetfulDisk;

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
    fn file_with_a_lock_beside_it_keeps_its_content_and_the_lock_when_it_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let (mut file, _) = DiskFile::open(&path, true).unwrap();
        file.append(b"old").unwrap();
        file.replace(b"new").unwrap();
        file.append(b" and more").unwrap();
        assert!(File::open(path.with_extension("lock")).unwrap().try_lock().is_err());
        drop(file);
        assert_eq!(DiskFile::open(&path, true).unwrap().1, b"new and more");
    }

    #[test]
    fn journal_cannot_be_opened_twice() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let _journal = Journal::open(&path).unwrap();
        assert!(Journal::open(&path).is_err());
    }
}
