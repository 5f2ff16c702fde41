//! Builds the routing map. These functions are pure: the caller passes all state.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula::directory::{NodeRecord, NodeStatus};
use macula::identity::NodeId;
use nebula_util::fnv::method_id;

use super::{NodeState, Route, RouteCell, RouteMethod, RouteNode, Routes, RoutesSource};
use crate::cluster::{Selector, Topology};

/// The maximum number of columns. Nodes of the topology have priority.
const MAX_NODES: usize = 1024;
/// The maximum number of rows. Methods that this process knows have priority.
const MAX_METHODS: usize = 4096;

/// One node's view of the cluster.
#[derive(Debug)]
pub(crate) struct LiveRoutesInput<'a> {
    /// The name of this node.
    pub(crate) node: &'a str,
    /// The id of this node.
    pub(crate) local_id: NodeId,
    /// Whether it has joined its cluster.
    pub(crate) joined: bool,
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
#[derive(Clone, Debug)]
pub(crate) struct KnownMethod {
    pub(crate) service: String,
    pub(crate) method: String,
    /// The type hashes that this process can call the method with.
    pub(crate) keys: Vec<[u8; 8]>,
    pub(crate) selector: Option<Selector>,
}

/// A live node.
#[derive(Clone, Debug)]
pub(crate) struct LiveNode {
    pub(crate) id: NodeId,
    /// `None` until the record has arrived.
    pub(crate) record: Option<Arc<NodeRecord>>,
    /// Whether the node is unresponsive.
    pub(crate) is_unresponsive: bool,
}

/// Builds the map from configuration only. `node` is the local node's name, if any.
pub(crate) fn configured(
    node: Option<&str>,
    topology: &Topology,
    methods: Vec<RouteMethod>,
) -> Routes {
    let names: Vec<&str> = topology.names().collect();
    let columns = names.iter().take(MAX_NODES).map(|name| RouteNode {
        name: (*name).to_owned(),
        tags: topology.tags_of(name).cloned().unwrap_or_default(),
        state: if node == Some(name) { NodeState::Itself } else { NodeState::Declared },
        declared: Some(true),
        ids: BTreeSet::new(),
    });
    let nodes: Vec<RouteNode> = columns.collect();
    let methods: BTreeMap<_, _> = methods
        .into_iter()
        .map(|method| ((method.service, method.method), method.selector))
        .collect();
    let rows = methods.len();
    let methods = methods.into_iter().take(MAX_METHODS).map(|((service, method), selector)| {
        let is_selected = |node: &RouteNode| {
            selector.as_ref().is_none_or(|selector| selector.matches(&node.name, &node.tags))
        };
        let cell =
            |node| if is_selected(node) { RouteCell::Expected } else { RouteCell::NotServed };
        let cells = nodes.iter().map(cell).collect();
        Route { service, method, selector: selector.as_ref().map(Selector::to_string), cells }
    });
    Routes {
        view: RoutesSource::Configured,
        node: node.map(str::to_owned),
        joined: true,
        off_topology: node.is_some_and(|node| !topology.contains(node)),
        methods: methods.collect(),
        nodes_left_out: names.len().saturating_sub(nodes.len()),
        methods_left_out: rows.saturating_sub(MAX_METHODS),
        nodes,
    }
}

/// A column of the routing map: the nodes that share a name, and their methods.
#[derive(Debug, Default)]
struct NodeColumn<'a> {
    members: Vec<&'a LiveNode>,
    /// The type hashes of the methods that its nodes serve, by wire id.
    serving: BTreeMap<u64, BTreeSet<[u8; 8]>>,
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
            selector: known.and_then(|k| k.selector.as_ref()).map(Selector::to_string),
            cells: columns.iter().map(cell).collect(),
        }
    });
    Routes {
        view: RoutesSource::Live,
        node: Some(input.node.to_owned()),
        joined: input.joined,
        off_topology: input.topology.is_some_and(|topology| !topology.contains(input.node)),
        nodes,
        methods: methods.collect(),
        nodes_left_out,
        methods_left_out,
    }
}

/// Removes the column of a hidden node, which does not appear in its own view.
pub(crate) fn without_hidden_node(mut routes: Routes, node: &str) -> Routes {
    let is_listed = |column: &RouteNode| column.name != node || !column.ids.is_empty();
    if let Some(index) = routes.nodes.iter().position(|column| !is_listed(column)) {
        routes.nodes.remove(index);
        for method in &mut routes.methods {
            method.cells.remove(index);
        }
    }
    routes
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
            column.serving.entry(method.id).or_default().insert(method.key);
        }
    }
    (columns, omitted)
}

/// Returns the methods by service and name, and the number of omitted methods.
fn rows<'a>(input: &'a LiveRoutesInput<'_>) -> (MethodRows<'a>, usize) {
    let mut rows = BTreeMap::new();
    let mut omitted = BTreeSet::new();
    for known in &input.methods {
        let names = (known.service.as_str(), known.method.as_str());
        if rows.len() < MAX_METHODS {
            rows.insert(names, Some(known));
        } else {
            omitted.insert(names);
        }
    }
    for service in input.nodes.iter().filter_map(LiveNode::serving_record).flat_map(|r| &r.services)
    {
        for method in &service.methods {
            let names = (service.name.as_str(), method.name.as_str());
            // Calls use the id: a method whose name does not match its id cannot be called.
            if rows.contains_key(&names) || method.id != method_id(names.0, names.1) {
                continue;
            }
            if rows.len() < MAX_METHODS {
                rows.insert(names, None);
            } else {
                omitted.insert(names);
            }
        }
    }
    (rows, omitted.len())
}

impl LiveRoutesInput<'_> {
    fn route_node(&self, name: &str, column: &NodeColumn<'_>) -> RouteNode {
        let declared = self.topology.and_then(|topology| topology.tags_of(name));
        let mut states: BTreeSet<_> = column.members.iter().map(|m| self.state(m)).collect();
        if column.members.is_empty() && name == self.node {
            states.insert(NodeState::Itself);
        }
        let absent = if self.joined { NodeState::Down } else { NodeState::Unknown };
        // A node's record is more recent than the topology, so it takes precedence.
        let records = column.members.iter().filter_map(|member| member.record.as_ref());
        let tags = records.map(|record| &record.tags).next().or(declared);
        RouteNode {
            name: name.to_owned(),
            tags: tags.cloned().unwrap_or_default(),
            state: states.iter().next_back().copied().unwrap_or(absent),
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
            tags.is_some_and(|tags| selector.matches(name, tags))
        });
        let has_record = name == self.node || column.members.iter().any(|m| m.record.is_some());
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
