//! Local discovery: finds the nodes of a realm that one user runs on one machine.
//!
//! Each node writes its address to a file in a directory private to the user, and holds a file lock
//! while it runs. The kernel releases the lock even if the process crashes, so an unlocked file
//! belongs to a dead node, and any reader removes it.
//!
//! Files are named `<node id>.<random>.<address>.addr`, with `_` for each `:`. Names are never
//! reused, so removing a dead node's file cannot remove the new file of the same node. A file is
//! created with the suffix `.tmp`, and renamed once it is locked and written.
//!
//! The file contains the address. The name repeats it because Windows does not let other processes
//! read a locked file.
//!
//! Limits: at most 4096 files are read. An address is only a hint, because the node may have exited
//! since.

pub(crate) mod peers;
mod program_file;

// The directory must belong to the user and have mode 0700, because any process that gets dialled
// can try to brute-force the cluster secret.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use nebula_util::collect::CollectMap as _;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;

use crate::disk;
use crate::identity::file::{create_private_dir, failed, user_id};
use crate::identity::realm::{DEFAULT_REALM, RealmNameError, check_name};
use crate::identity::{FileError, NodeId};

/// Maximum number of files read.
const MAX_FILES: usize = 4096;
/// The longest address, with a ten-digit IPv6 scope id, has 59 characters.
const MAX_FILE_BYTES: u64 = 64;
/// Maximum number of attempts to create a file. Creation races with readers, which may remove the
/// file before it is locked.
const MAX_CREATE_ATTEMPTS: usize = 16;

/// The directory with the address files of one realm.
#[derive(Debug)]
pub(crate) struct RealmDir {
    path: PathBuf,
    published: Mutex<BTreeSet<NodeId>>,
    /// Cache of each file's node and address, by file name. Files are immutable, and names are
    /// never reused.
    cache: Mutex<BTreeMap<OsString, (NodeId, SocketAddr)>>,
}

/// A node's address file. Dropping this value removes the file and its sibling program file.
#[derive(Debug)]
pub(crate) struct AddressFile {
    path: PathBuf,
    /// Holds the lock.
    _file: File,
}

/// The runtime directory is unusable, so local discovery fails. The rest of the mesh still works.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalError {
    /// The realm name, which is also the directory name, is invalid.
    #[error(transparent)]
    Realm(#[from] RealmNameError),
    /// The operating system returned an error. Nothing is published.
    #[error(transparent)]
    File(#[from] FileError),
    /// Other users could write addresses there. Nothing was changed.
    #[error(
        "insecure runtime directory: `{}` {reason}, so other users could inject \
         addresses; make it a directory that you own with mode 700, or set \
         MACULA_RUNTIME_DIR", path.display()
    )]
    Unsafe {
        /// The directory.
        path: PathBuf,
        /// Why the directory is unsafe.
        reason: &'static str,
    },
}

impl RealmDir {
    /// Opens the directory `<base>/<realm>`, and creates it if necessary.
    pub(crate) fn open(base: &RuntimeDir, realm: &str) -> Result<Self, LocalError> {
        check_name(realm)?;
        let uid = user_id()?;
        create_private_dir(&base.path)?;
        if base.is_automatic {
            check_private(&base.path, uid)?;
        }
        let path = base.path.join(realm);
        create_private_dir(&path)?;
        check_private(&path, uid)?;
        Ok(Self { path, published: Mutex::default(), cache: Mutex::default() })
    }

    /// Opens the directory if it exists.
    pub(crate) fn existing(base: &RuntimeDir, realm: &str) -> Result<Option<Self>, LocalError> {
        check_name(realm)?;
        let path = base.path.join(realm);
        if fs::symlink_metadata(&path).is_err() {
            return Ok(None);
        }
        let uid = user_id()?;
        if base.is_automatic {
            check_private(&base.path, uid)?;
        }
        check_private(&path, uid)?;
        Ok(Some(Self { path, published: Mutex::default(), cache: Mutex::default() }))
    }

    /// Publishes that `id` can be dialled at `addr`, until the returned value is dropped or the
    /// process exits.
    pub(crate) fn publish(&self, id: NodeId, addr: SocketAddr) -> Result<AddressFile, LocalError> {
        self.published.lock().insert(id);
        for _ in 0..MAX_CREATE_ATTEMPTS {
            if let Some(published) = self.try_publish(id, addr)? {
                return Ok(published);
            }
        }
        Err(failed("create an address file in", &self.path, io::ErrorKind::WouldBlock.into())
            .into())
    }

