//! The fuzz target for lookups, listings and changes.

use std::collections::BTreeSet;
use std::time::Duration;

use macula::directory::{NodeRecord, NodeStatus};
use macula::identity::NodeId;
use macula_selector::Selector;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::hubs::protocol::{
    Details, Filter, Gap, Listed, Listing, Lookup, MethodFilter, NodeKind,
};
use super::hubs::unlisted::Unlisted;
use crate::fleets::watch::changes::{Changes, ChangesRequest};

const LEAF: NodeId = NodeId::from_bytes([1; 32]);
const HUB: NodeId = NodeId::from_bytes([2; 32]);

pub(crate) fn run(bytes: &[u8]) {
    if let Ok(Lookup { filter, .. }) = postcard::from_bytes(bytes) {
        let record = NodeRecord {
            node: LEAF,
            incarnation: 1,
            version: 1,
            name: "till-7".into(),
            tags: ["eu".into()].into(),
            addrs: Vec::new(),
            status: NodeStatus::Serving,
            services: Vec::new(),
            topology: None,
            optional: Default::default(),
        };
        let is_named =
            filter.names().is_none_or(|names| names.iter().any(|name| name.starts_with("till-7")));
        assert!(!filter.matches(&record) || is_named, "the index by name would miss a match");
    }
    drop(postcard::from_bytes::<ChangesRequest>(bytes));
    if let Ok(decoded) = postcard::from_bytes::<Changes>(bytes) {
        round_trip(&decoded);
    }
    if let Ok(decoded) = postcard::from_bytes::<Listing>(bytes) {
        round_trip(&decoded);
        assert!(decoded.unlisted.labels().count() <= bytes.len() + 256, "the labels are unbounded");
        let mut merged = listing();
        merged.merge(decoded);
        merged.remove_duplicates();
        assert!(merged.nodes.is_sorted_by_key(|node| &node.name));
        let ids = BTreeSet::from_iter(merged.nodes.iter().map(|node| node.id));
        assert_eq!(ids.len(), merged.nodes.len(), "a node is listed twice");
    }
}

fn round_trip<T: DeserializeOwned + PartialEq + Serialize>(value: &T) -> Vec<u8> {
    let bytes = postcard::to_vec(value).unwrap_or_default();
    assert!(
        postcard::from_bytes::<T>(&bytes).is_ok_and(|read| read == *value),
        "round trip failed"
    );
    bytes
}

fn listing() -> Listing {
    let details =
        Details { tags: ["eu".into()].into(), services: [("Till".into(), "1.4.0".into())].into() };
    let leaf = Listed {
        id: LEAF,
        name: "till-7".into(),
        hub: HUB,
        clock: 1000,
        signature: *b"a shape!",
        types: Some(*b"my types"),
        age: Duration::from_secs(60),
        idle_time: Duration::from_secs(3),
        round_trip: Some(Duration::from_millis(20)),
        details: Some(Box::new(details)),
    };
    let gap = Gap { hub: "hub-2".into(), reason: "lost".into(), is_transient: true };
    Listing {
        nodes: vec![leaf],
        is_truncated: true,
        reasons: [("till-8".into(), "draining".into())].into(),
        missing: ["till-9".into()].into(),
        hubs: [(HUB, "hub-1".into())].into(),
        gaps: [(NodeId::from_bytes([3; 32]), gap)].into(),
        ..Listing::default()
    }
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let lookup = |kind, filter| {
        let method = Some(MethodFilter {
            service: "Till".into(),
            name: "open".into(),
            signatures: vec![*b"a shape!"],
            version: Some("^1.4".into()),
        });
        round_trip(&Lookup {
            kind,
            method,
            filter,
            limit: 1024,
            is_for_leaf: true,
            pings: true,
            awaits_slow_hubs: false,
            tries_all: false,
        })
    };
    let unlisted = Unlisted {
        clones: ["till-7".into()].into(),
        unjoined_hubs: ["hub-3".into()].into(),
        unnamed_replicas: 1,
    };
    let selector: Selector = "&eu @till-7".parse().expect("the selector is valid");
    vec![
        lookup(NodeKind::Leaves, Filter::Selector(selector.clone())),
        lookup(NodeKind::Leaves, Filter::Names(["till-7".into(), "till-8".into()].into())),
        lookup(NodeKind::Members, Filter::Node(HUB)),
        round_trip(&listing()),
        round_trip(&ChangesRequest { selector, since: Some(7) }),
        round_trip(&Changes {
            version: 9,
            changed: Some([LEAF].into()),
            attached: listing().nodes.into_iter().map(|leaf| (8, leaf)).collect(),
            summary: Listing { nodes: Vec::new(), ..listing() },
        }),
        round_trip(&Listing { unlisted, ..Listing::default() }),
    ]
}
