//! Builds the routing map. These functions are pure: the caller passes all state.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula::directory::{NodeRecord, NodeStatus};
use macula::identity::NodeId;
use nebula_util::fnv::method_id;

use super::{NodeState, Route, RouteCell, RouteNode, Routes};
use crate::cluster::{Selector, Topology};

/// The maximum number of columns. Nodes of the topology have priority.
const MAX_NODES: usize = 1024;
/// The maximum number of rows. Methods that this process knows have priority.
const MAX_METHODS: usize = 4096;

/// One node's view of the cluster.
pub(crate) struct LiveRoutesInput<'a> {
    /// The name of this node.
    pub(crate) node: &'a str,
    /// The id of this node.
    pub(crate) local_id: NodeId,
    /// Whether it has joined its cluster.
    pub(crate) joined: bool,
    /// A hidden node has no column of its own.
    pub(crate) is_hidden: bool,
    pub(crate) topology: Option<&'a Topology>,
    /// The methods that this process serves or calls.
    pub(crate) methods: Vec<KnownMethod>,
    /// The wire ids of the methods that this node accepts calls for.
    pub(crate) local_methods: BTreeSet<u64>,
    /// The live nodes, including this one.
    pub(crate) nodes: Vec<LiveNode>,
    /// The wire ids of the methods that each node of the topology has served, by name, unless the
    /// node has left gracefully.
    pub(crate) previously_served: BTreeMap<String, BTreeSet<u64>>,
}

/// A method whose attributes are known.
pub(crate) struct KnownMethod {
    pub(crate) service: String,
    pub(crate) method: String,
    /// The type hashes that this process can call the method with.
    pub(crate) keys: Vec<[u8; 8]>,
    pub(crate) selector: Option<Selector>,
}

/// A live node.
pub(crate) struct LiveNode {
    pub(crate) id: NodeId,
    /// `None` until the record has arrived.
    pub(crate) record: Option<Arc<NodeRecord>>,
    /// Whether the node is unresponsive.
    pub(crate) is_unresponsive: bool,
}

/// A column of the routing map: the nodes that share a name, and their methods.
#[derive(Default)]
struct NodeColumn<'a> {
    members: Vec<&'a LiveNode>,
    /// The type hashes of the methods that its nodes serve, by wire id.
    serving: BTreeMap<u64, Vec<[u8; 8]>>,
}

/// The rows of the map by service and method, each with its attributes if they are known.
type MethodRows<'a> = BTreeMap<(&'a str, &'a str), Option<&'a KnownMethod>>;

/// Builds the map from the state of a node.
pub(crate) fn live(input: &LiveRoutesInput<'_>) -> Routes {
    let (columns, nodes_left_out) = columns(input);
    let (rows, methods_left_out) = rows(input);
    let nodes = columns.iter().map(|(name, column)| input.route_node(name, column)).collect();
    let methods = rows.into_iter().map(|((service, method), known)| {
        let id = method_id(service, method);
        let cell = |(name, column): (&String, &NodeColumn<'_>)| input.cell(id, known, name, column);
        Route {
            service: service.to_owned(),
            method: method.to_owned(),
            selector: known.and_then(|known| known.selector.as_ref()).map(Selector::to_string),
            cells: columns.iter().map(cell).collect(),
        }
    });
    Routes {
        node: input.node.to_owned(),
        joined: input.joined,
        off_topology: input.topology.is_some_and(|topology| !topology.contains(input.node)),
        nodes,
        methods: methods.collect(),
        nodes_left_out,
        methods_left_out,
    }
}

/// Returns the nodes by full name, and the number of omitted nodes.
fn columns<'a>(input: &'a LiveRoutesInput<'_>) -> (BTreeMap<String, NodeColumn<'a>>, usize) {
    let mut columns: BTreeMap<String, NodeColumn<'a>> = BTreeMap::new();
    let mut omitted = 0;
    columns.entry(input.node.to_owned()).or_default();

    for name in input.topology.iter().flat_map(|topology| topology.names()) {
        if columns.len() < MAX_NODES || columns.contains_key(name) {
            columns.entry(name.to_owned()).or_default();
        } else {
            omitted += 1;
        }
    }

    for member in &input.nodes {
        let name = match &member.record {
            Some(record) => record.name.clone(),
            None => member.id.short(),
        };
        if columns.len() >= MAX_NODES && !columns.contains_key(&name) {
            omitted += 1;
            continue;
        }

        let column = columns.entry(name).or_default();
        column.members.push(member);
        let Some(record) = member.serving_record().filter(|_| member.id != input.local_id) else {
            continue;
        };
        for method in record.services.iter().flat_map(|service| &service.methods) {
            column.serving.entry(method.id).or_default().push(method.key);
        }
    }

    if input.is_hidden {
        columns.retain(|name, column| name != input.node || !column.members.is_empty());
    }
    (columns, omitted)
}

