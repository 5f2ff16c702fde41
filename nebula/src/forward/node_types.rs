//! The types keys of the nodes behind a forwarder.
//!
//! A caller negotiates its encoding with the forwarder as if it were one node. During an upgrade the
//! nodes differ, and reject a call whose caller has not checked their replies. The forwarder
//! remembers that, and skips them.

use std::collections::BTreeMap;

use macula::Mesh;
use macula::identity::NodeId;
use nebula_util::sync::Mutex;

use super::Target;

/// The maximum number of cached keys. The cache is cleared when it is full.
const MAX_CACHED: usize = 4096;

/// The keys that nodes have reported, by node and method.
#[derive(Debug, Default)]
pub(super) struct NodeTypes(Mutex<BTreeMap<(NodeId, u64), ReportedKey>>);

#[derive(Clone, Copy, Debug)]
struct ReportedKey {
    key: [u8; 8],
    /// The incarnation and version of the node's record, which change when its services do.
    record: Option<(u64, u64)>,
}

fn record_version(mesh: &Mesh, node: &NodeId) -> Option<(u64, u64)> {
    mesh.record(node).map(|record| (record.incarnation, record.version))
}

impl NodeTypes {
    pub(super) fn get(&self, mesh: &Mesh, target: &Target) -> Option<[u8; 8]> {
        let reported = *self.0.lock().get(&(target.node, target.method))?;
        (reported.record == record_version(mesh, &target.node)).then_some(reported.key)
    }

    pub(super) fn insert(&self, mesh: &Mesh, target: &Target, key: [u8; 8]) {
        let reported = ReportedKey { key, record: record_version(mesh, &target.node) };
        let mut keys = self.0.lock();
        if keys.len() >= MAX_CACHED {
            keys.clear();
        }
        keys.insert((target.node, target.method), reported);
    }
}
