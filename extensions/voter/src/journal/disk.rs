//! Storage for a [journal](crate::journal): the [`JournalDisk`] trait and its implementation
//! [`DiskFile`].

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nebula::extend::util::disk;

/// How long to wait for the previous lock holder to close the file.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// The lock is polled, because a blocking file lock has no timeout.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The file operations that a journal needs. Until [`sync`](Self::sync) returns, a crash may lose
/// what was written.
pub(crate) trait JournalDisk: Send + 'static {
    /// Appends bytes.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Overwrites the first bytes of the file.
    fn write_header(&mut self, header: &[u8]) -> io::Result<()>;

    /// Returns when all written data is durable.
    fn sync(&mut self) -> io::Result<()>;

    /// Atomically replaces the whole content: a crash leaves either the old or the new content. The
    /// new content is durable once this returns.
    fn replace(&mut self, content: &[u8]) -> io::Result<()>;
}

/// A file that is locked against other processes while it is open.
#[derive(Debug)]
pub(crate) struct DiskFile {
    path: PathBuf,
    file: File,
    /// A separate empty file that is locked instead of `file`.
    lock_file: Option<File>,
}

impl DiskFile {
    /// Opens a file, and returns it with its content. A missing file is created atomically with the
    /// content `initial`, so that a crash never leaves an empty file.
    ///
    /// Windows needs `uses_lock_file`, because not all of its file systems can
    /// replace an open file. Elsewhere the file itself is locked.
    pub(crate) fn open(
        path: &Path,
        initial: &[u8],
        uses_lock_file: bool,
    ) -> io::Result<(Self, Vec<u8>)> {
        let mut lock_file = None;
        if uses_lock_file || !path.try_exists()? {
            let locked = lock(&path.with_extension("lock"), options().create(true))?;
            // Another process may have created the file before the lock was acquired.
            if !path.try_exists()? {
                disk::replace_with(path, initial, |_| Ok(()))?;
            }
            lock_file = uses_lock_file.then_some(locked);
        }

        let mut file = if uses_lock_file { options().open(path)? } else { lock(path, &options())? };
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        sync_directory(path)?;
        Ok((Self { path: path.to_owned(), file, lock_file }, content))
    }
}

impl JournalDisk for DiskFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.seek(SeekFrom::End(0))?;
        self.file.write_all(bytes)
    }

    fn write_header(&mut self, header: &[u8]) -> io::Result<()> {
        self.file.rewind()?;
        self.file.write_all(header)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn replace(&mut self, content: &[u8]) -> io::Result<()> {
        self.file = disk::replace_with(&self.path, content, |new_file| {
            if self.lock_file.is_some() {
                // Closes the old file, so that it can be replaced.
                self.file = new_file.try_clone()?;
                Ok(())
            } else {
                // Lock the file before renaming it to the path that other processes open.
                new_file.try_lock().map_err(io::Error::other)
            }
        })?;
        Ok(())
    }
}

/// Opens and locks a file, retrying because the previous holder may be about to close it.
fn lock(path: &Path, options: &OpenOptions) -> io::Result<File> {
    let started_at = Instant::now();
    loop {
        let file = options.open(path)?;
        // The path may have been replaced by another file before the lock was acquired.
        if file.try_lock().is_ok() && is_same_file(&file, path)? {
            return Ok(file);
        }
        if started_at.elapsed() > LOCK_TIMEOUT {
            return Err(io::Error::other(
                "in use by another voter; give each voter its own data directory",
            ));
        }
        std::thread::sleep(LOCK_RETRY_DELAY);
    }
}

#[cfg(unix)]
fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt as _;
    let open = file.metadata()?;
    let at_path = path.metadata()?;
    Ok((open.dev(), open.ino()) == (at_path.dev(), at_path.ino()))
}

/// On these platforms, the locked file is never replaced.
#[cfg(not(unix))]
fn is_same_file(_: &File, _: &Path) -> io::Result<bool> {
    Ok(true)
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

fn sync_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    disk::sync_directory(parent.unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_keeps_content_and_separate_lock_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("votes");
        let (mut file, _) = DiskFile::open(&path, b"initial", true).unwrap();
        file.append(b"old").unwrap();
        file.replace(b"new").unwrap();
        file.write_header(b"N").unwrap();
        file.append(b" and more").unwrap();
        assert!(File::open(path.with_extension("lock")).unwrap().try_lock().is_err());
        drop(file);
        assert_eq!(DiskFile::open(&path, b"initial", true).unwrap().1, b"New and more");
    }
}
