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

use super::local::{AddressFile, LocalError, RealmDir, RuntimeDir};
use super::program_file::own_program;
use crate::identity::realm::DEFAULT_REALM;
use crate::identity::{FileError, NodeId};
use crate::sync::Mutex;
use crate::text::Safe;

/// Maximum attempts to create a directory that another node is concurrently removing.
const ATTEMPTS: usize = 8;

/// The files of a node in the runtime directories, which are removed when it stops.
#[derive(Debug, Default)]
pub(crate) struct OwnAddressFiles {
    published: Mutex<BTreeMap<RuntimeDir, AddressFile>>,
    /// The node has stopped. It is set before the files are removed.
    has_left: AtomicBool,
}

impl OwnAddressFiles {
    /// Removes the files. No more are published afterwards.
    pub(crate) fn leave(&self) {
        self.has_left.store(true, SeqCst);
        self.published.lock().clear();
    }

    /// Returns whether this node's address file exists in this directory.
    fn is_in(&self, base: &RuntimeDir) -> bool {
        self.published.lock().get(base).is_some_and(AddressFile::is_present)
    }

    fn take(&self, base: RuntimeDir, published: AddressFile) {
        let mut files = self.published.lock();
        if !self.has_left.load(SeqCst) {
            files.insert(base, published);
        }
    }
}

/// Finds the other nodes of this machine.
#[derive(Debug)]
pub(crate) struct LocalDiscovery {
    /// The configured directory, if there is one.
    given: Option<PathBuf>,
    realm: String,
    /// None if this node is hidden.
    itself: Option<(NodeId, SocketAddr)>,
    place: Arc<OwnAddressFiles>,
    directories: BTreeMap<RuntimeDir, RealmDir>,
    /// The error that makes all directories unusable, set once it has been logged.
    fault: Option<String>,
    /// True in the default realm until a node of another program is found.
    checks_programs: bool,
}

impl LocalDiscovery {
    pub(crate) fn new(
        given: Option<PathBuf>,
        realm: &str,
        itself: Option<(NodeId, SocketAddr)>,
        place: Arc<OwnAddressFiles>,
    ) -> Self {
        let (realm, directories) = (realm.to_owned(), BTreeMap::new());
        let checks_programs = realm == DEFAULT_REALM && itself.is_some();
        Self { given, realm, itself, place, directories, fault: None, checks_programs }
    }

    /// Lists the live nodes by id, or none while no directory is usable. The files of members are
    /// not reread.
    pub(crate) fn live_peers(
        &mut self,
        is_member: impl Fn(&NodeId, SocketAddr) -> bool,
    ) -> Vec<(NodeId, SocketAddr)> {
        // After this node has stopped, its directory may be gone.
        if self.place.has_left.load(SeqCst) {
            return Vec::new();
        }
        let (mut peers, mut fault, mut is_seen) = (BTreeMap::new(), None, false);
        let bases = RuntimeDir::all(self.given.clone());
        for base in bases.unwrap_or_else(|error| {
            fault = Some(error);
            Vec::new()
        }) {
            match self.peers(&base, &is_member) {
                Ok(found) => {
                    is_seen = true;
                    peers.extend(found);
                }
                Err(error) => {
                    self.directories.remove(&base);
                    fault.get_or_insert(error);
                }
            }
        }
        let fault = fault.filter(|_| !is_seen).map(|fault| fault.to_string());
        if let Some(fault) = fault.as_ref().filter(|fault| self.fault.as_ref() != Some(fault)) {
            tracing::warn!(
                target: "macula::join::local_peers",
                "local discovery failed, so nodes on this machine need seeds: {fault}; set \
                 MACULA_RUNTIME_DIR to a directory that this user can write to, or disable \
                 local discovery with `.local_discovery(false)`"
            );
        }
        self.fault = fault;
        if self.checks_programs && !peers.is_empty() {
            self.log_other_program();
        }
        peers.into_iter().collect()
    }