/// Returns the methods by service and name, and the number of omitted methods.
fn rows<'a>(input: &'a LiveRoutesInput<'_>) -> (MethodRows<'a>, usize) {
    let mut rows = BTreeMap::new();
    let mut omitted = BTreeSet::new();

    let known = input.methods.iter().map(|known| ((&*known.service, &*known.method), Some(known)));
    let records = input.nodes.iter().filter_map(LiveNode::serving_record);
    let announced = records.flat_map(|record| &record.services).flat_map(|service| {
        // Calls use the id: a method whose name does not match its id cannot be called.
        let methods = service.methods.iter();
        let callable = methods.filter(|method| method.id == method_id(&service.name, &method.name));
        callable.map(|method| ((&*service.name, &*method.name), None))
    });

    for (names, attributes) in known.chain(announced) {
        if rows.len() < MAX_METHODS {
            rows.entry(names).or_insert(attributes);
        } else if !rows.contains_key(&names) {
            omitted.insert(names);
        }
    }
    (rows, omitted.len())
}

impl LiveRoutesInput<'_> {
    fn route_node(&self, name: &str, column: &NodeColumn<'_>) -> RouteNode {
        let declared = self.topology.and_then(|topology| topology.tags_of(name));
        let best = column.members.iter().map(|member| self.state(member)).max();
        let absent = if name == self.node {
            NodeState::Itself
        } else if self.joined {
            NodeState::Down
        } else {
            NodeState::Unknown
        };

        // A node's record is more recent than the topology, so it takes precedence.
        let records = column.members.iter().filter_map(|member| member.record.as_ref());
        let tags = records.map(|record| &record.tags).next().or(declared);
        RouteNode {
            name: name.to_owned(),
            tags: tags.cloned().unwrap_or_default(),
            state: best.unwrap_or(absent),
            declared: self.topology.map(|_| declared.is_some()),
            ids: column.members.iter().map(|member| member.id).collect(),
        }
    }

    fn state(&self, member: &LiveNode) -> NodeState {
        match &member.record {
            _ if member.id == self.local_id => NodeState::Itself,
            None => NodeState::Unknown,
            Some(record) if record.status != NodeStatus::Serving => NodeState::Draining,
            Some(_) if member.is_unresponsive => NodeState::Silent,
            Some(_) => NodeState::Up,
        }
    }

    fn cell(
        &self,
        id: u64,
        known: Option<&KnownMethod>,
        name: &str,
        column: &NodeColumn<'_>,
    ) -> RouteCell {
        if name == self.node && self.local_methods.contains(&id) {
            return RouteCell::Local;
        }
        match (column.serving.get(&id), known) {
            (Some(served_keys), Some(known))
                if !known.keys.iter().any(|key| served_keys.contains(key)) =>
            {
                return RouteCell::Incompatible;
            }
            (Some(_), _) => return RouteCell::Available,
            (None, _) => {}
        }

        let is_expected = known.and_then(|known| known.selector.as_ref()).is_some_and(|selector| {
            let tags = self.topology.and_then(|topology| topology.tags_of(name));
            tags.is_some_and(|tags| selector.without_labels().matches(name, tags))
        });
        let has_record =
            name == self.node || column.members.iter().any(|member| member.record.is_some());
        if has_record {
            if is_expected { RouteCell::WorkerDown } else { RouteCell::NotServed }
        } else if !column.members.is_empty() || !self.joined {
            // The node is live but its record has not arrived, or this node has not joined yet.
            RouteCell::Unknown
        } else if is_expected
            || self.previously_served.get(name).is_some_and(|ids| ids.contains(&id))
        {
            RouteCell::Down
        } else {
            RouteCell::NotServed
        }
    }
}

impl LiveNode {
    /// The node's record, if the node accepts calls.
    fn serving_record(&self) -> Option<&NodeRecord> {
        self.record.as_deref().filter(|record| record.status == NodeStatus::Serving)
    }
}
