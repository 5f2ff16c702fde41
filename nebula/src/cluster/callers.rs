//! Looks up the names and tags of nodes that call this one, for
//! [`Context::caller`](crate::Context::caller).

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use macula::Mesh;
use macula::directory::NodeRecord;
use macula::identity::NodeId;
use macula::rpc::{HandlerError, Origin};
use nebula_util::discard::Discard as _;

use crate::contract::context::Caller;

/// A cache of the names and tags of calling nodes, by node id. Clones share the cache.
#[derive(Clone, Default)]
pub(crate) struct CallerDirectory(Arc<CallerTables>);

#[derive(Default)]
struct CallerTables {
    /// The nodes that were live at the last update.
    cache: ArcSwap<BTreeMap<NodeId, Arc<Caller>>>,
    /// Looks up a node in the mesh on a cache miss. Set once the local node has started.
    lookup: OnceLock<CallerLookup>,
}

type CallerLookup = Box<dyn Fn(&NodeId) -> Option<Arc<Caller>> + Send + Sync>;

impl CallerDirectory {
    /// Replaces the cached callers with the currently live nodes.
    pub(crate) fn store(&self, cache: BTreeMap<NodeId, Arc<Caller>>) {
        self.0.cache.store(Arc::new(cache));
    }

    /// Sets the function that looks up a node on a cache miss.
    pub(crate) fn set_lookup(
        &self,
        lookup: impl Fn(&NodeId) -> Option<Arc<Caller>> + Send + Sync + 'static,
    ) {
        self.0.lookup.set(Box::new(lookup)).discard("set only here");
    }

    /// Returns the caller with this id. Its name and tags are empty until its record has arrived.
    pub(crate) fn get(&self, id: NodeId) -> Arc<Caller> {
        self.0.cache.load().get(&id).cloned().unwrap_or_else(|| self.look_up(id))
    }

    /// Handles a cache miss. Misses occur for hidden nodes, because the cache lags behind the mesh's
    /// directory, and because a call may arrive after its node was evicted.
    #[cold]
    fn look_up(&self, id: NodeId) -> Arc<Caller> {
        let found = self.0.lookup.get().and_then(|find| find(&id));
        found.unwrap_or_else(|| Arc::new(Caller { id, name: "".into(), tags: [].into() }))
    }
}

/// Finds a member by its record, or a hidden node by its certificate.
pub(crate) fn find_caller(mesh: &Mesh, id: &NodeId) -> Option<Arc<Caller>> {
    if let Some(record) = mesh.record(id) {
        return Some(caller(&record));
    }
    let certified = &mesh.hidden_peer_certificate(id)?.id;
    let tags = certified.tags.iter().map(|tag| tag.as_str().into()).collect();
    Some(Arc::new(Caller { id: *id, name: certified.name.as_str().into(), tags }))
}

/// Returns the caller of a call through a hub, unless the hub has wrongly listed this node for it.
#[cold]
pub(crate) fn signed_caller(id: NodeId, origin: &Origin) -> Result<Arc<Caller>, HandlerError> {
    let Origin { name, tags, selector, recipient, .. } = origin;
    if !selector.is_empty()
        && !super::parse(selector)
            .is_ok_and(|selector| selector.matches(&recipient.0, &recipient.1))
    {
        return Err(HandlerError::Draining);
    }
    Ok(Arc::new(Caller {
        id,
        name: name.as_str().into(),
        tags: tags.iter().map(|tag| tag.as_str().into()).collect(),
    }))
}

/// Creates a caller from a node's record.
pub(crate) fn caller(record: &NodeRecord) -> Arc<Caller> {
    Arc::new(Caller {
        id: record.node,
        name: record.name.as_str().into(),
        tags: record.tags.iter().map(|tag| tag.as_str().into()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_missing_in_the_table_are_found_by_record() {
        let builder = crate::node::Node::builder("a").tag("web").cookie("of this test");
        let network = macula::MemoryNetwork::new(1);
        let node = builder.memory(network, "10.0.0.1:1".parse().unwrap()).start().await.unwrap();
        let callers = &node.server().callers;
        let cache = callers.get(node.id());
        assert_eq!((&*cache.name, cache.tags.len()), ("a", 1));
        callers.store(BTreeMap::new());
        assert_eq!(callers.get(node.id()), cache);
        let stranger = NodeId::from_bytes([7; 32]);
        assert_eq!((callers.get(stranger).id, &*callers.get(stranger).name), (stranger, ""));
    }
}
