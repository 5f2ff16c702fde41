// By default, a node does not persist its private key: with a default path, starting a program
// twice would produce two nodes with the same key. The trade-off is that a node without a stored
// identity restarts as a different node, and the cluster must detect that the old node is gone.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use nebula_util::discard::Discard as _;
use zeroize::Zeroizing;

use crate::disk;

/// A small file that only its owner may access. It is created atomically, with mode 0600 in a
/// directory with mode 0700.
///
/// On Windows the file inherits its directory's permissions, which are not checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PrivateFile<'a> {
    path: &'a Path,
}

/// An error accessing a secret file or the generation file next to it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// An I/O operation failed. The file is intact, with either its old or its new content.
    #[error("cannot {action} `{}`: {source}", path.display())]
    Access {
        /// The file or directory.
        path: PathBuf,
        /// The action that failed, as a verb.
        action: &'static str,
        /// The underlying OS error.
        source: io::Error,
    },
    /// The secret is readable by other users and may have leaked. Nothing was changed.
    #[error(
        "secret file `{}` is readable by other users (mode {mode:03o}); run `chmod 600 '{}'`, or \
         in Kubernetes give its volume `defaultMode: 0440` and the pod an `fsGroup`",
        path.display(), path.display()
    )]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its nine permission bits.
        mode: u32,
    },
    /// The file exceeds the maximum valid size. Nothing was changed.
    #[error("invalid file `{}`: larger than the expected maximum of {limit} bytes", path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
        /// The maximum size in bytes.
        limit: usize,
    },
}

impl<'a> PrivateFile<'a> {
    pub(crate) fn new(path: &'a Path) -> Self {
        Self { path }
    }

    /// Reads the secret. Returns `None` if the file does not exist, and an error if it is
    /// world-readable.
    pub(crate) fn read(self, limit: usize) -> Result<Option<Zeroizing<Vec<u8>>>, FileError> {
        let file = match File::open(self.path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("open", self.path, error)),
        };
        // Use the metadata of the open handle, so that it describes the file that is read below.
        let meta = file.metadata().map_err(|error| failed("inspect", self.path, error))?;
        check_mode(self.path, &meta)?;
        // Preallocate, because reallocation would leave copies of the secret in memory.
        // Pipes and virtual files have no length.
        let length = if meta.len() == 0 { limit } else { meta.len().min(limit as u64) as usize };
        let mut content = Zeroizing::new(Vec::with_capacity(length + 1));
        file.take(limit as u64 + 1)
            .read_to_end(&mut content)
            .map_err(|error| failed("read", self.path, error))?;
        if content.len() > limit {
            return Err(FileError::TooLarge { path: self.path.to_owned(), limit });
        }
        Ok(Some(content))
    }

    /// Returns the content of the file. If there is no file, it is created with the result of
    /// `generate`.
    ///
    /// If several processes race to create the file, one wins and all get the winner's content.
    pub(crate) fn read_or_create(
        self,
        limit: usize,
        generate: impl FnOnce() -> Zeroizing<Vec<u8>>,
    ) -> Result<Zeroizing<Vec<u8>>, FileError> {
        if let Some(content) = self.read(limit)? {
            return Ok(content);
        }
        create_private_dir(self.directory())?;
        let content = generate();
        let temporary = self.write_temporary(&content)?;
        let linked = fs::hard_link(&temporary, self.path).or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Err(error),
            _ => self.rename_under_lock(&temporary),
        });
        fs::remove_file(&temporary).discard("a leftover file is never read");
        match linked {
            Ok(()) => {
                self.sync_directory()?;
                Ok(content)
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let vanished = || failed("read", self.path, io::ErrorKind::NotFound.into());
                self.read(limit)?.ok_or_else(vanished)
            }
            Err(error) => Err(failed("create", self.path, error)),
        }
    }

    /// Fallback for volumes without hard links: renames the temporary file into place unless the
    /// target exists. A file lock serializes processes, if the volume supports locks.
    fn rename_under_lock(self, temporary: &Path) -> io::Result<()> {
        let mut name = std::ffi::OsString::from(".");
        name.push(self.path.file_name().unwrap_or_default());
        name.push(".lock");
        let lock = File::create(self.directory().join(name))?;
        lock.lock().discard("some file systems have no locks");
        match fs::symlink_metadata(self.path) {
            Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
            Err(_) => disk::rename(temporary, self.path),
        }
    }

    /// Atomically replaces the content: after a crash the file has either the old or the new
    /// content.
    pub(crate) fn replace(self, content: &[u8]) -> Result<(), FileError> {
        // `next_generation` tells a read-only volume from a denied rename by the action.
        let mut action = "create";
        let replaced = disk::replace_with(self.path, content, |_| {
            action = "replace";
            Ok(())
        });
        replaced.map(drop).map_err(|error| failed(action, self.path, error))
    }

    /// Returns the directory that contains the file.
    pub(crate) fn directory(self) -> &'a Path {
        disk::parent_directory(self.path)
    }

    fn write_temporary(self, content: &[u8]) -> Result<PathBuf, FileError> {
        let temporary = disk::temporary_path(self.path);
        let mut file = disk::private_options()
            .open(&temporary)
            .map_err(|error| failed("create", &temporary, error))?;
        if let Err(error) = file.write_all(content).and_then(|()| file.sync_all()) {
            fs::remove_file(&temporary).discard("a leftover file is never read");
            return Err(failed("write", &temporary, error));
        }
        Ok(temporary)
    }

    /// Syncs the directory, so that a new entry survives a power failure.
    fn sync_directory(self) -> Result<(), FileError> {
        disk::sync_directory(self.directory())
            .map_err(|error| failed("sync", self.directory(), error))
    }
}