    /// Returns the live nodes that others have published here, by id. Removes the files of dead
    /// nodes.
    pub(crate) fn peers(&self) -> Result<Vec<(NodeId, SocketAddr)>, LocalError> {
        self.peers_skipping_members(|_, _| false)
    }

    /// Like [`peers`](Self::peers), but does not reopen the files of members. `is_member` returns
    /// whether a node is a member at this address.
    pub(crate) fn peers_skipping_members(
        &self,
        is_member: impl Fn(&NodeId, SocketAddr) -> bool,
    ) -> Result<Vec<(NodeId, SocketAddr)>, LocalError> {
        let entries =
            fs::read_dir(&self.path).map_err(|error| failed("list", &self.path, error))?;
        let published = self.published.lock().clone();
        let mut cache = self.cache.lock();
        let found = entries.take(MAX_FILES).flatten().filter_map(|entry| {
            let name = entry.file_name();
            let known = cache.get(&name).filter(|(id, addr)| is_member(id, *addr));
            let found = known.copied().or_else(|| {
                let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
                is_file.then(|| read_or_remove(&entry.path())).flatten()
            });
            Some((name, found?))
        });
        *cache = found.collect_map();
        let found: BTreeSet<_> = cache.values().filter(|(id, _)| !published.contains(id)).collect();
        Ok(found.into_iter().copied().collect())
    }

    /// Returns the program name of each node in this directory, where known.
    pub(crate) fn programs(&self) -> BTreeMap<NodeId, String> {
        program_file::list(&self.path)
    }

    /// Returns `None` if another node removed the file before it was locked.
    fn try_publish(&self, id: NodeId, addr: SocketAddr) -> Result<Option<AddressFile>, FileError> {
        let name = format!("{id}.{:016x}.{addr}", rand::random::<u64>());
        let stem = self.path.join(name.replace(':', "_"));
        let [temporary, path] =
            ["tmp", "addr"].map(|extension| stem.with_added_extension(extension));

        let created = disk::private_options().open(&temporary);
        let mut file = created.map_err(|error| failed("create", &temporary, error))?;

        let is_published = match file.try_lock() {
            Ok(()) => writeln!(file, "{addr}")
                .and_then(|()| disk::rename(&temporary, &path))
                .map(|()| true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        };
        match is_published {
            Ok(true) => {
                // In an explicitly configured realm, all nodes are meant to form one cluster.
                if self.path.ends_with(DEFAULT_REALM) {
                    program_file::write_sibling(&path);
                }
                return Ok(Some(AddressFile { path, _file: file }));
            }
            Ok(false) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                fs::remove_file(&temporary).discard("the next reader removes it");
                return Err(failed("publish", &path, error));
            }
        }
        fs::remove_file(&temporary).discard("the next reader removes it");
        Ok(None)
    }
}

impl AddressFile {
    /// Returns whether the file still exists at its published path.
    pub(crate) fn is_present(&self) -> bool {
        fs::symlink_metadata(&self.path).is_ok()
    }
}

impl Drop for AddressFile {
    fn drop(&mut self) {
        // The lock is still held here. If the file cannot be removed, the next reader removes it.
        remove_with_sibling(&self.path);
        // The last node removes the directory. A directory that is not empty remains.
        let _ = self.path.parent().map(fs::remove_dir);
    }
}

/// The parent directory of the realm directories.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct RuntimeDir {
    path: PathBuf,
    /// Whether this crate chose the directory. If an operator chose it, the operator is responsible
    /// for its permissions.
    is_automatic: bool,
}

impl RuntimeDir {
    /// Returns the directory `configured`, else `MACULA_RUNTIME_DIR`, else both `macula` in
    /// `XDG_RUNTIME_DIR` and `macula-<user id>` in the temporary directory. System services and
    /// jobs have no `XDG_RUNTIME_DIR`, and in a login session that directory is removed at logout.
    ///
    /// On Windows it is `macula\run` in `LOCALAPPDATA`, which is private to the user, because
    /// shells and remote sessions each have their own temporary directory.
    pub(crate) fn all(configured: Option<PathBuf>) -> Result<Vec<Self>, LocalError> {
        let var = |name: &str| env::var_os(name);
        Ok(Self::find(configured, var, &env::temp_dir(), user_id()?, cfg!(windows)))
    }

