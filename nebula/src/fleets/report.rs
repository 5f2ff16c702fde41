//! What a hub reports about its leaves. The size of a report does not grow with their number.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use macula::HUB;
use macula::Mesh;
use macula::identity::NodeId;
use macula::trust::Certificate;
use nebula_util::collect::CollectMap as _;

use crate::cluster::short_name;
use crate::contract::info::is_internal_service;
use crate::node::report::HubReport;

const MAX_SERVICES: usize = 64;
const MAX_METHODS: usize = 32;

/// Returns `None` unless this node is a hub. The report has the services that the most leaves
/// serve.
pub(super) fn report(mesh: &Mesh) -> Option<HubReport> {
    let has_hub_tag = mesh.record(&mesh.id()).is_some_and(|record| record.tags.contains(HUB));
    if !has_hub_tag || mesh.is_hidden() {
        return None;
    }

    // For each service name: the number of leaves that serve it, and the first leaf's record of it.
    let attached = mesh.leaves();
    let mut counts = BTreeMap::new();
    for service in attached.iter().flat_map(|leaf| &leaf.record().services) {
        if !is_internal_service(&service.name) {
            let (count, _) = counts.entry(&service.name).or_insert((0_usize, service));
            *count += 1;
        }
    }

    let mut services = Vec::from_iter(counts.into_values());
    services.sort_by_key(|(count, _)| Reverse(*count));
    let services = services.into_iter().take(MAX_SERVICES).map(|(_, service)| {
        let methods = service.methods.iter().take(MAX_METHODS).map(|method| method.name.clone());
        (service.name.clone(), methods.collect())
    });

    let (leaves, capacity) = mesh.leaf_count();
    Some(HubReport {
        leaves,
        capacity,
        is_accepting: mesh.accepts_leaves(),
        services: services.collect_map(),
    })
}

/// The certificates of attached leaves whose name or key is `name`, each with the leaves that hold
/// it, because a whole fleet may share one. They are followed by at most one certificate that only
/// covers `name`, or has it as its short name.
pub(super) fn leaf_certificates(mesh: &Mesh, name: &str) -> Vec<(Certificate, Vec<NodeId>)> {
    let mut holders = BTreeMap::new();
    let mut covering = None;
    for node in mesh.leaves().iter().map(|leaf| leaf.record().node) {
        let Some(certificate) = mesh.hidden_peer_certificate(&node) else { continue };
        let Certificate { id, key, issued, .. } = &*certificate;
        let group = || (Certificate::clone(&certificate), Vec::new());
        if id.name == name || key == name {
            let (_, leaves) = holders.entry((key.clone(), *issued)).or_insert_with(group);
            leaves.push(node);
        } else if covering.is_none() && (id.covers(name) || short_name(&id.name) == name) {
            covering = Some((Certificate::clone(&certificate), vec![node]));
        }
    }
    holders.into_values().chain(covering).collect()
}
