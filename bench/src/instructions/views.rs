//! Measures updates of directory views of several sizes.

use std::hint::black_box;
use std::sync::Arc;

use harness::Failure;
use macula::directory::{MethodRecord, NodeRecord, NodeStatus, NodeView, ServiceRecord, View};
use macula::identity::NodeId;

/// The number of methods of each node. All nodes serve the first method.
const METHODS: u64 = 10;

/// `news-N` applies one new record to a view of N nodes; `rebuild-N` rebuilds that view.
/// `methods-N` is like `news-N`, but each node serves methods that no other node has.
///
/// # Errors
/// The name is invalid.
pub fn count(name: &str, times: u32) -> Result<(), Failure> {
    let unknown = || format!("unknown operation `{name}`");
    let (what, nodes) = name.split_once('-').ok_or_else(unknown)?;
    // The number of distinct method sets: nodes `n` and `n + kinds` serve the same methods.
    let kinds = if what == "methods" { u64::MAX } else { 10 };
    let node = |n| node(n, kinds);
    let nodes: Vec<_> = (0..nodes.parse()?).map(node).collect();
    let view = View::of(nodes.iter().cloned());
    let changed = nodes.len() as u64 / 2;
    for _ in 0..times {
        match what {
            "news" | "methods" => {
                let node = node(changed);
                drop(black_box(view.after([(node.id, Some(node))].into())));
            }
            _ => drop(black_box(View::of(nodes.iter().cloned()))),
        }
    }
    Ok(())
}

fn node(n: u64, kinds: u64) -> NodeView {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&n.to_be_bytes());
    let id = NodeId::from_bytes(id);
    let method = |at| MethodRecord {
        name: format!("method-{at}"),
        id: if at == 0 { 0 } else { n % kinds * METHODS + at },
        key: [7; 8],
    };
    let service = ServiceRecord {
        name: "service".into(),
        version: "1".into(),
        methods: (0..METHODS).map(method).collect(),
        ..ServiceRecord::default()
    };
    let record = NodeRecord {
        node: id,
        incarnation: 1,
        version: 1,
        name: format!("node-{n}"),
        tags: ["tag".to_owned()].into(),
        addrs: Vec::new(),
        status: NodeStatus::Serving,
        services: vec![service],
        topology: None,
        optional: Default::default(),
    };
    NodeView { id, addr: ([10, 0, 0, 1], 1).into(), record: Some(Arc::new(record)) }
}