    fn find(
        configured: Option<PathBuf>,
        var: impl Fn(&str) -> Option<OsString>,
        temporary: &Path,
        uid: u32,
        is_windows: bool,
    ) -> Vec<Self> {
        let var = |name| var(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        if let Some(path) = configured.or_else(|| var("MACULA_RUNTIME_DIR")) {
            return vec![Self { path, is_automatic: false }];
        }
        if is_windows && let Some(data) = var("LOCALAPPDATA") {
            return vec![Self { path: data.join("macula").join("run"), is_automatic: true }];
        }
        // The XDG base directory specification requires that relative paths are ignored.
        let session_dir = var("XDG_RUNTIME_DIR").filter(|path| path.is_absolute());
        let session_dir = session_dir.map(|directory| directory.join("macula"));
        let temp_dir = temporary.join(format!("macula-{uid}"));
        let paths = session_dir.into_iter().chain([temp_dir]);
        paths.map(|path| Self { path, is_automatic: true }).collect()
    }
}

/// Creates and returns the private directory that this user's nodes of a realm share on this
/// machine. `runtime_dir` is as in [`Settings::runtime_dir`](crate::Settings::runtime_dir).
///
/// # Errors
///
/// The directory cannot be created, or other users could write to it.
pub fn realm_dir(runtime_dir: Option<PathBuf>, realm: &str) -> Result<PathBuf, LocalError> {
    // The last one does not depend on a login session.
    let base = RuntimeDir::all(runtime_dir)?.pop().expect("there is at least one");
    Ok(RealmDir::open(&base, realm)?.path)
}

/// Returns the realms in which this user runs nodes on this machine, sorted. An unreadable
/// directory counts as empty. `runtime_dir` is as in
/// [`Settings::runtime_dir`](crate::Settings::runtime_dir).
///
/// ```
/// for realm in macula::local_realms(None) {
///     println!("{realm}");
/// }
/// ```
pub fn local_realms(runtime_dir: Option<PathBuf>) -> Vec<String> {
    let bases = RuntimeDir::all(runtime_dir).unwrap_or_default();
    let names = bases.iter().flat_map(|base| {
        let entries = fs::read_dir(&base.path).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|realm| {
            let directory = RealmDir::existing(base, realm).ok().flatten();
            let peers = directory.and_then(|directory| directory.peers().ok());
            peers.is_some_and(|peers| !peers.is_empty())
        })
    });
    let names: BTreeSet<String> = names.collect();
    names.into_iter().collect()
}

/// Returns the live node that owns this file, or `None` if the node has exited or this is not an
/// address file.
fn read_or_remove(path: &Path) -> Option<(NodeId, SocketAddr)> {
    let (stem, extension) = path.file_name()?.to_str()?.rsplit_once('.')?;
    let mut parts = stem.splitn(3, '.');
    let id: NodeId = parts.next()?.parse().ok()?;
    if !["addr", "tmp"].contains(&extension) {
        return None;
    }
    let file = File::open(path).ok()?;
    // Take a shared lock, so that a reader does not mistake another reader for the owner.
    match file.try_lock_shared() {
        Ok(()) => {
            remove_with_sibling(path);
            return None;
        }
        Err(TryLockError::WouldBlock) if extension == "addr" => {}
        Err(_) => return None,
    }
    let mut text = Vec::new();
    let content = file.take(MAX_FILE_BYTES).read_to_end(&mut text).ok();
    let addr_from_file_name = || parts.nth(1)?.replace('_', ":").parse().ok();
    Some((id, content.and_then(|_| parse_address(&text)).or_else(addr_from_file_name)?))
}

/// Removes an address file and its program file.
fn remove_with_sibling(path: &Path) {
    for path in [path, &path.with_extension(program_file::EXTENSION)] {
        fs::remove_file(path).discard("the next reader removes it");
    }
}

pub(crate) fn parse_address(content: &[u8]) -> Option<SocketAddr> {
    std::str::from_utf8(content).ok()?.strip_suffix('\n')?.parse().ok()
}

#[cfg(unix)]
fn check_private(path: &Path, uid: u32) -> Result<(), LocalError> {
    use std::os::unix::fs::MetadataExt;

    let meta = fs::symlink_metadata(path).map_err(|error| failed("inspect", path, error))?;
    let reason = if meta.is_symlink() {
        "is a symbolic link"
    } else if meta.uid() != uid {
        "belongs to another user"
    } else if meta.mode() & 0o077 != 0 {
        "is accessible to other users"
    } else {
        return Ok(());
    };
    Err(LocalError::Unsafe { path: path.to_owned(), reason })
}

