mod drawn;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula::directory::{MethodRecord, NodeRecord, NodeStatus, ServiceRecord};
use macula::identity::NodeId;
use nebula_util::fnv::method_id;

use super::build::{self, KnownMethod, LiveNode, LiveRoutesInput};
use super::*;
use crate::cluster::{Selector, Topology, tag};

fn id(byte: u8) -> NodeId {
    NodeId::from_bytes([byte; 32])
}

fn topology() -> Topology {
    let topology = Topology::new().node("a@h1", ["db"]).unwrap();
    topology.node("b@h2", ["db", "eu"]).unwrap().node("c@h3", ["web"]).unwrap()
}

fn known(name: &str, selector: Option<Selector>) -> KnownMethod {
    let (service, method) = name.split_once('.').unwrap();
    KnownMethod { service: service.into(), method: method.into(), keys: vec![[1; 8]], selector }
}

fn wire_id(name: &str) -> u64 {
    let (service, method) = name.split_once('.').unwrap();
    method_id(service, method)
}

/// A live node that serves these methods.
fn member(number: u8, name: &str, tags: &[&str], methods: &[&str]) -> LiveNode {
    let service = |name: &&str| {
        let (service, method) = name.split_once('.').unwrap();
        let method = MethodRecord { name: method.into(), id: wire_id(name), key: [1; 8] };
        let (name, methods) = (service.into(), vec![method]);
        ServiceRecord { name, methods, ..ServiceRecord::default() }
    };
    let record = NodeRecord {
        node: id(number),
        incarnation: 1,
        version: 1,
        name: name.into(),
        tags: tags.iter().map(|tag| tag.to_string()).collect(),
        addrs: Vec::new(),
        status: NodeStatus::Serving,
        services: methods.iter().map(service).collect(),
        topology: None,
        optional: Default::default(),
    };
    LiveNode { id: id(number), record: Some(record.into()), is_unresponsive: false }
}

fn change(member: &mut LiveNode, with: impl FnOnce(&mut NodeRecord)) {
    with(Arc::make_mut(member.record.as_mut().unwrap()));
}

/// The node `a@h1` in a cluster of one, without services.
fn alone(topology: Option<&Topology>) -> LiveRoutesInput<'_> {
    LiveRoutesInput {
        node: "a@h1",
        local_id: id(1),
        joined: true,
        is_hidden: false,
        topology,
        methods: Vec::new(),
        local_methods: BTreeSet::new(),
        nodes: vec![member(1, "a@h1", &["db"], &[])],
        previously_served: BTreeMap::new(),
    }
}

fn rows(map: &Routes) -> Vec<String> {
    map.methods.iter().map(|row| format!("{}.{}", row.service, row.method)).collect()
}

/// Three methods on three nodes. One node is down, and one does not serve a method that is expected
/// there.
fn cluster(topology: &Topology) -> LiveRoutesInput<'_> {
    LiveRoutesInput {
        methods: vec![
            known("Users.put", Some(tag("db"))),
            known("Pages.show", Some(tag("web"))),
            known("Users.find", None),
        ],
        local_methods: [wire_id("Users.find"), wire_id("Users.put")].into(),
        nodes: vec![
            member(1, "a@h1", &["db"], &["Users.find", "Users.put"]),
            member(3, "c@h3", &["web"], &["Users.find", "Jobs.run"]),
        ],
        ..alone(Some(topology))
    }
}

#[test]
fn map_has_sorted_rows_and_the_state_on_each_node() {
    // MAP-01
    let topology = topology();
    let map = build::live(&cluster(&topology));
    assert_eq!(rows(&map), ["Jobs.run", "Pages.show", "Users.find", "Users.put"]);
    let names: Vec<_> = map.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, ["a@h1", "b@h2", "c@h3"]);
    use RouteCell::*;
    let cells: Vec<_> = map.methods.iter().map(|row| row.cells.as_slice()).collect();
    assert_eq!(
        cells,
        [
            [NotServed, NotServed, Available],
            [NotServed, NotServed, WorkerDown],
            [Local, NotServed, Available],
            [Local, Down, NotServed],
        ]
    );
    assert_eq!(map.cell("Users", "put", "b@h2"), Some(Down));
    assert_eq!((map.cell("Users", "put", "b"), map.cell("Users", "pat", "b@h2")), (None, None));
    let states: Vec<_> = map.nodes.iter().map(|node| node.state).collect();
    assert_eq!(states, [NodeState::Itself, NodeState::Down, NodeState::Up]);
    assert_eq!(map.methods[3].selector.as_deref(), Some("&db"));
}

#[test]
fn map_without_methods_says_that_none_were_found() {
    // MAP-02
    let map = build::live(&alone(None));
    assert!(map.methods.is_empty());
    assert_eq!(
        map.to_string(),
        "Routes, live\n0 methods on 1 node, as seen by a@h1\n\nno methods found: there are no \
         providers and no clients\n"
    );
}

#[test]
fn map_warns_first_if_the_node_is_not_in_the_topology() {
    // MAP-04
    let topology = topology();
    let map = build::live(&LiveRoutesInput { node: "x@h9", local_id: id(9), ..cluster(&topology) });
    assert!(map.off_topology);
    let text = map.to_string();
    let (before, graph) = text.split_once('┌').unwrap();
    assert!(before.contains("\nthis node is not in the topology"), "{text}");
    assert!(graph.contains("x  (this node, not in the topology)"), "{text}");
    // Without a topology, no node is reported as undeclared.
    let map = build::live(&LiveRoutesInput { topology: None, ..cluster(&topology) });
    assert!(!map.off_topology && map.nodes.iter().all(|node| node.declared.is_none()));
}

