//! Computes the services that a bridge offers in one realm, based on the other realm's service
//! directory.
//!
//! `directory.rs` calls these functions in two steps. `exported` and `imported` list the sources:
//! the service instances that the allowlist lets cross. `exports` and `offers` then merge the
//! sources into offers: the proxy services that the bridge serves.
//!
//! For example, all instances of `Stock` in the cluster `hq` become one offer `Stock@hq` in the
//! outer realm. A bridge that imports it offers `Stock@hq` in its own cluster, and also an offer
//! for any cluster, which merges the `Stock` of all clusters that it imports from.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};

use nebula::extend::bridging::{
    UNRESPONSIVE_MARKER, any_cluster, in_cluster, method_id, versions_of,
};
use nebula::extend::directory::{
    MAX_METADATA_VALUE_BYTES, MAX_VERSION_BYTES, NodeRecord, NodeStatus, ServiceRecord, View,
};
use nebula::nodes::NodeId;

use crate::audience::{Audience, is_offered_to};
use crate::names::{AllowList, is_cluster_name};

/// Maximum number of signatures offered per method.
const MAX_SIGNATURES: usize = 16;

/// An instance of a service whose calls may cross the bridge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'v> {
    pub(crate) node: NodeId,
    pub(crate) cluster: &'v str,
    /// The name of the service in its own cluster.
    pub(crate) name: &'v str,
    pub(crate) service: &'v ServiceRecord,
}

/// The records of the nodes that accept calls.
pub(crate) fn serving_records(view: &View) -> impl Iterator<Item = &NodeRecord> {
    let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    records.filter(|record| record.status == NodeStatus::Serving)
}

/// The exported instances on the other nodes of the bridge's cluster.
pub(crate) fn exported<'v>(
    inner: &'v View,
    local_node: NodeId,
    cluster: &'v str,
    allowlist: &AllowList,
) -> Vec<Source<'v>> {
    let mut sources = Vec::new();
    for record in serving_records(inner).filter(|record| record.node != local_node) {
        for service in
            record.services.iter().filter(|service| allowlist.exports.contains_key(&service.name))
        {
            sources.push(Source { node: record.node, cluster, name: &service.name, service });
        }
    }
    sources
}

/// The imported instances on the bridges of other clusters. `map_name` maps a remote service name
/// and its cluster to the name in the allowlist.
pub(crate) fn imported<'v>(
    bridges: &[(&'v NodeRecord, &'v str)],
    local_cluster: &str,
    allowlist: &AllowList,
    map_name: impl Fn(&'v str, &str) -> Option<&'v str>,
) -> Vec<Source<'v>> {
    let mut sources = Vec::new();
    for &(record, cluster) in bridges {
        for service in
            record.services.iter().filter(|service| is_offered_to(service, local_cluster))
        {
            let name = map_name(&service.name, cluster);
            let name = name.filter(|name| allowlist.matching_import(name, cluster).is_some());
            sources.extend(name.map(|name| Source { node: record.node, cluster, name, service }));
        }
    }
    sources
}

/// Strips the `@cluster` suffix: `Stock@hq` becomes `Stock` if `cluster` is `hq`.
pub(crate) fn service_name<'v>(offered: &'v str, cluster: &str) -> Option<&'v str> {
    offered.strip_suffix(cluster)?.strip_suffix('@')
}

/// A service as a bridge offers it.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Offer {
    /// The versions of the instances, with an empty one for those that announce none.
    pub(crate) versions: BTreeSet<String>,
    /// For an offer of any cluster, the number of [known clusters](KnownClusters).
    pub(crate) known_clusters: Option<usize>,
    /// The service name on the target nodes, by cluster.
    pub(crate) targets: BTreeMap<String, String>,
    /// For an export, the clusters that may call it.
    pub(crate) audience: Audience,
    /// The signature keys of each method.
    pub(crate) methods: BTreeMap<String, Vec<[u8; 8]>>,
}

impl Offer {
    fn add(&mut self, Source { cluster, service, .. }: &Source<'_>) {
        self.versions.extend(versions_of(service).map(str::to_owned));
        self.targets.insert((*cluster).to_owned(), service.name.clone());
        for method in &service.methods {
            let keys = self.methods.entry(method.name.clone()).or_default();
            if !keys.contains(&method.key) && keys.len() < MAX_SIGNATURES {
                keys.push(method.key);
            }
        }
    }

