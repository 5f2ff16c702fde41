//! The types keys of the nodes behind a forwarder.
//!
//! A caller negotiates its encoding with the forwarder as if it were one node. During an upgrade the
//! nodes differ, so the forwarder sends a call only to nodes whose replies the caller has checked.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::{DeadlineBudget, Headers, Request, RpcError};
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::Target;

/// The maximum number of cached keys. The cache is cleared when it is full.
const MAX_CACHED: usize = 4096;
/// A key that no method has, so that a node rejects the request and replies with its own key.
const PROBE_KEY: [u8; 8] = *b"\0probe\0\0";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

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

    /// Returns `None` if the node does not reply. The call's own attempt then reports why.
    pub(super) async fn get_or_probe(
        &self,
        mesh: &Mesh,
        target: &Target,
        budget: DeadlineBudget,
    ) -> Option<[u8; 8]> {
        if let Some(key) = self.get(mesh, target) {
            return Some(key);
        }
        let request = Request {
            method: target.method,
            key: PROBE_KEY,
            body: Bytes::new(),
            headers: Headers::new(),
            term: DeadlineBudget::fixed(budget.deadline().min(Instant::now() + PROBE_TIMEOUT)),
            moved: None,
            sent: None,
            leave_if_silent: true,
            is_paced: false,
        };
        let Err(RpcError::Incompatible { theirs }) =
            mesh.call_to(target.node, request).await.result
        else {
            return None;
        };
        self.insert(mesh, target, theirs);
        Some(theirs)
    }
}