#[cfg(not(unix))]
fn check_private(_: &Path, _: u32) -> Result<(), LocalError> {
    Ok(())
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn configured(base: &Path) -> RuntimeDir {
        RuntimeDir::all(Some(base.to_owned())).unwrap().remove(0)
    }

    fn open(base: &Path) -> RealmDir {
        RealmDir::open(&configured(base), "r").unwrap()
    }

    fn files(directory: &RealmDir) -> usize {
        fs::read_dir(&directory.path).unwrap().count()
    }

    #[test]
    fn published_nodes_of_a_realm_find_each_other_but_not_themselves() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().join("new");
        let (a, b) = (open(&base), open(&base));
        let published_a = a.publish(id(1), addr(1)).unwrap();
        let _published_b = b.publish(id(2), "[fe80::1%4294967295]:65535".parse().unwrap()).unwrap();
        assert_eq!(b.peers().unwrap(), [(id(1), addr(1))]);
        assert_eq!(a.peers().unwrap()[0].0, id(2));
        let elsewhere = RealmDir::open(&configured(&base), "other").unwrap();
        assert_eq!(elsewhere.peers().unwrap(), []);
        assert_eq!(local_realms(Some(base.clone())), ["r"]);

        drop(published_a);
        assert_eq!(b.peers().unwrap(), []);
        assert_eq!(files(&b), 1);
    }

    #[test]
    fn address_files_of_dead_nodes_are_removed_by_the_next_reader() {
        let temp = tempfile::tempdir().unwrap();
        let directory = open(temp.path());
        // These are the files of a killed process, before and after the file was renamed.
        for name in [format!("{}.0123.addr", id(1)), format!("{}.0123.tmp", id(2))] {
            fs::write(directory.path.join(name), "127.0.0.1:1\n").unwrap();
        }
        let successor = open(temp.path());
        let _published = successor.publish(id(1), addr(2)).unwrap();
        assert_eq!(files(&directory), 3);
        assert_eq!(directory.peers().unwrap(), [(id(1), addr(2))]);
        assert_eq!(files(&directory), 1);
        assert_eq!(directory.peers().unwrap(), [(id(1), addr(2))]);
    }

    #[test]
    fn malformed_address_files_are_ignored_and_not_removed() {
        let temp = tempfile::tempdir().unwrap();
        let directory = open(temp.path());
        let contents: [&[u8]; 5] =
            [b"", b"127.0.0.1:1", b"nowhere:1\n", b"\xff\n", &[b'1'; 1 << 12]];
        let _locked: Vec<File> = (0..)
            .zip(contents)
            .map(|(n, content)| {
                let path = directory.path.join(format!("{}.0.addr", id(n)));
                fs::write(&path, content).unwrap();
                let file = File::open(&path).unwrap();
                file.lock().unwrap();
                file
            })
            .collect();
        for name in ["notes", "x.addr", &format!("{}.0.txt", id(8))] {
            fs::write(directory.path.join(name), "127.0.0.1:1\n").unwrap();
        }
        symlink("notes", directory.path.join(format!("{}.0.addr", id(9)))).unwrap();
        fs::create_dir(directory.path.join(format!("{}.0.addr", id(10)))).unwrap();
        assert_eq!(directory.peers().unwrap(), []);
        assert_eq!(files(&directory), 10, "only the files of dead nodes are removed");
    }

    #[test]
    fn address_publication_succeeds_during_concurrent_directory_reads() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path();
        let kept: Vec<AddressFile> = std::thread::scope(|scope| {
            let publishers: Vec<_> = (0..4)
                .map(|n| {
                    scope.spawn(move || {
                        let directory = open(base);
                        let publish = |_| directory.publish(id(n), addr(n.into())).unwrap();
                        // All but the last are dropped immediately.
                        (0..50).map(publish).last().unwrap()
                    })
                })
                .collect();
            let reader = open(base);
            while !publishers.iter().all(|publisher| publisher.is_finished()) {
                reader.peers().unwrap();
            }
            publishers.into_iter().map(|publisher| publisher.join().unwrap()).collect()
        });
        let expected: Vec<_> = (0..4).map(|n| (id(n), addr(n.into()))).collect();
        assert_eq!(open(base).peers().unwrap(), expected);
        drop(kept);
        assert_eq!(files(&open(base)), 0);
    }

    #[test]
    fn realm_directory_that_is_shared_linked_or_foreign_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let open = || RealmDir::open(&configured(temp.path()), "r");
        let path = open().unwrap().path;
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        let reason = || match open() {
            Err(LocalError::Unsafe { reason, .. }) => reason,
            other => panic!("{other:?}"),
        };
        for mode in [0o710, 0o704, 0o722] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(reason(), "is accessible to other users");
        }
        fs::remove_dir(&path).unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        symlink(elsewhere.path(), &path).unwrap();
        assert_eq!(reason(), "is a symbolic link");

        fs::remove_file(&path).unwrap();
        let path = open().unwrap().path;
        let uid = user_id().unwrap();
        assert!(check_private(&path, uid).is_ok());
        let another = check_private(&path, uid + 1);
        assert_matches!(another, Err(LocalError::Unsafe { reason: "belongs to another user", .. }));
        let outside = RealmDir::open(&configured(temp.path()), "../r");
        assert_matches!(outside, Err(LocalError::Realm(_)));
    }

    #[test]
    fn runtime_base_directory_comes_from_the_argument_or_else_the_environment() {
        let base = |configured: Option<&str>, vars: &[(&str, &str)]| {
            let value = |name: &str| vars.iter().find(|(n, _)| *n == name);
            let var = |name: &str| value(name).map(|(_, value)| OsString::from(value));
            let bases =
                RuntimeDir::find(configured.map(PathBuf::from), var, Path::new("/tmp"), 7, false);
            let shown = bases
                .iter()
                .map(|base| (base.path.to_str().unwrap().to_owned(), base.is_automatic));
            shown.collect::<Vec<_>>()
        };
        let vars = [("MACULA_RUNTIME_DIR", "/m"), ("XDG_RUNTIME_DIR", "/x")];
        let temporary = ("/tmp/macula-7".into(), true);
        assert_eq!(base(Some("/g"), &vars), [("/g".into(), false)]);
        assert_eq!(base(None, &vars), [("/m".into(), false)]);
        assert_eq!(base(None, &vars[1..]), [("/x/macula".into(), true), temporary.clone()]);
        assert_eq!(base(None, &[("XDG_RUNTIME_DIR", "x")]), std::slice::from_ref(&temporary));
        assert_eq!(base(None, &[("MACULA_RUNTIME_DIR", "")]), [temporary]);
    }

    #[test]
    fn runtime_directory_is_among_the_local_application_data_only_on_windows() {
        let var = |name: &str| (name == "LOCALAPPDATA").then(|| "/data".into());
        let base = |is_windows| RuntimeDir::find(None, var, Path::new("/tmp"), 7, is_windows);
        let only = |path: &str| [RuntimeDir { path: path.into(), is_automatic: true }];
        assert_eq!(base(true), only("/data/macula/run"));
        assert_eq!(base(false), only("/tmp/macula-7"));
    }

    #[test]
    fn node_is_found_when_its_file_cannot_be_read() {
        let temp = tempfile::tempdir().unwrap();
        for addr in [addr(1), "[fe80::1%4294967295]:65535".parse().unwrap()] {
            let file = open(temp.path()).publish(id(1), addr).unwrap();
            assert_eq!(parse_address(&fs::read(&file.path).unwrap()), Some(addr));
            assert!(!file.path.file_name().unwrap().to_str().unwrap().contains(':'));
            fs::write(&file.path, "").unwrap();
            assert_eq!(open(temp.path()).peers().unwrap(), [(id(1), addr)]);
        }
    }

    #[test]
    fn file_of_a_member_is_read_once() {
        let temp = tempfile::tempdir().unwrap();
        let b = open(temp.path());
        // The name lacks the address, so only the content can provide it.
        let path = b.path.join(format!("{}.0123.addr", id(1)));
        fs::write(&path, "127.0.0.1:1\n").unwrap();
        let locked = File::open(&path).unwrap();
        locked.lock().unwrap();
        let file = AddressFile { path, _file: locked };
        assert_eq!(b.peers_skipping_members(|_, _| true).unwrap(), [(id(1), addr(1))]);
        fs::write(&file.path, "unreadable").unwrap();
        assert_eq!(b.peers_skipping_members(|_, _| true).unwrap(), [(id(1), addr(1))]);
        assert_eq!(b.peers().unwrap(), []);
        // Keeps the directory, which the last node to leave would otherwise remove.
        let _own = b.publish(id(2), addr(2)).unwrap();
        drop(file);
        assert_eq!(b.peers_skipping_members(|_, _| true).unwrap(), []);
    }
}
