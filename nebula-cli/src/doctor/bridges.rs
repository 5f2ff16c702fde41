//! Reports which other clusters are reachable through bridges.

use std::collections::{BTreeMap, BTreeSet};

use nebula::Node;
use nebula::bridging::CLUSTERS_METADATA;
use nebula::diagnostics::is_internal_service;

use super::finding::{Finding, notice, passed};
use crate::output::join_limited;

pub(super) fn check_bridges(node: &Node) -> Vec<Finding> {
    let view = node.mesh().view();
    let mut clusters = BTreeMap::<_, (BTreeSet<_>, BTreeMap<_, _>)>::new();
    for record in view.nodes().iter().filter_map(|node| node.record.as_deref()) {
        for service in record.services.iter().filter(|it| !is_internal_service(&it.name)) {
            let Some(cluster) = service.metadata.get(CLUSTERS_METADATA) else { continue };
            let (services, bridges) = clusters.entry(cluster).or_default();
            services.insert(&service.name);
            bridges.insert(record.node, &record.name);
        }
    }
    let findings = clusters.into_iter().map(|(cluster, (services, bridges))| {
        let names = Vec::from_iter(bridges.into_values());
        let (through, services) =
            (join_limited(&names, 4), join_limited(&Vec::from_iter(services), 8));
        let text = format!("cluster `{cluster}` is reachable through {through}: {services}");
        match names.len() {
            1 => notice("bridges", text, "start a second bridge for redundancy"),
            _ => passed("bridges", text),
        }
    });
    findings.collect()
}
