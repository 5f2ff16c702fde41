//! Caches the providers of each method, and those among them that a selector or an id chooses.
//!
//! Guarantee: a list is used only while no record of its providers has changed, and a selection by
//! labels only while no label has. Until then, the cost of a lookup does not grow with their number.
//!
//! An entry keeps the `Arc` of the view's provider list from which it was built, and is valid while
//! the current view has the same `Arc`.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use macula::directory::{NodeRecord, Provider, View};
use macula::identity::NodeId;
use nebula_util::collect::CollectMap as _;
use nebula_util::sync::Mutex;

use crate::call::reply::NodeRef;
use crate::cluster::Selector;

/// Bounds the cached selectors of one list, because a program may build a selector from the
/// arguments of each call.
const MAX_SELECTORS: usize = 256;

/// What the providers of a call depend on, besides the view.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ProviderKey {
    /// The wire id.
    pub(crate) method: u64,
    /// The signature key that a provider must serve, or `None` for any.
    pub(crate) signature: Option<[u8; 8]>,
    /// Whether a provider may also serve that signature without its trailing optional arguments.
    pub(crate) accepts_shorter: bool,
    /// Whether the local service accepts the call.
    pub(crate) includes_local: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ProviderCache(ArcSwap<BTreeMap<ProviderKey, Arc<ProviderList>>>);

#[derive(Debug)]
pub(crate) struct ProviderList {
    /// The list of the view in which the nodes were found.
    source: Arc<[Provider]>,
    /// Sorted by name, like their subsets.
    pub(crate) nodes: Arc<[NodeRef]>,
    by_id: OnceLock<BTreeMap<NodeId, Arc<[NodeRef]>>>,
    by_selector: Mutex<HashMap<Selector, Selection>>,
}

#[derive(Debug)]
struct Selection {
    nodes: Arc<[NodeRef]>,
    /// The revision of the labels, if the selector has any.
    revision: Option<u64>,
}

impl ProviderCache {
    /// Passes the providers to `choose`, after calling `find` if they are not cached. Returns `None`
    /// if the view lists no provider, because nothing would then invalidate the entry.
    #[inline]
    pub(crate) fn with<T>(
        &self,
        view: &View,
        key: ProviderKey,
        find: impl FnOnce() -> Vec<NodeRef>,
        choose: impl FnOnce(&ProviderList) -> T,
    ) -> Option<T> {
        let source = view.provider_list(key.method)?;
        Some(match self.0.load().get(&key).filter(|list| Arc::ptr_eq(&list.source, source)) {
            Some(list) => choose(list),
            None => choose(&self.insert(view, key, source, find())),
        })
    }

    /// Stores a list in a copy of the map, and evicts the methods without a provider. If two calls
    /// race, one entry may be lost, and is then computed again.
    #[cold]
    fn insert(
        &self,
        view: &View,
        key: ProviderKey,
        source: &Arc<[Provider]>,
        nodes: Vec<NodeRef>,
    ) -> Arc<ProviderList> {
        let list = Arc::new(ProviderList {
            source: Arc::clone(source),
            nodes: nodes.into(),
            by_id: OnceLock::new(),
            by_selector: Mutex::default(),
        });

        let mut lists = BTreeMap::clone(&self.0.load());
        lists.retain(|key, _| view.provider_list(key.method).is_some());
        lists.insert(key, Arc::clone(&list));
        self.0.store(Arc::new(lists));
        list
    }
}

impl ProviderList {
    /// The provider with this id, or an empty list.
    pub(crate) fn with_id(&self, id: &NodeId) -> Arc<[NodeRef]> {
        let index = || self.nodes.iter().map(|node| (node.id, [node.clone()].into())).collect_map();
        self.by_id.get_or_init(index).get(id).cloned().unwrap_or_default()
    }

