//! Finds the other nodes on this machine through the runtime directories.
//!
//! If no directory is usable, only local discovery fails. If a directory is removed, for example at
//! the end of a login session, and then recreated, the node publishes its address there again.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use nebula_util::sync::Mutex;
use nebula_util::text::Safe;

use super::program_file::current_program;
use super::{AddressFile, LocalError, RealmDir, RuntimeDir, local_realms};
use crate::identity::realm::DEFAULT_REALM;
use crate::identity::{FileError, NodeId};

/// Maximum attempts to create a directory that another node is concurrently removing.
const MAX_CREATE_ATTEMPTS: usize = 8;

/// The files of a node in the runtime directories, which are removed when it stops.
#[derive(Debug, Default)]
pub(crate) struct PublishedAddressFiles {
    published: Mutex<BTreeMap<RuntimeDir, AddressFile>>,
    /// The node has stopped. It is set before the files are removed.
    has_left: AtomicBool,
}

impl PublishedAddressFiles {
    /// Removes the files. No more are published afterwards.
    pub(crate) fn leave(&self) {
        self.has_left.store(true, SeqCst);
        self.published.lock().clear();
    }

    /// Returns whether this node's address file exists in this directory.
    fn is_published_in(&self, base: &RuntimeDir) -> bool {
        self.published.lock().get(base).is_some_and(AddressFile::is_present)
    }

    fn insert(&self, base: RuntimeDir, published: AddressFile) {
        let mut files = self.published.lock();
        if !self.has_left.load(SeqCst) {
            files.insert(base, published);
        }
    }
}

/// Caches the realms on this machine, which the error of every failing call may name.
#[derive(Debug)]
pub(crate) struct LocalRealms {
    configured_dir: Option<PathBuf>,
    listed: Mutex<Option<(Instant, Vec<String>)>>,
}

impl LocalRealms {
    const MAX_AGE: Duration = Duration::from_secs(1);

    pub(crate) fn new(configured_dir: Option<PathBuf>) -> Self {
        Self { configured_dir, listed: Mutex::default() }
    }

    pub(crate) fn get(&self) -> Vec<String> {
        let mut listed = self.listed.lock();
        listed.take_if(|(at, _)| at.elapsed() >= Self::MAX_AGE);
        let list = || (Instant::now(), local_realms(self.configured_dir.clone()));
        listed.get_or_insert_with(list).1.clone()
    }
}

/// Finds the other nodes of this machine.
#[derive(Debug)]
pub(crate) struct LocalDiscovery {
    /// The configured directory, if there is one.
    configured_dir: Option<PathBuf>,
    realm: String,
    /// None if this node is hidden.
    this_node: Option<(NodeId, SocketAddr)>,
    address_files: Arc<PublishedAddressFiles>,
    directories: BTreeMap<RuntimeDir, RealmDir>,
    /// The error that makes all directories unusable, set once it has been logged.
    failure: Option<String>,
    /// True in the default realm until a node of another program is found.
    should_log_other_program: bool,
}

impl LocalDiscovery {
    pub(crate) fn new(
        configured_dir: Option<PathBuf>,
        realm: &str,
        this_node: Option<(NodeId, SocketAddr)>,
        address_files: Arc<PublishedAddressFiles>,
    ) -> Self {
        let realm = realm.to_owned();
        let directories = BTreeMap::new();
        let should_log_other_program = realm == DEFAULT_REALM && this_node.is_some();
        Self {
            configured_dir,
            realm,
            this_node,
            address_files,
            directories,
            failure: None,
            should_log_other_program,
        }
    }

    /// Sets this node's address. The next listing publishes a changed one.
    pub(crate) fn set_addr(&mut self, addr: SocketAddr) {
        if let Some((_, published)) = &mut self.this_node
            && std::mem::replace(published, addr) != addr
        {
            self.address_files.published.lock().clear();
        }
    }