    /// Logs once that nodes of another program are in the default realm. Usually that is intended.
    fn log_other_program(&mut self) {
        let Some(own) = own_program() else { return };
        let mut programs = self.directories.values().flat_map(|directory| directory.programs());
        let Some((_, program)) = programs.find(|(_, program)| *program != own) else { return };
        self.checks_programs = false;
        tracing::info!(
            target: "macula::join::local_peers",
            program = %Safe(&program),
            "nodes of another program share the realm `{DEFAULT_REALM}`, so the programs call \
             each other; give unrelated programs separate realms, such as `.realm(\"{own}\")`"
        );
    }

    /// Returns the reason why no directory can be used.
    pub(crate) fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// Returns the other nodes in this directory, and publishes the address of this node there.
    fn peers(
        &mut self,
        base: &RuntimeDir,
        is_member: impl Fn(&NodeId, SocketAddr) -> bool,
    ) -> Result<Vec<(NodeId, SocketAddr)>, LocalError> {
        let Some(itself) = self.itself else {
            let directory = RealmDir::existing(base, &self.realm)?;
            return directory.map_or(Ok(Vec::new()), |directory| directory.peers());
        };
        if !self.place.is_in(base) {
            let (directory, published) = self.enter(base, itself)?;
            self.place.take(base.clone(), published);
            self.directories.insert(base.clone(), directory);
        }
        let directory = self.directories.get(base);
        directory.map_or(Ok(Vec::new()), |directory| directory.peers_skipping_members(is_member))
    }

    fn enter(
        &self,
        base: &RuntimeDir,
        (id, addr): (NodeId, SocketAddr),
    ) -> Result<(RealmDir, AddressFile), LocalError> {
        let mut attempts = 1;
        loop {
            let entered = RealmDir::open(base, &self.realm)
                .and_then(|directory| directory.publish(id, addr).map(|file| (directory, file)));
            match entered {
                // The last node that left has removed the directory.
                Err(LocalError::File(FileError::Access { source, .. }))
                    if source.kind() == ErrorKind::NotFound && attempts < ATTEMPTS =>
                {
                    attempts += 1;
                }
                entered => return entered,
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

    fn neighbours(base: &std::path::Path, n: u8) -> (LocalDiscovery, Arc<OwnAddressFiles>) {
        let (place, id) = (Arc::new(OwnAddressFiles::default()), NodeId::from_bytes([n; 32]));
        let itself = Some((id, SocketAddr::from(([127, 0, 0, 1], n.into()))));
        (LocalDiscovery::new(Some(base.to_owned()), "r", itself, Arc::clone(&place)), place)
    }

    #[test]
    fn peers_find_each_other_again_when_the_directory_was_removed() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().join("run");
        let ((mut a, _a), (mut b, place)) = (neighbours(&base, 1), neighbours(&base, 2));
        assert_eq!((live(&mut a).len(), live(&mut b).len(), live(&mut a).len()), (0, 1, 1));
        fs::remove_dir_all(&base).unwrap();
        assert_eq!((live(&mut a).len(), live(&mut b).len(), live(&mut a).len()), (0, 1, 1));
        assert_eq!(a.fault(), None);
        place.leave();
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
        let mut hidden =
            LocalDiscovery::new(Some(base.clone()), "r", None, Arc::<OwnAddressFiles>::default());
        assert_eq!((live(&mut hidden), hidden.fault(), base.exists()), (Vec::new(), None, false));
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
                let (place, id) = (Arc::default(), NodeId::from_bytes([n; 32]));
                let itself = Some((id, SocketAddr::from(([127, 0, 0, 1], n.into()))));
                LocalDiscovery::new(Some(temp.path().to_owned()), realm, itself, place)
            };
            let (mut a, mut b) = (peers(1), peers(2));
            assert_eq!((live(&mut a).len(), live(&mut b).len(), live(&mut a).len()), (0, 1, 1));
            let before = a.checks_programs;
            for entry in fs::read_dir(temp.path().join(realm)).unwrap() {
                let path = entry.unwrap().path();
                if path.extension().is_some_and(|kind| kind == "program") {
                    fs::write(path, "shop").unwrap();
                }
            }
            live(&mut a);
            (before, a.checks_programs)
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
        assert!(a.fault().is_some_and(|fault| fault.contains("run")), "{:?}", a.fault());
        fs::remove_file(&base).unwrap();
        assert_eq!((live(&mut a).len(), a.fault()), (0, None));
        assert_eq!(live(&mut neighbours(&base, 2).0).len(), 1);
    }
}