#[test]
fn map_shows_other_nodes_as_unknown_before_the_join() {
    // MAP-07. The methods on this node are known anyway.
    let topology = topology();
    let map = build::live(&LiveRoutesInput {
        joined: false,
        nodes: vec![member(1, "a@h1", &["db"], &["Users.find", "Users.put"])],
        ..cluster(&topology)
    });
    assert_eq!(
        map.to_string(),
        "Routes, live
3 methods on 3 nodes, as seen by a@h1
this node has not joined its cluster, so the other nodes' state is unknown

┌ a  &db  (this node)
│ ┌ b  &db &eu
│ │ ┌ c  &web
│ │ │
│ │ │  Pages.show  &web
◉ │ │  Users.find
◉ │ │  Users.put   &db

◉ served here  │ not served  │ unknown: this node has not joined
"
    );
    assert_eq!(map.cell("Users", "put", "b@h2"), Some(RouteCell::Unknown));
    assert_eq!(map.nodes[1].state, NodeState::Unknown);
    // The state of a live node is also unknown until its record arrives.
    let map = build::live(&LiveRoutesInput {
        nodes: vec![LiveNode { id: id(7), record: None, is_unresponsive: false }],
        ..cluster(&topology)
    });
    let text = map.to_string();
    assert_eq!(map.cell("Users", "put", "0707070707"), Some(RouteCell::Unknown));
    assert!(text.contains("(services not announced yet, not in the topology)"), "{text}");
}

#[test]
fn map_text_marks_draining_unresponsive_idle_and_equally_named_nodes() {
    let topology = topology();
    let mut leaving = member(4, "b@h2", &["db"], &["Users.put"]);
    change(&mut leaving, |record| record.status = NodeStatus::Draining);
    let mut input = LiveRoutesInput {
        nodes: vec![
            member(1, "a@h1", &["db"], &["Users.put"]),
            leaving,
            LiveNode { is_unresponsive: true, ..member(5, "c@h3", &[], &["Users.put"]) },
            member(6, "c@h4", &[], &[]),
            member(7, "c@h4", &[], &[]),
        ],
        ..cluster(&topology)
    };
    input.methods.truncate(1);
    let text = build::live(&input).to_string();
    assert!(text.contains("│ ┌ b  &db  (shutting down)\n"), "{text}");
    assert!(text.contains("│ │ ┌ c@h3  (unresponsive)\n"), "{text}");
    assert!(
        text.contains("┌ c@h4  (2 nodes with this name, not in the topology, serves nothing)\n"),
        "{text}"
    );
    // A draining node counts as missing, whereas an unresponsive node can still be called.
    assert!(text.contains("\n◉ ○ ● │  Users.put  &db\n"), "{text}");
    let coloured = format!("{:#}", build::live(&input));
    assert!(coloured.contains("\u{1b}[32m◉\u{1b}[0m \u{1b}[33m○\u{1b}[0m"), "{coloured:?}");
    assert!(coloured.contains("\u{1b}[2mc@h4\u{1b}[0m"), "an idle node is grey: {coloured:?}");
    let mut plain = coloured;
    for code in ["0", "1", "2", "31", "32", "33", "36"] {
        plain = plain.replace(&format!("\u{1b}[{code}m"), "");
    }
    assert_eq!(plain, text);
}

#[test]
fn map_shows_methods_of_a_crashed_node_as_down() {
    let topology = topology();
    let previously_served = [("b@h2".to_owned(), [wire_id("Jobs.run")].into())].into();
    let map = build::live(&LiveRoutesInput { previously_served, ..cluster(&topology) });
    assert_eq!(map.cell("Jobs", "run", "b@h2"), Some(RouteCell::Down));
    assert_eq!(map.cell("Users", "find", "b@h2"), Some(RouteCell::NotServed));
}

#[test]
fn map_ignores_methods_whose_name_does_not_match_their_id() {
    let mut liar = member(2, "liar", &[], &["Users.find"]);
    change(&mut liar, |record| record.services[0].methods[0].id ^= 1);
    let map = build::live(&LiveRoutesInput {
        methods: vec![known("Users.put", None)],
        nodes: vec![liar],
        ..alone(None)
    });
    assert_eq!(rows(&map), ["Users.put"]);
}

#[test]
fn map_limits_nodes_and_methods() {
    let names: Vec<String> = (0..5000).map(|i| format!("S.m{i:04}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let many = (0..1100u16).map(|i| {
        let mut member = member(0, &format!("n{i:04}"), &[], &[]);
        member.id = NodeId::from_bytes([i.to_be_bytes(); 16].concat().try_into().unwrap());
        member
    });
    let nodes = many.chain([member(250, "z", &[], &names)]).collect();
    let input = LiveRoutesInput { nodes, methods: vec![known("Users.put", None)], ..alone(None) };
    let map = build::live(&input);
    assert_eq!((map.nodes.len(), map.methods.len()), (1024, 4096));
    // This node and the methods it knows are always included.
    assert_eq!(map.cell("Users", "put", "a@h1"), Some(RouteCell::NotServed));
    assert_eq!((map.nodes_left_out, map.methods_left_out), (1102 - 1024, 5001 - 4096));
    let text = map.to_string();
    assert!(text.contains("\n5001 methods on 1102 nodes"));
    assert!(text.contains("\nand 78 more nodes not shown\nand 905 more methods"));
}