    /// Lists the live nodes by id, or none while no directory is usable. The files of members are
    /// not reread.
    pub(crate) fn live_peers(
        &mut self,
        is_member: impl Fn(&NodeId, SocketAddr) -> bool,
    ) -> Vec<(NodeId, SocketAddr)> {
        // After this node has stopped, its directory may be gone.
        if self.address_files.has_left.load(SeqCst) {
            return Vec::new();
        }

        let mut peers = BTreeMap::new();
        let mut failure = None;
        let mut has_usable_dir = false;
        let bases = RuntimeDir::all(self.configured_dir.clone());
        for base in bases.unwrap_or_else(|error| {
            failure = Some(error);
            Vec::new()
        }) {
            match self.peers(&base, &is_member) {
                Ok(found) => {
                    has_usable_dir = true;
                    peers.extend(found);
                }
                Err(error) => {
                    self.directories.remove(&base);
                    failure.get_or_insert(error);
                }
            }
        }

        // One usable directory is enough, and each failure is logged once.
        let failure = failure.filter(|_| !has_usable_dir).map(|failure| failure.to_string());
        if let Some(failure) =
            failure.as_ref().filter(|failure| self.failure.as_ref() != Some(failure))
        {
            tracing::warn!(
                target: "macula::join::local_peers",
                "local discovery failed, so nodes on this machine need seeds: {failure}; set \
                 MACULA_RUNTIME_DIR to a directory that this user can write to, or disable \
                 local discovery with `.local_discovery(false)`"
            );
        }
        self.failure = failure;

        if self.should_log_other_program && !peers.is_empty() {
            self.log_other_program();
        }
        peers.into_iter().collect()
    }

    /// Logs once that nodes of another program are in the default realm. Usually that is intended.
    fn log_other_program(&mut self) {
        let Some(this_program) = current_program() else { return };
        let mut programs = self.directories.values().flat_map(|directory| directory.programs());
        let Some((_, program)) = programs.find(|(_, program)| *program != this_program) else {
            return;
        };
        self.should_log_other_program = false;
        tracing::info!(
            target: "macula::join::local_peers",
            program = %Safe(&program),
            "nodes of another program share the realm `{DEFAULT_REALM}`, so the programs call \
             each other; give unrelated programs separate realms, such as \
             `.realm(\"{this_program}\")`"
        );
    }

    /// Returns the reason why no directory can be used.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the other nodes in this directory, and publishes the address of this node there.
    fn peers(
        &mut self,
        base: &RuntimeDir,
        is_member: impl Fn(&NodeId, SocketAddr) -> bool,
    ) -> Result<Vec<(NodeId, SocketAddr)>, LocalError> {
        let Some((id, addr)) = self.this_node else {
            let directory = RealmDir::existing(base, &self.realm)?;
            return directory.map_or(Ok(Vec::new()), |directory| directory.peers());
        };
        if !self.address_files.is_published_in(base) {
            let (directory, published) = self.publish_in(base, id, addr)?;
            self.address_files.insert(base.clone(), published);
            self.directories.insert(base.clone(), directory);
        }
        let directory = self.directories.get(base);
        directory.map_or(Ok(Vec::new()), |directory| directory.peers_skipping_members(is_member))
    }

