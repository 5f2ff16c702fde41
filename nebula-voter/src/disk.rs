//! The file of a [journal](crate::journal), as something that can be appended to and replaced.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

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
}

impl DiskFile {
    /// Opens a file, or creates it. Returns its content too.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Vec<u8>)> {
        let mut file = lock(path)?;
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        sync_directory(path)?;
        Ok((Self { path: path.to_owned(), file }, content))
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
        // Locked before it has the name that others open.
        file.try_lock().map_err(io::Error::other)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&new_path, &self.path)?;
        sync_directory(&self.path)?;
        self.file = file;
        Ok(())
    }
}

/// Opens and locks a file. The last user may just be closing it.
fn lock(path: &Path) -> io::Result<File> {
    let began = Instant::now();
    loop {
        let file = options().read(true).create(true).open(path)?;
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

/// Other systems do not replace a file that is open.
#[cfg(not(unix))]
fn is_at(_: &File, _: &Path) -> io::Result<bool> {
    Ok(true)
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.append(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Other systems do not open directories.
#[cfg(not(unix))]
fn sync_directory(_: &Path) -> io::Result<()> {
    Ok(())
}

#[cfg(unix)]
fn sync_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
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