    /// The comma-separated cluster names, truncated to fit into service metadata.
    pub(crate) fn clusters(&self) -> String {
        metadata_list(self.targets.keys())
    }

    /// The version if all instances have the same one, and otherwise an empty string.
    pub(crate) fn common_version(&self) -> &str {
        self.versions
            .first()
            .filter(|version| self.versions.len() == 1 && version.len() <= MAX_VERSION_BYTES)
            .map_or("", String::as_str)
    }

    /// The comma-separated versions, if the instances differ.
    pub(crate) fn mixed_versions(&self) -> Option<String> {
        (self.versions.len() > 1).then(|| {
            metadata_list(self.versions.iter().rev().filter(|version| !version.is_empty()))
        })
    }
}

/// Joins names with commas, truncated to fit into service metadata.
fn metadata_list<'n>(names: impl Iterator<Item = &'n String>) -> String {
    const ELLIPSIS: &str = ",…";
    let mut text = String::new();
    for name in names {
        if text.len() + 1 + name.len() + ELLIPSIS.len() > MAX_METADATA_VALUE_BYTES {
            return text + ELLIPSIS;
        }
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(name);
    }
    text
}

/// The clusters that a majority is computed over, by the name of the offer for any cluster: those
/// that an import names, and those that have exported the service since the bridge started.
#[derive(Debug, Default)]
pub(crate) struct KnownClusters(BTreeMap<String, BTreeSet<String>>);

impl KnownClusters {
    /// The maximum number of clusters per service.
    const MAX: usize = 4096;

    pub(crate) fn new(allowlist: &AllowList) -> Self {
        let mut known = Self::default();
        for (name, cluster) in allowlist.imports.iter().filter_map(|import| import.split_once('@'))
        {
            if is_cluster_name(cluster) {
                known.insert(name, cluster);
            }
        }
        known
    }

    pub(crate) fn add(&mut self, sources: &[Source<'_>]) {
        sources.iter().for_each(|source| self.insert(source.name, source.cluster));
    }

    fn insert(&mut self, name: &str, cluster: &str) {
        let clusters = self.0.entry(any_cluster(name)).or_default();
        if clusters.len() < Self::MAX && !clusters.contains(cluster) {
            clusters.insert(cluster.to_owned());
        }
    }

    /// Sets [`Offer::known_clusters`].
    pub(crate) fn set_counts(&self, offers: &mut BTreeMap<String, Offer>) {
        for (name, offer) in offers {
            offer.known_clusters = self.0.get(name).map(BTreeSet::len);
        }
    }
}

/// The names under which a service is offered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Naming {
    /// An export has one name, with its cluster.
    PerCluster,
    /// An import also has one name across all clusters.
    WithAnyCluster,
}

impl Naming {
    fn names(self, source: &Source<'_>) -> impl Iterator<Item = String> + use<> {
        let any = (self == Self::WithAnyCluster).then(|| any_cluster(source.name));
        std::iter::once(in_cluster(source.name, source.cluster)).chain(any)
    }
}

