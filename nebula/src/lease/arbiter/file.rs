//! The arbiter of nodes that are confined to one machine: a folder in the runtime directory.
//!
//! | file | content |
//! |---|---|
//! | `view` | the record, which a swap replaces by renaming |
//! | `swap` | empty; locked during a swap |
//! | `<run>.run` | empty; locked while that run may hold the lease |
//!
//! The kernel releases a lock even if its process crashes, so an unlocked `.run` file proves an
//! exit, and the others need not wait for that lease to expire. Nothing is synced to disk, because
//! no holder survives a crash of the machine.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use macula::Mesh;
use nebula_util::discard::Discard as _;
use tokio::task::spawn_blocking;

use super::{Record, Store};
use crate::contract::error::{Error, Result};
use crate::lease::logic::view::View;

pub(in crate::lease) struct FileStore(Arc<Folder>);

struct Folder {
    path: PathBuf,
    run: u64,
    _run_lock: File,
}

impl FileStore {
    pub(in crate::lease) async fn open(
        runtime_dir: Option<PathBuf>,
        mesh: &Mesh,
        lease: &str,
        run: u64,
    ) -> Result<Self> {
        // A name may have any character, and differ from another only in case.
        let folder = format!("lease-{:.32}", blake3::hash(lease.as_bytes()).to_hex());
        let realm = mesh.realm();
        let open = move || {
            let path = macula::realm_dir(runtime_dir, &realm).map_err(Error::new)?.join(folder);
            Folder::open(&path, run).map_err(|error| describe(&path, &error))
        };
        Ok(Self(Arc::new(spawn_blocking(open).await.map_err(Error::new)??)))
    }

    async fn access<T: Send + 'static>(
        &self,
        access: impl FnOnce(&Folder) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let folder = Arc::clone(&self.0);
        let result = spawn_blocking(move || access(&folder)).await.map_err(Error::new)?;
        result.map_err(|error| describe(&self.0.path, &error))
    }
}

fn describe(folder: &Path, error: &io::Error) -> Error {
    Error::msg(format!("cannot use `{}`: {error}", folder.display()))
}

impl Store for FileStore {
    fn read<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Record>> {
        Box::pin(self.access(|folder| {
            let value = folder.read_view()?;
            Ok(Record { exited: folder.exited_runs(value.as_deref())?, value, floor: 0 })
        }))
    }

    fn swap<'a>(
        &'a self,
        _: &'a str,
        current: Option<&'a [u8]>,
        new: &'a [u8],
    ) -> BoxFuture<'a, Result<bool>> {
        let (current, new) = (current.map(<[u8]>::to_vec), new.to_vec());
        Box::pin(self.access(move |folder| folder.swap(current, &new)))
    }
}

impl Folder {
    fn open(path: &Path, run: u64) -> io::Result<Self> {
        fs::create_dir_all(path)?;

        // The file gets its name only once it is locked, or a reader could take the run for exited.
        let unlocked = path.join(format!("{run}.new"));
        let run_lock = File::create(&unlocked)?;
        run_lock.lock()?;
        fs::rename(unlocked, path.join(format!("{run}.run")))?;
        Ok(Self { path: path.to_owned(), run, _run_lock: run_lock })
    }

    fn read_view(&self) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path.join("view")) {
            // A power loss can leave an empty file.
            Ok(view) => Ok(Some(view).filter(|view| !view.is_empty())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Also removes the files of exited runs that the view no longer lists.
    fn exited_runs(&self, record: Option<&[u8]>) -> io::Result<BTreeSet<u64>> {
        // Someone may have emptied the runtime directory.
        fs::create_dir_all(&self.path)?;
        let view = View::decode(record).unwrap_or_default();

        let mut exited = BTreeSet::new();
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            let run = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".run"));
            let Some(run) = run.and_then(|run| run.parse().ok()) else { continue };
            if run == self.run
                || !File::open(&path).is_ok_and(|file| file.try_lock_shared().is_ok())
            {
                continue;
            }

            exited.insert(run);
            if view.holders.iter().all(|holder| holder.id.run != run) {
                fs::remove_file(path).discard("another node has removed it, or does so later");
            }
        }
        Ok(exited)
    }

    fn swap(&self, current: Option<Vec<u8>>, new: &[u8]) -> io::Result<bool> {
        // Waiting for the lock would block a thread for as long as its owner is frozen.
        let lock = File::create(self.path.join("swap"))?;
        lock.try_lock()?;
        if self.read_view()? != current {
            return Ok(false);
        }

        let next = self.path.join("view.new");
        fs::write(&next, new)?;
        fs::rename(next, self.path.join("view"))?;
        Ok(true)
    }
}
