//! The arbiter of the nodes on an in-memory network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use macula::MemoryNetwork;
use nebula_util::sync::Mutex;

use super::Arbiter;
use crate::contract::error::{Error, Result};

/// One per network.
#[derive(Debug, Default)]
pub(crate) struct SimulatedStore {
    records: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The nodes that cannot reach the store.
    pub(crate) cut_off: Mutex<BTreeSet<SocketAddr>>,
}

/// One node's connection to the store.
pub(super) struct MemoryArbiter {
    store: Arc<SimulatedStore>,
    addr: SocketAddr,
}

impl MemoryArbiter {
    pub(super) fn connect(network: &MemoryNetwork, addr: SocketAddr) -> Self {
        Self { store: network.shared(), addr }
    }

    fn check_connection(&self) -> Result<()> {
        if self.store.cut_off.lock().contains(&self.addr) {
            return Err(Error::msg("the test has cut this node off from it"));
        }
        Ok(())
    }
}

impl Arbiter for MemoryArbiter {
    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.check_connection()?;
        Ok(self.store.records.lock().get(name).cloned())
    }

    async fn swap(&self, name: &str, current: Option<&[u8]>, new: &[u8]) -> Result<bool> {
        self.check_connection()?;
        let mut records = self.store.records.lock();
        let is_current = records.get(name).map(Vec::as_slice) == current;
        if is_current {
            records.insert(name.to_owned(), new.to_vec());
        }
        Ok(is_current)
    }
}
