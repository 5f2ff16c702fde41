//! Chooses the bridges to which the outer node connects on its own.
//!
//! The outer realm is a partial mesh. An importer dials the bridges that it imports from, but it
//! cannot dial one that is behind a NAT. So each bridge announces its imports, and an exporter
//! dials the bridges that import from it.

use std::collections::BTreeSet;

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::bridging::BRIDGE_METHOD;
use nebula::extend::bridging::Endpoint;
use nebula::extend::directory::{MAX_METADATA_VALUE_BYTES, NodeRecord};

use crate::names::{AllowList, outer_cluster_of};
use crate::wire_keys::IMPORTS_METADATA;

/// Returns the comma-separated imports of both allowlists, that of services and that of events. If
/// they exceed a metadata value, clusters or names are replaced with `*`, which only makes more
/// exporters connect.
pub(crate) fn announced_imports(lists: [&AllowList; 2]) -> String {
    let imports =
        lists.iter().flat_map(|list| &list.imports).filter_map(|import| import.split_once('@'));

    let join = |(keeps_name, keeps_cluster): (bool, bool)| {
        let entries = imports.clone().map(|(name, cluster)| {
            let name = if keeps_name && !name.contains(',') { name } else { "*" };
            format!("{name}@{}", if keeps_cluster { cluster } else { "*" })
        });
        Vec::from_iter(BTreeSet::from_iter(entries)).join(",")
    };

    // The most exact form that fits: both, only the clusters, or only the names.
    let mut forms = [(true, true), (false, true), (true, false)].into_iter().map(join);
    forms.find(|text| text.len() <= MAX_METADATA_VALUE_BYTES).unwrap_or_else(|| "*@*".to_owned())
}

/// What a bridge exports: services and events.
#[derive(Debug)]
pub(crate) struct Exports {
    cluster: String,
    names: BTreeSet<String>,
}

impl Exports {
    pub(crate) fn new(cluster: &str, lists: [&AllowList; 2]) -> Self {
        let names = lists.iter().flat_map(|list| list.exports.keys()).cloned().collect();
        Self { cluster: cluster.to_owned(), names }
    }

    /// Whether the `announced_imports` of another bridge include one of these exports.
    fn matches_imports(&self, imports: &str) -> bool {
        imports.split(',').filter_map(|import| import.split_once('@')).any(|(name, cluster)| {
            (cluster == "*" || cluster == self.cluster)
                && (name == "*" || self.names.contains(name))
        })
    }

    /// Keeps `outer` connected to the importers until it shuts down. Resolves immediately without
    /// exports.
    pub(crate) async fn connect_to_importers(self, outer: Node) {
        let (members, trust) = (outer.membership(), outer.trust());
        let mut views = members.watch_view();
        while !self.names.is_empty() && !members.is_leaving() {
            let view = members.view();
            let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
            let bridges = records.filter(|record| {
                outer_cluster_of(record, trust.requires_certificates())
                    .is_some_and(|cluster| cluster != self.cluster)
            });

            let mut importers = Vec::new();
            let mut unannounced_bridges = Vec::new();
            for record in bridges {
                match imports_of(record) {
                    Some(imports) if self.matches_imports(imports) => importers.push(record.node),
                    Some(_) => {}
                    None => unannounced_bridges.push(record.node),
                }
            }

            Endpoint::new(&outer).keep_connected(importers, unannounced_bridges);
            if views.changed().await.is_err() {
                return;
            }
        }
    }
}

/// `None` for a bridge in a full mesh, which does not announce its imports.
fn imports_of(record: &NodeRecord) -> Option<&str> {
    let marker = record.services.iter().find(|service| service.name == BRIDGE_METHOD.0)?;
    marker.metadata.get(IMPORTS_METADATA)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announced(imports: impl IntoIterator<Item = String>) -> String {
        let list = AllowList { imports: imports.into_iter().collect(), ..AllowList::default() };
        announced_imports([&list, &AllowList::default()])
    }

    #[test]
    fn imports_are_widened_until_they_fit() {
        assert_eq!(announced(["Stock@hq".into(), "Price:2@*".into()]), "Price:2@*,Stock@hq");
        assert_eq!(announced(["A,B@hq".into()]), "*@hq");
        assert_eq!(announced((0..99).map(|n| format!("Stock{n}@hq"))), "*@hq");
        assert_eq!(announced((0..99).map(|n| format!("Stock@shop-{n}"))), "Stock@*");
        assert_eq!(announced((0..99).map(|n| format!("Stock{n}@shop-{n}"))), "*@*");
    }

    #[test]
    fn importer_must_name_both_the_cluster_and_an_export() {
        let exports = Exports { cluster: "hq".into(), names: ["Stock".to_owned()].into() };
        for imports in ["Stock@hq", "Till@us,Stock@*", "*@hq", "*@*"] {
            assert!(exports.matches_imports(imports), "{imports}");
        }
        for imports in ["", "Stock", "Stock@us,Till@hq", "Till@*", "*@us"] {
            assert!(!exports.matches_imports(imports), "{imports}");
        }
    }
}
