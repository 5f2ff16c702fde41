//! Extends the snapshot by the nodes that should be live, but are not.

use std::collections::BTreeMap;
use std::time::Duration;

use macula::directory::NodeStatus;
use macula::identity::NodeId;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};

use super::LiveCluster;
use crate::cluster::logic::departures::Departure;
use crate::cluster::{NodeFacts, NodeInfo, Nodes, Topology};

impl LiveCluster {
    /// The snapshot, and one disconnected entry for each other name that is lost or declared. `now`
    /// is the time of the table of departures.
    pub(crate) fn nodes_with_absent(&self, topology: Option<&Topology>, now: Duration) -> Nodes {
        // The recorded view is read first, so that a node which departs meanwhile is in that view,
        // the snapshot or the table of departures.
        let recorded = self.recorded_view.load_full();
        let live = self.nodes();
        let departures = self.departures.lock().read_with_expired(now);

        // Three sources follow. Each knows more about a name, and so overwrites the earlier ones.
        // First, the nodes that the topology declares.
        let mut absent = BTreeMap::<&str, NodeFacts>::new();
        let declared_tags = |name: &str| topology.and_then(|topology| topology.tags_of(name));
        for name in topology.into_iter().flat_map(Topology::names) {
            let tags = declared_tags(name).cloned().unwrap_or_default();
            absent.insert(name, NodeFacts { tags, ..NodeFacts::new(placeholder_id(name), name) });
        }

        // The nodes that have just vanished, and may have no departure yet.
        for node in recorded.nodes().iter().filter(|node| live.get(node.id).is_none()) {
            let Some(record) = &node.record else { continue };
            if record.status == NodeStatus::Serving {
                let facts = NodeFacts::new(node.id, &record.name);
                absent.insert(&record.name, NodeFacts { tags: record.tags.clone(), ..facts });
            }
        }

        // The departed nodes that are lost or declared.
        for departure in &departures {
            let is_lost =
                departure.is_member() || (departure.may_still_run() && !departure.is_released());
            if is_lost || declared_tags(&departure.name).is_some() {
                absent.insert(&departure.name, last_facts(departure));
            }
        }

        let absent = absent.into_values().filter(|facts| live.by_name(&facts.name).is_none());
        let absent = absent.map(|facts| NodeInfo::new(NodeFacts { connected: false, ..facts }));
        Nodes::new(live.iter().chain(absent).collect())
    }
}

fn last_facts(departure: &Departure) -> NodeFacts {
    NodeFacts {
        tags: departure.tags.iter().cloned().collect(),
        services: departure.services.iter().cloned().collect(),
        last_seen: Some(departure.ago),
        addr: departure.addr,
        needs_relay: departure.needed_relay,
        is_relay: departure.was_relay,
        ..NodeFacts::new(departure.id, &departure.name)
    }
}

/// An id for a node whose key is unknown. It differs by name, because a snapshot has each id once.
fn placeholder_id(name: &str) -> NodeId {
    let mut id = [0; 32];
    id[24..].copy_from_slice(&fnv1a(FNV_OFFSET, name.as_bytes()).to_be_bytes());
    NodeId::from_bytes(id)
}
