//! The subscribing nodes of each event type, read from the directory.
//!
//! A node with subscriptions of the type `Sold` advertises the service `event:Sold`, and a worker
//! of the queue group `billing` advertises `event:Sold@billing`. The metadata of the service has
//! the node's *type keys*, fingerprints by which a publisher decides whether it can send the
//! compact encoding or needs field names.

use std::collections::{BTreeMap, BTreeSet};

use macula::directory::{NodeRecord, NodeStatus, ServiceRecord, View};
use macula::identity::NodeId;

use crate::call::reply::NodeRef;
use crate::contract::wire_keys::{FROM_LEAVES_METADATA, KEY_TYPE_METADATA, TYPE_KEY_METADATA};
use crate::events::wire::leaf_protocol::RELAYED;

/// The name prefix of services that receive events.
pub(crate) const EVENT_SERVICE_PREFIX: &str = "event:";

/// The [type keys](nebula::codec::type_key) of an event on a node; `None` if values need field
/// names.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct EventTypeKeys {
    /// The type key of the event.
    pub(crate) event: Option<u64>,
    /// The type key of the event's key, combined with the field name.
    pub(crate) key: Option<u64>,
}

/// A node with subscribers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SubscribingNode {
    pub(crate) node: NodeRef,
    pub(crate) type_keys: EventTypeKeys,
    /// The start time of the node's receiving service, in milliseconds since the Unix epoch. A
    /// restarted service is a new subscriber.
    pub(crate) started_at_ms: u64,
}

/// The remote subscribers of one event type, and its queue groups on all nodes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct SubscribingNodes {
    /// Sorted by id.
    pub(crate) nodes: Vec<SubscribingNode>,
    pub(crate) groups: BTreeSet<String>,
}

impl EventTypeKeys {
    /// The placeholder that both a hub and its subscribers use for the events of leaves, whose type
    /// the hub does not know.
    pub(crate) const RELAYED: Self = Self { event: Some(RELAYED), key: Some(RELAYED) };
}

impl SubscribingNode {
    fn from_record(record: &NodeRecord, service: &ServiceRecord) -> Self {
        let read = |key: &str| u64::from_str_radix(service.metadata.get(key)?, 16).ok();
        Self {
            node: NodeRef { id: record.node, name: record.name.as_str().into() },
            type_keys: EventTypeKeys {
                event: read(TYPE_KEY_METADATA),
                key: read(KEY_TYPE_METADATA),
            },
            started_at_ms: service.started,
        }
    }

    /// Stands for whichever hub a leaf is attached to.
    pub(crate) fn any_hub() -> Self {
        let node = NodeRef { id: NodeId::from_bytes([0; 32]), name: "the cluster".into() };
        let type_keys = EventTypeKeys::default();
        Self { node, type_keys, started_at_ms: 0 }
    }

    /// Whether events for this subscriber must be encoded with field names.
    pub(crate) fn needs_field_names(&self, local: EventTypeKeys) -> bool {
        let has_same_event = local.event.is_some() && self.type_keys.event == local.event;
        !(has_same_event && self.has_same_key_type(local))
    }

    /// Whether the subscriber advertises the same key type.
    fn has_same_key_type(&self, local: EventTypeKeys) -> bool {
        local.key.is_some() && self.type_keys.key == local.key
    }

    /// The type key that both nodes share. This is the event type's, or the key type's if events
    /// are sent with field names. Without a shared type key, the subscriber cannot compare the
    /// event keys that it receives.
    pub(crate) fn shared_type_key(&self, local: EventTypeKeys) -> Option<u64> {
        if self.needs_field_names(local) {
            local.key.filter(|_| self.has_same_key_type(local))
        } else {
            local.event
        }
    }
}

/// The service name for a queue group's workers.
pub(crate) fn group_service(service: &str, group: &str) -> String {
    format!("{service}@{group}")
}

/// Splits a worker service name into the event's service name and the group name.
pub(crate) fn split_group_service(service: &str) -> Option<(&str, &str)> {
    service.split_once('@')
}

/// Reads the subscribers of one type that accept the events of leaves, including this node.
pub(crate) fn read_subscribers_of_leaves(view: &View, event_service: &str) -> SubscribingNodes {
    let is_wanted = |event: &str, service: &ServiceRecord| {
        event == event_service && service.metadata.get(FROM_LEAVES_METADATA).is_some()
    };
    let mut all = read_subscribing_nodes(view, None, is_wanted);
    let mut subscribers = all.remove(event_service).unwrap_or_default();
    subscribers.nodes.iter_mut().for_each(|node| node.type_keys = EventTypeKeys::RELAYED);
    subscribers
}

/// Reads the subscribers and groups of all event types, by the service name of the type.
/// `is_wanted` filters the services, and gets that name and the service. The subscriptions of
/// `this_node` are left out, but its groups are not.
pub(crate) fn read_subscribing_nodes(
    view: &View,
    this_node: Option<NodeId>,
    is_wanted: impl Fn(&str, &ServiceRecord) -> bool,
) -> BTreeMap<String, SubscribingNodes> {
    let mut all = BTreeMap::<String, SubscribingNodes>::new();
    for record in view.nodes().iter().filter_map(|node| node.record.as_deref()) {
        // While this node drains, its own workers still handle its events.
        let is_local = Some(record.node) == this_node;
        if record.status != NodeStatus::Serving && !is_local {
            continue;
        }

        for service in &record.services {
            let (event, group) = split_group_service(&service.name).unzip();
            let event = event.unwrap_or(&service.name);
            if !event.starts_with(EVENT_SERVICE_PREFIX) || !is_wanted(event, service) {
                continue;
            }
            let subscribers = all.entry(event.to_owned()).or_default();
            match group {
                Some(group) => drop(subscribers.groups.insert(group.to_owned())),
                None if is_local => {}
                None => subscribers.nodes.push(SubscribingNode::from_record(record, service)),
            }
        }
    }

    all.values_mut().for_each(|subscribers| subscribers.nodes.sort_by_key(|other| other.node.id));
    all
}