/// Creates a directory and its missing parents with mode 0700. Existing directories are not
/// changed.
pub(crate) fn create_private_dir(path: &Path) -> Result<(), FileError> {
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path).map_err(|error| failed("create", path, error))
}

/// Encodes random bytes as a line of 64 hexadecimal digits, which is the format of these files.
pub(crate) fn hex_line(bytes: &[u8; 32]) -> Zeroizing<Vec<u8>> {
    let digit = |value: u8| if value < 10 { b'0' + value } else { b'a' + value - 10 };
    // Preallocate, so that reallocation leaves no copy of the secret in memory.
    let mut line = Zeroizing::new(Vec::with_capacity(65));
    line.extend(bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
    line.push(b'\n');
    line
}

/// Rejects a world-readable secret. A group-readable secret is accepted, because Kubernetes mounts
/// volumes that way, but logs a warning if the current user owns the file and could change its
/// mode.
#[cfg(unix)]
fn check_mode(path: &Path, meta: &fs::Metadata) -> Result<(), FileError> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    let mode = meta.permissions().mode() & 0o777;
    if mode & 0o007 != 0 {
        return Err(FileError::Exposed { path: path.to_owned(), mode });
    }
    if mode & 0o070 != 0 && user_id().is_ok_and(|uid| uid == meta.uid()) && should_warn(path) {
        tracing::warn!(
            target: "macula::identity::file",
            path = %path.display(),
            "secret file is group-readable; run `chmod 600` unless this is intended"
        );
    }
    Ok(())
}

/// Whether to warn of a group-readable file: once, although each renewal reads it again, and never
/// in a Kubernetes volume, which has the link `..data` and in which `chmod` does not work.
#[cfg(unix)]
fn should_warn(path: &Path) -> bool {
    use std::collections::BTreeSet;
    use std::sync::LazyLock;

    use nebula_util::sync::Mutex;

    static WARNED: LazyLock<Mutex<BTreeSet<PathBuf>>> = LazyLock::new(Mutex::default);
    !path.with_file_name("..data").is_symlink() && WARNED.lock().insert(path.to_owned())
}

#[cfg(not(unix))]
fn check_mode(_: &Path, _: &fs::Metadata) -> Result<(), FileError> {
    Ok(())
}

