//! Reports which other clusters are reachable through bridges.

use std::collections::{BTreeMap, BTreeSet};

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::bridging::{CLUSTERS_METADATA, IMPORTS_PREFIX, in_cluster};
use nebula::extend::diagnostics::is_internal_service;
use nebula::extend::directory::ServiceRecord;

use crate::doctor::finding::{Finding, notice, passed};
use crate::doctor::ids::FindingId;
use crate::output::join_limited;

pub(crate) fn check_bridges(node: &Node) -> Vec<Finding> {
    let view = node.membership().view();
    let mut clusters = BTreeMap::<_, (BTreeSet<_>, BTreeMap<_, _>)>::new();
    for record in view.nodes().iter().filter_map(|node| node.record.as_deref()) {
        for (cluster, import) in record.services.iter().flat_map(imports) {
            let (services, bridges) = clusters.entry(cluster).or_default();
            services.insert(import);
            bridges.insert(record.node, &record.name);
        }
    }

    let findings = clusters.into_iter().map(|(cluster, (services, bridges))| {
        let mut names = Vec::from_iter(bridges.into_values());
        names.sort();
        let bridge_names = join_limited(&names, 4);
        let services = join_limited(services, 8);
        let text = format!("cluster `{cluster}` is reachable through {bridge_names}: {services}");
        match names.len() {
            1 => notice(FindingId::SingleBridge, text, "start a second bridge for redundancy"),
            _ => passed("bridges", text),
        }
    });
    findings.collect()
}

/// The imports that a bridge announces with this service, each with its cluster.
fn imports(service: &ServiceRecord) -> Vec<(&str, String)> {
    let entry = service.name.strip_prefix(IMPORTS_PREFIX);
    if let Some((event, _)) = entry.and_then(|entry| entry.split_once('@')) {
        let clusters = service.methods.iter().map(|method| method.name.as_str());
        let import = |cluster| format!("event {}", in_cluster(event, cluster));
        return clusters.map(|cluster| (cluster, import(cluster))).collect();
    }
    let cluster =
        service.metadata.get(CLUSTERS_METADATA).filter(|_| !is_internal_service(&service.name));
    Vec::from_iter(cluster.map(|cluster| (cluster, service.name.clone())))
}
