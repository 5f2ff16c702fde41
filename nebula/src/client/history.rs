//! The history of the methods that a node calls: their latency, and the encodings that other nodes
//! take.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use macula::Mesh;
use macula::identity::NodeId;
use macula::sorted::SortedMap;
use macula::sync::Mutex;

use crate::client::attempt::encoding::NegotiatedEncoding;
use crate::client::candidates::call_batcher::CallBatcher;
use crate::client::latency::LatencyEstimate;
use crate::service::types::{NO_KEY, TypesKey};

/// The histories of all methods for which a node has clients, by wire id. A client keeps those of
/// its own methods.
#[derive(Debug, Default)]
pub(crate) struct MethodHistories(Mutex<SortedMap<u64, Arc<MethodHistory>>>);

impl MethodHistories {
    /// Returns the history of this method.
    pub(crate) fn get(&self, method: u64) -> Arc<MethodHistory> {
        Arc::clone(self.0.lock().entry(method).or_default())
    }
}

/// A node, and the key of the types of a client that calls it.
type EncodingKey = (NodeId, [u8; 8]);

/// The data that earlier calls of one method have left.
#[derive(Debug, Default)]
pub(crate) struct MethodHistory {
    pub(crate) latency: LatencyEstimate,
    pub(crate) batcher: CallBatcher,
    /// The encodings of nodes that do not take the first one, each with the incarnation of its
    /// node. Two clients of one method may have different types, so the encodings are kept for each
    /// key of types.
    encodings: Mutex<SortedMap<EncodingKey, (u64, NegotiatedEncoding)>>,
    has_encodings: AtomicBool,
}

impl MethodHistory {
    /// Returns the encoding that this node takes, if it has refused another one. After a restart of
    /// the node the first encoding is tried again.
    #[inline]
    pub(crate) fn encoding(
        &self,
        mesh: &Mesh,
        node: &NodeId,
        types: TypesKey,
    ) -> Option<NegotiatedEncoding> {
        if !self.has_encodings.load(Relaxed) {
            return None;
        }
        let (then, encoding) = *self.encodings.lock().get(&(*node, key_of(types)))?;
        (then == incarnation(mesh, node)).then_some(encoding)
    }

    /// Stores the encoding that a node takes.
    pub(crate) fn set_encoding(
        &self,
        mesh: &Mesh,
        node: NodeId,
        types: TypesKey,
        encoding: NegotiatedEncoding,
    ) {
        let mut encodings = self.encodings.lock();
        // Entries of nodes that have gone or were restarted are removed.
        encodings.retain(|(node, _), (then, _)| incarnation(mesh, node) == *then);
        encodings.insert((node, key_of(types)), (incarnation(mesh, &node), encoding));
        self.has_encodings.store(true, Relaxed);
    }
}

fn key_of(types: TypesKey) -> [u8; 8] {
    types.key().unwrap_or(NO_KEY)
}

/// Returns a number that changes with each start of the node.
fn incarnation(mesh: &Mesh, node: &NodeId) -> u64 {
    mesh.record(node).map_or(0, |record| record.incarnation)
}