    fn publish_in(
        &self,
        base: &RuntimeDir,
        id: NodeId,
        addr: SocketAddr,
    ) -> Result<(RealmDir, AddressFile), LocalError> {
        let mut attempts = 1;
        loop {
            let published = RealmDir::open(base, &self.realm)
                .and_then(|directory| directory.publish(id, addr).map(|file| (directory, file)));
            match published {
                // The last node that left has removed the directory.
                Err(LocalError::File(FileError::Access { source, .. }))
                    if source.kind() == ErrorKind::NotFound && attempts < MAX_CREATE_ATTEMPTS =>
                {
                    attempts += 1;
                }
                published => return published,
            }
        }
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::fs;

    use super::*;

    fn live(peers: &mut LocalDiscovery) -> Vec<(NodeId, SocketAddr)> {
        peers.live_peers(|_, _| false)
    }

    fn neighbours(base: &std::path::Path, n: u8) -> (LocalDiscovery, Arc<PublishedAddressFiles>) {
        let (address_files, id) =
            (Arc::new(PublishedAddressFiles::default()), NodeId::from_bytes([n; 32]));
        let this_node = Some((id, SocketAddr::from(([127, 0, 0, 1], n.into()))));
        (
            LocalDiscovery::new(Some(base.to_owned()), "r", this_node, Arc::clone(&address_files)),
            address_files,
        )
    }

    #[test]
    fn peers_find_each_other_again_when_the_directory_was_removed() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().join("run");
        let ((mut a, _a), (mut b, address_files)) = (neighbours(&base, 1), neighbours(&base, 2));
        assert_eq!((live(&mut a).len(), live(&mut b).len(), live(&mut a).len()), (0, 1, 1));
        fs::remove_dir_all(&base).unwrap();
        assert_eq!((live(&mut a).len(), live(&mut b).len(), live(&mut a).len()), (0, 1, 1));
        assert_eq!(a.failure(), None);
        address_files.leave();
        assert_eq!(
            (live(&mut b).len(), live(&mut a).len()),
            (0, 0),
            "a stopped node is not published again"
        );
        assert_eq!(fs::read_dir(base.join("r")).unwrap().count(), 1);
    }

    #[test]
    fn hidden_node_finds_others_and_leaves_no_file() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().join("run");
        let mut hidden = LocalDiscovery::new(
            Some(base.clone()),
            "r",
            None,
            Arc::<PublishedAddressFiles>::default(),
        );
        assert_eq!((live(&mut hidden), hidden.failure(), base.exists()), (Vec::new(), None, false));
        let (mut a, _a) = neighbours(&base, 1);
        live(&mut a);
        assert_eq!(live(&mut hidden).len(), 1);
        assert_eq!(fs::read_dir(base.join("r")).unwrap().count(), 1);
        assert_eq!(live(&mut a), []);
    }

    #[test]
    fn nodes_of_another_program_are_logged_only_in_the_default_realm() {
        let temp = tempfile::tempdir().unwrap();
        let named_in = |realm: &str| {
            let peers = |n| {
                let (address_files, id) = (Arc::default(), NodeId::from_bytes([n; 32]));
                let this_node = Some((id, SocketAddr::from(([127, 0, 0, 1], n.into()))));
                LocalDiscovery::new(Some(temp.path().to_owned()), realm, this_node, address_files)
            };
            let (mut a, mut b) = (peers(1), peers(2));
            assert_eq!((live(&mut a).len(), live(&mut b).len(), live(&mut a).len()), (0, 1, 1));
            let before = a.should_log_other_program;
            for entry in fs::read_dir(temp.path().join(realm)).unwrap() {
                let path = entry.unwrap().path();
                if path.extension().is_some_and(|kind| kind == "program") {
                    fs::write(path, "shop").unwrap();
                }
            }
            live(&mut a);
            (before, a.should_log_other_program)
        };
        assert_eq!(named_in(DEFAULT_REALM), (true, false));
        assert_eq!(named_in("shop"), (false, false));
    }

    #[test]
    fn unusable_runtime_directory_is_reported_until_it_can_be_used() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().join("run");
        fs::write(&base, "a file").unwrap();
        let (mut a, _place) = neighbours(&base, 1);
        assert_eq!(live(&mut a), []);
        assert!(a.failure().is_some_and(|failure| failure.contains("run")), "{:?}", a.failure());
        fs::remove_file(&base).unwrap();
        assert_eq!((live(&mut a).len(), a.failure()), (0, None));
        assert_eq!(live(&mut neighbours(&base, 2).0).len(), 1);
    }
}