/// The offers for `sources`, by name.
pub(crate) fn offers(sources: &[Source<'_>], naming: Naming) -> BTreeMap<String, Offer> {
    let mut offers = BTreeMap::<_, Offer>::new();
    for source in sources {
        naming.names(source).for_each(|name| offers.entry(name).or_default().add(source));
    }
    offers
}

/// The names of the [`offers`] for `sources`.
pub(crate) fn names(sources: &[Source<'_>], naming: Naming) -> BTreeSet<String> {
    sources.iter().flat_map(|source| naming.names(source)).collect()
}

/// The names of the imports that other clusters have withdrawn while their providers are
/// unresponsive. A bridge lists such services as the methods of a marker service.
pub(crate) fn unresponsive(
    bridges: &[(&NodeRecord, &str)],
    allowlist: &AllowList,
) -> BTreeSet<String> {
    let mut sources = Vec::new();
    for &(record, cluster) in bridges {
        let Some(service) =
            record.services.iter().find(|service| service.name == UNRESPONSIVE_MARKER)
        else {
            continue;
        };
        let listed =
            service.methods.iter().filter_map(|method| service_name(&method.name, cluster));
        let imported = listed.filter(|name| allowlist.matching_import(name, cluster).is_some());
        sources.extend(imported.map(|name| Source { node: record.node, cluster, name, service }));
    }

    names(&sources, Naming::WithAnyCluster)
}

/// The offers for the exported `sources`, by name.
pub(crate) fn exports(sources: &[Source<'_>], allowlist: &AllowList) -> BTreeMap<String, Offer> {
    let mut offers = offers(sources, Naming::PerCluster);
    for offer in offers.values_mut() {
        let audience = offer.targets.values().find_map(|name| allowlist.exports.get(name));
        offer.audience = audience.cloned().unwrap_or_default();
    }
    offers
}

/// Removes methods whose wire id collides with another service in `view`.
///
/// Other clusters control the method names of imports. After a collision, a lookup by wire id would
/// mistake the bridge for a provider of the other service.
pub(crate) fn remove_colliding_ids(offers: &mut BTreeMap<String, Offer>, view: &View) {
    for (name, offer) in offers {
        offer.methods.retain(|method, _| {
            let id = method_id(name, method);
            let providers = view.providers(id).iter();
            let records =
                providers.filter_map(|provider| view.node(&provider.node)?.record.as_ref());
            let services = records.flat_map(|record| &record.services);
            let mut others = services.filter(|service| service.name != *name);
            !others.any(|service| service.methods.iter().any(|method| method.id == id))
        });
    }
}

/// The nodes to ping: for each service of each cluster, a few responsive and a few unresponsive
/// ones.
pub(crate) fn nodes_to_ping(
    sources: &[Source<'_>],
    is_unresponsive: impl Fn(&NodeId) -> bool,
) -> BTreeSet<NodeId> {
    const MAX_PINGED: usize = 4;
    let mut counts = BTreeMap::<_, usize>::new();
    let is_within_limit = |source: &&Source<'_>| {
        let group =
            (source.cluster.to_owned(), source.name.to_owned(), is_unresponsive(&source.node));
        let count = counts.entry(group).or_default();
        *count += 1;
        *count <= MAX_PINGED
    };
    sources.iter().filter(is_within_limit).map(|source| source.node).collect()
}

#[cfg(test)]
mod tests {
    use macula::directory::MethodRecord;

    use super::*;

    fn stock(version: &str, key: u8) -> ServiceRecord {
        let methods = vec![MethodRecord { name: "left".into(), id: 1, key: [key; 8] }];
        ServiceRecord {
            name: "Stock".into(),
            version: version.into(),
            methods,
            ..Default::default()
        }
    }

    fn source<'v>(cluster: &'v str, service: &'v ServiceRecord) -> Source<'v> {
        Source { node: NodeId::from_bytes([1; 32]), cluster, name: "Stock", service }
    }

    #[test]
    fn offer_has_all_signatures_and_versions_when_instances_differ() {
        let (old, new) = (stock("1.0.0", 1), stock("2.0.0", 2));
        let all = offers(
            &[source("eu", &old), source("us", &new), source("eu", &old)],
            Naming::WithAnyCluster,
        );
        assert_eq!(
            (all["Stock@eu"].common_version(), all["Stock@us"].common_version()),
            ("1.0.0", "2.0.0")
        );
        let any = &all[&any_cluster("Stock")];
        assert_eq!((any.common_version(), &*any.clusters()), ("", "eu,us"));
        assert_eq!(any.mixed_versions().unwrap(), "2.0.0,1.0.0");
        assert_eq!(any.methods["left"], [[1; 8], [2; 8]]);
    }

    #[test]
    fn cluster_names_are_truncated_to_fit_into_a_record() {
        let (service, names) =
            (stock("", 1), Vec::from_iter((0..300).map(|n| format!("shop-{n}"))));
        let all = offers(
            &Vec::from_iter(names.iter().map(|name| source(name, &service))),
            Naming::WithAnyCluster,
        );
        let text = all[&any_cluster("Stock")].clusters();
        assert!(text.len() <= MAX_METADATA_VALUE_BYTES && text.ends_with(",…"), "{text}");
    }
}