    /// The providers that match the selector. `revision` must have been read before `matches` runs.
    pub(crate) fn matching(
        &self,
        selector: &Selector,
        revision: Option<u64>,
        view: &View,
        matches: impl Fn(&NodeRecord) -> bool,
    ) -> Arc<[NodeRef]> {
        let mut by_selector = self.by_selector.lock();
        if let Some(cached) = by_selector.get(selector).filter(|cached| cached.revision == revision)
        {
            return Arc::clone(&cached.nodes);
        }

        if by_selector.len() >= MAX_SELECTORS {
            by_selector.clear();
        }
        let matches = |node: &&NodeRef| {
            let record = view.node(&node.id).and_then(|node| node.record.as_deref());
            record.is_some_and(&matches)
        };
        let nodes = self.nodes.iter().filter(matches).cloned().collect();
        by_selector.insert(selector.clone(), Selection { nodes: Arc::clone(&nodes), revision });
        nodes
    }
}

#[cfg(test)]
mod tests {
    use macula::directory::{MethodRecord, NodeStatus, NodeView, ServiceRecord};

    use super::*;
    use crate::cluster::tag;

    /// A node that serves these methods.
    fn serving(n: u8, methods: &[u64]) -> NodeView {
        let id = NodeId::from_bytes([n; 32]);
        let method = |id: &u64| MethodRecord { name: id.to_string(), id: *id, key: [0; 8] };
        let methods = methods.iter().map(method).collect();
        let service = ServiceRecord { name: "s".into(), methods, ..ServiceRecord::default() };
        let record = NodeRecord {
            node: id,
            incarnation: 1,
            version: 1,
            name: n.to_string(),
            tags: [format!("shard-{n}")].into(),
            addrs: Vec::new(),
            status: NodeStatus::Serving,
            services: vec![service],
            topology: None,
            optional: Default::default(),
        };
        NodeView { id, addr: ([10, 0, 0, n], 1).into(), record: Some(Arc::new(record)) }
    }

    fn node(n: u8) -> NodeRef {
        NodeRef { id: NodeId::from_bytes([n; 32]), name: n.to_string().into() }
    }

    fn key(method: u64) -> ProviderKey {
        ProviderKey {
            method,
            signature: Some([0; 8]),
            accepts_shorter: true,
            includes_local: false,
        }
    }

    #[test]
    fn list_is_kept_until_a_provider_changes() {
        let cache = ProviderCache::default();
        let lookup = |view: &View, key, found: u8| {
            cache.with(view, key, || vec![node(found)], |list| list.nodes[0].clone())
        };

        let view = View::of([serving(1, &[1]), serving(2, &[2])]);
        assert_eq!(lookup(&view, key(1), 1), Some(node(1)));
        assert_eq!(lookup(&view, key(2), 2), Some(node(2)));
        assert_eq!(lookup(&view.clone(), key(1), 9), Some(node(1)), "the list must be cached");
        let other_signature = ProviderKey { signature: Some([9; 8]), ..key(1) };
        assert_eq!(lookup(&view, other_signature, 9), Some(node(9)));

        let rebuilt = View::of([serving(2, &[2])]);
        assert_eq!(lookup(&rebuilt, key(1), 9), None, "the method has no provider");
        assert_eq!(lookup(&rebuilt, key(2), 9), Some(node(9)));
        assert_eq!(cache.0.load().len(), 1, "the entries without a provider must be evicted");
    }

    #[test]
    fn subsets_are_cached_within_a_bound() {
        let (cache, view) =
            (ProviderCache::default(), View::of([serving(1, &[1]), serving(2, &[1])]));
        let check = |list: &ProviderList| {
            assert_eq!(*list.with_id(&node(2).id), [node(2)]);
            assert_eq!(*list.with_id(&node(3).id), []);

            let matching = |selector: Selector| {
                let matches = |record: &NodeRecord| selector.matches(&record.name, &record.tags);
                list.matching(&selector, None, &view, matches)
            };
            let first = matching(tag("shard-1"));
            assert_eq!(*first, [node(1)]);
            assert!(Arc::ptr_eq(&first, &matching(tag("shard-1"))));
            for shard in 3..1000 {
                assert_eq!(*matching(tag(format!("shard-{shard}"))), []);
            }
            assert!(list.by_selector.lock().len() <= MAX_SELECTORS);
        };
        cache.with(&view, key(1), || vec![node(1), node(2)], check).unwrap();
    }
}