/// Returns the effective user id of this process for file access.
#[cfg(unix)]
pub(crate) fn user_id() -> Result<u32, FileError> {
    use std::os::unix::fs::MetadataExt;

    // The second of the four numbers is the effective user id.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    match ids.and_then(|ids| ids.split_whitespace().nth(1)?.parse().ok()) {
        Some(uid) => Ok(uid),
        // Other systems lack this file. Local discovery calls this often, so the result is cached.
        None => {
            static CACHED_UID: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
            if let Some(uid) = CACHED_UID.get() {
                return Ok(*uid);
            }
            let name = format!(".macula-{:016x}", rand::random::<u64>());
            let path = std::env::temp_dir().join(name);
            let metadata = File::create_new(&path).and_then(|file| file.metadata());
            fs::remove_file(&path).discard("a leftover file is never read");
            let uid = metadata.map_err(|error| failed("create", &path, error))?.uid();
            Ok(*CACHED_UID.get_or_init(|| uid))
        }
    }
}

#[cfg(not(unix))]
pub(crate) fn user_id() -> Result<u32, FileError> {
    // Windows has no numeric user id.
    Ok(0)
}

pub(crate) fn failed(action: &'static str, path: &Path, source: io::Error) -> FileError {
    FileError::Access { path: path.to_owned(), action, source }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[cfg(unix)]
    #[test]
    fn group_readable_file_is_reported_once_and_never_in_a_kubernetes_volume() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!([(); 2].map(|()| should_warn(&dir.path().join("a"))), [true, false]);
        std::os::unix::fs::symlink(".", dir.path().join("..data")).unwrap();
        assert!(!should_warn(&dir.path().join("b")));
    }

    #[test]
    fn concurrent_creators_get_one_content_and_leave_no_temporary_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/er/secret");
        let barrier = std::sync::Barrier::new(8);
        let contents: Vec<Vec<u8>> = std::thread::scope(|scope| {
            let racers: Vec<_> = (0..8u8)
                .map(|racer| {
                    let (path, barrier) = (&path, &barrier);
                    scope.spawn(move || {
                        barrier.wait();
                        let generate = || Zeroizing::new(vec![racer; 4]);
                        PrivateFile::new(path).read_or_create(4, generate).unwrap().to_vec()
                    })
                })
                .collect();
            racers.into_iter().map(|racer| racer.join().unwrap()).collect()
        });
        assert!(contents.iter().all(|content| *content == fs::read(&path).unwrap()));
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn oversized_private_file_is_rejected_and_a_missing_one_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let file = PrivateFile::new(&path);
        assert!(file.read(3).unwrap().is_none());
        file.replace(b"1234").unwrap();
        assert_matches!(file.read(3), Err(FileError::TooLarge { limit: 3, .. }));
        assert_eq!(**file.read(4).unwrap().as_ref().unwrap(), *b"1234");
    }

    #[cfg(unix)]
    #[test]
    fn private_file_is_created_owner_only_and_rejected_when_world_readable() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("made/secret");
        PrivateFile::new(&path).read_or_create(9, || Zeroizing::new(b"x".to_vec())).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o600);
        assert_eq!(mode(path.parent().unwrap()), 0o700);

        for exposed in [0o644, 0o604, 0o666] {
            fs::set_permissions(&path, fs::Permissions::from_mode(exposed)).unwrap();
            let error = PrivateFile::new(&path).read(9).unwrap_err();
            assert_matches!(error, FileError::Exposed { mode, .. } if mode == exposed);
            assert!(error.to_string().contains("chmod 600"), "{error}");
            assert!(error.to_string().contains("defaultMode: 0440"), "{error}");
        }
        // Kubernetes volumes with an `fsGroup` have these modes.
        for of_group in [0o640, 0o660, 0o440] {
            fs::set_permissions(&path, fs::Permissions::from_mode(of_group)).unwrap();
            assert_eq!(**PrivateFile::new(&path).read(9).unwrap().as_ref().unwrap(), *b"x");
            assert_eq!(mode(&path), of_group);
        }
    }
}
