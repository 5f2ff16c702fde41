//! Which nodes subscribe to each type of events, read from the directory.

use std::collections::{BTreeMap, BTreeSet};

use macula::directory::{NodeStatus, View};
use macula::identity::NodeId;

use crate::client::reply::NodeRef;

/// The begin of the name of each service that receives events.
const PREFIX: &str = "event:";
/// The key in the metadata of such a service for the types of its events.
pub(crate) const TYPE_KEY_METADATA: &str = "types";
/// The same for the type of their keys. Nodes of 0.1.0-beta have none.
pub(crate) const KEY_TYPE_METADATA: &str = "key";

/// The [keys](nebula::codec::type_key) of the types of an event on a node; `None` if values need names.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct EventTypeKeys {
    /// That of the event.
    pub(crate) event: Option<u64>,
    /// That of its key, together with the name of the field.
    pub(crate) key: Option<u64>,
}

/// A node with subscribers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SubscribingNode {
    pub(crate) node: NodeRef,
    pub(crate) types: EventTypeKeys,
    /// Whether its release does not tell the type of its keys, and does not know the times of events.
    pub(crate) is_older: bool,
    /// When its service was started, in milliseconds since the Unix epoch. A service that is started
    /// again is another subscriber.
    pub(crate) since: u64,
}

/// The subscribers of one type of events on other nodes, and the groups on all nodes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct SubscribingNodes {
    /// Sorted by id.
    pub(crate) nodes: Vec<SubscribingNode>,
    pub(crate) groups: BTreeSet<String>,
}

impl SubscribingNode {
    /// Whether events must be sent there with names.
    pub(crate) fn needs_names(&self, ours: EventTypeKeys) -> bool {
        let has_same_event = ours.event.is_some() && self.types.event == ours.event;
        !(has_same_event && (self.is_older || self.has_same_keys(ours)))
    }

    /// Whether keys have the same type there, as far as its release tells.
    fn has_same_keys(&self, ours: EventTypeKeys) -> bool {
        ours.key.is_some() && self.types.key == ours.key
    }

    /// The type that its events or, if they have names, their keys have on both nodes. Without one, it cannot compare
    /// the keys that are sent with them.
    pub(crate) fn common_type(&self, ours: EventTypeKeys) -> Option<u64> {
        match self.needs_names(ours) {
            false => ours.event,
            true => ours.key.filter(|_| self.has_same_keys(ours)),
        }
    }
}

/// The name of the service of a group's workers.
pub(crate) fn group_service(service: &str, group: &str) -> String {
    format!("{service}@{group}")
}

/// The name of the service of an event, and that of the group, in the name of the service of its workers.
pub(crate) fn group_of(service: &str) -> Option<(&str, &str)> {
    service.split_once('@')
}

/// Reads the subscribers of all events, by the name of their service. `only` restricts it to one.
pub(crate) fn read_subscribing_nodes(
    view: &View,
    this_node: NodeId,
    only: Option<&str>,
) -> BTreeMap<String, SubscribingNodes> {
    let mut all = BTreeMap::<String, SubscribingNodes>::new();
    let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    for record in records.filter(|record| record.status == NodeStatus::Serving) {
        for service in record.services.iter().filter(|known| known.name.starts_with(PREFIX)) {
            let (name, group) = match group_of(&service.name) {
                Some((name, group)) => (name, Some(group)),
                None => (&*service.name, None),
            };
            if only.is_some_and(|only| only != name) {
                continue;
            }
            let known = all.entry(name.to_owned()).or_default();
            if let Some(group) = group {
                known.groups.insert(group.to_owned());
            } else if record.node != this_node {
                let read = |key: &str| u64::from_str_radix(service.metadata.get(key)?, 16).ok();
                let types =
                    EventTypeKeys { event: read(TYPE_KEY_METADATA), key: read(KEY_TYPE_METADATA) };
                let node = NodeRef { id: record.node, name: record.name.as_str().into() };
                let (is_older, since) =
                    (service.metadata.get(KEY_TYPE_METADATA).is_none(), service.started);
                known.nodes.push(SubscribingNode { node, types, is_older, since });
            }
        }
    }
    all.values_mut().for_each(|known| known.nodes.sort_by_key(|other| other.node.id));
    all
}
