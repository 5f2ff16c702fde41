//! The roster of a multicast call: the topology that applies, the voters and the missing nodes. It
//! is cached until the cluster changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use macula::identity::NodeId;
use macula::sync::Mutex;
use tokio::time::Instant;

use crate::client::calling_node::CallingNode;
use crate::client::plan::CallPlan;
use crate::client::reply::NodeRef;
use crate::client::reply::topology_mismatch::TopologyMismatch;
use crate::cluster::logic::conflict::hash_of;
use crate::cluster::logic::roster::Roster;
use crate::cluster::peer_topologies::PeerTopology;
use crate::cluster::{Selector, Topology, TopologyHash};

/// The number of selectors per method whose rosters are cached.
const MAX_CACHED: usize = 8;

#[derive(Debug)]
pub(crate) struct CallRoster {
    pub(crate) nodes: Roster,
    /// This node's topology, or else that of the providers.
    pub(crate) topology: Option<Arc<Topology>>,
    /// Set unless all topologies are known to declare the same voters.
    pub(crate) mismatch: Option<TopologyMismatch>,
    /// Since when the topology of some provider is being fetched.
    pub(crate) fetching_since: Option<Instant>,
    providers: Arc<[NodeRef]>,
    selector: Option<Selector>,
    /// The revision of the cluster, and the hash of this node's topology.
    version: (u64, Option<TopologyHash>),
}

/// The rosters of one method, newest first.
#[derive(Debug, Default)]
pub(crate) struct RosterCache(Mutex<VecDeque<Arc<CallRoster>>>);

impl CallRoster {
    /// Returns the roster for these providers, and starts to fetch their topologies if necessary.
    pub(crate) fn get(
        local_node: &CallingNode,
        plan: &CallPlan,
        selector: Option<&Selector>,
        providers: &Arc<[NodeRef]>,
    ) -> Arc<Self> {
        let version = (local_node.live.revision(), plan.topology.as_ref().map(|ours| ours.hash));
        let cache = plan.history.as_ref().map(|method| &method.rosters.0);
        let is_current = |it: &&Arc<Self>| {
            it.version == version
                && it.selector.as_ref() == selector
                && (Arc::ptr_eq(&it.providers, providers) || it.providers == *providers)
        };
        if let Some(roster) = cache.and_then(|cache| cache.lock().iter().find(is_current).cloned())
        {
            return roster;
        }
        let roster = Arc::new(Self::new(local_node, plan, selector, providers, version));
        if let Some(cache) = cache {
            let mut cache = cache.lock();
            cache.retain(|it| it.version == version);
            cache.truncate(MAX_CACHED - 1);
            cache.push_front(Arc::clone(&roster));
        }
        roster
    }

    fn new(
        local_node: &CallingNode,
        plan: &CallPlan,
        call_selector: Option<&Selector>,
        providers: &Arc<[NodeRef]>,
        version: (u64, Option<TopologyHash>),
    ) -> Self {
        let CallingNode { mesh, live, handle, .. } = local_node;
        let selector = call_selector.cloned().unwrap_or_else(Selector::any);
        let view = mesh.view();
        let mut topology = plan.topology.as_ref().map(|ours| Arc::clone(&ours.topology));
        let may_vote = |node: &&NodeRef| {
            let declares = |ours: &Arc<Topology>| {
                ours.tags_of(&node.name).is_some_and(|tags| selector.matches(&node.name, tags))
            };
            node.id != mesh.id() && topology.as_ref().is_none_or(declares)
        };
        let with_hash = |node: &NodeRef| Some((node.clone(), hash_of(&view, &node.id)?));
        let mut peer_hashes =
            Vec::from_iter(providers.iter().filter(may_vote).filter_map(with_hash));
        let mut holders = BTreeMap::<_, Vec<NodeId>>::new();
        for (node, hash) in peer_hashes.iter().filter(|(_, hash)| Some(*hash) != version.1) {
            holders.entry(*hash).or_default().push(node.id);
        }

        let mut differing = BTreeSet::from_iter(holders.keys().copied());
        let mut fetching_since = None;
        for (hash, holders) in holders {
            match live.topologies.get((mesh, handle), hash, holders) {
                PeerTopology::Known(other) => {
                    let first = topology.get_or_insert_with(|| Arc::clone(&other));
                    if first.configured(&selector) == other.configured(&selector) {
                        differing.remove(&hash);
                    }
                }
                PeerTopology::Pending(since) => fetching_since = fetching_since.max(Some(since)),
                PeerTopology::Unsupported => {}
            }
        }
        // Without a topology of its own, this node cannot say which side differs.
        if version.1.is_some() || differing.is_empty() {
            peer_hashes.retain(|(_, hash)| differing.contains(hash));
        }
        // The providers' topology may be about other nodes altogether.
        topology.take_if(|it| version.1.is_none() && it.configured(&selector).is_empty());
        let method = (plan.method.names().0, plan.method.wire_id());
        Self {
            nodes: live.roster(mesh, method, providers, &selector, topology.as_deref()),
            topology,
            mismatch: TopologyMismatch::compare(version.1, peer_hashes.into_iter()),
            fetching_since,
            providers: Arc::clone(providers),
            selector: call_selector.cloned(),
            version,
        }
    }

    pub(crate) fn declares(&self, name: &str) -> bool {
        self.topology.as_ref().is_some_and(|topology| topology.contains(name))
    }
}
