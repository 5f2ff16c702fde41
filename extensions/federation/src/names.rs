//! Cluster names, export and import allowlists, and the path that a call has taken.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use nebula::extend::bridging::{BRIDGE_METHOD, CLUSTERS_METADATA, in_cluster};
use nebula::extend::diagnostics::is_internal_service;
use nebula::extend::directory::NodeRecord;
use nebula::extend::util::text::is_hidden;

use crate::audience::Audience;
use crate::error::BridgeError;

/// Length limits in bytes, chosen so that every combined name fits into a node record.
const MAX_CLUSTER_BYTES: usize = 32;
const MAX_NAME_BYTES: usize = 80;
/// Hop limit: the maximum number of cluster boundaries that a call may cross.
const MAX_HOPS: usize = 4;
/// Wildcard for any cluster in an import.
const ANY_CLUSTER: &str = "*";

pub(crate) fn is_cluster_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=MAX_CLUSTER_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// The cluster that a node claims to bridge.
pub(crate) fn cluster_of(record: &NodeRecord) -> Option<&str> {
    let service = record.services.iter().find(|service| service.name == BRIDGE_METHOD.0)?;
    service.metadata.get(CLUSTERS_METADATA).filter(|name| is_cluster_name(name))
}

/// The tag by which a certificate proves that its holder bridges this cluster.
pub(crate) fn cluster_tag(cluster: &str) -> String {
    format!("cluster.{cluster}")
}

/// The cluster of a bridge in the outer realm. With certificates, the bridge must have its tag.
pub(crate) fn outer_cluster_of(record: &NodeRecord, requires_certificates: bool) -> Option<&str> {
    cluster_of(record)
        .filter(|cluster| !requires_certificates || record.tags.contains(&cluster_tag(cluster)))
}

/// Whether a service or event may cross a bridge. Imported names contain an `@` or are internal, so
/// they are never re-exported.
fn is_bridgeable(name: &str) -> bool {
    let is_forbidden = |c: char| c.is_whitespace() || is_hidden(c) || "@/*".contains(c);
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.contains(is_forbidden)
        && !is_internal_service(name)
}

/// The services, or the events, that cross a bridge.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllowList {
    /// Such as `Stock`.
    pub(crate) exports: BTreeMap<String, Audience>,
    /// Such as `Stock@hq` and `Stock@*`.
    pub(crate) imports: BTreeSet<String>,
}

impl AllowList {
    pub(crate) fn export(&mut self, to: &str, names: impl IntoIterator<Item = impl Into<String>>) {
        for name in names {
            self.exports.entry(name.into()).or_default().add(to);
        }
    }

    pub(crate) fn check(&self, local_cluster: &str) -> Result<(), BridgeError> {
        if let Some(name) = self.exports.keys().find(|name| !is_bridgeable(name)) {
            return Err(BridgeError::Export(name.clone()));
        }

        let is_pattern = |text: &str| text == "*" || is_cluster_name(text.trim_suffix('*'));
        let mut patterns = self.exports.values().flat_map(Audience::patterns);
        if let Some(pattern) = patterns.find(|pattern| !is_pattern(pattern)) {
            return Err(BridgeError::Cluster(pattern.clone()));
        }

        let is_valid = |(name, cluster): (&str, &str)| {
            is_bridgeable(name)
                && (cluster == ANY_CLUSTER || is_cluster_name(cluster))
                && cluster != local_cluster
        };
        match self.imports.iter().find(|import| !import.split_once('@').is_some_and(is_valid)) {
            Some(import) => Err(BridgeError::Import(import.clone())),
            None => Ok(()),
        }
    }

    /// Removes `:1` and `:0` from event names, since an event's first version has no suffix.
    pub(crate) fn strip_default_versions(self) -> Self {
        let strip = |entry: String| {
            let (name, cluster) = entry.split_at(entry.find('@').unwrap_or(entry.len()));
            let name = name.strip_suffix(":1").or(name.strip_suffix(":0")).unwrap_or(name);
            format!("{name}{cluster}")
        };
        let mut exports = BTreeMap::<_, Audience>::new();
        for (name, audience) in self.exports {
            exports.entry(strip(name)).or_default().extend(audience);
        }
        Self { exports, imports: self.imports.into_iter().map(strip).collect() }
    }

    /// The allowlist entry that permits this import.
    pub(crate) fn matching_import(&self, name: &str, cluster: &str) -> Option<&str> {
        let entry = |cluster| self.imports.get(&in_cluster(name, cluster));
        entry(ANY_CLUSTER).or_else(|| entry(cluster)).map(String::as_str)
    }

    /// The import entries, excluding those that a wildcard entry makes redundant.
    pub(crate) fn distinct_imports(&self) -> impl Iterator<Item = &str> {
        self.imports.iter().map(String::as_str).filter(|import| {
            import.split_once('@').and_then(|(name, from)| self.matching_import(name, from))
                == Some(import)
        })
    }
}

/// The path of a call: the clusters that it has passed through, starting with its origin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallPath<'h>(&'h str);

impl<'h> CallPath<'h> {
    pub(crate) fn from_header(header: Option<&'h str>) -> Self {
        Self(header.unwrap_or_default())
    }

    fn clusters(self) -> impl Iterator<Item = &'h str> {
        self.0.split(',').filter(|_| !self.0.is_empty())
    }

    pub(crate) fn contains(self, cluster: &str) -> bool {
        self.clusters().any(|visited| visited == cluster)
    }

    /// Returns the header value for a call that leaves `cluster`. Fails if the hop limit is
    /// reached.
    pub(crate) fn append_hop(self, cluster: &str) -> Result<Cow<'_, str>, String> {
        match self.clusters().count() {
            0 => Ok(cluster.into()),
            MAX_HOPS.. => {
                Err(format!("hop limit reached: the call has already left {MAX_HOPS} clusters"))
            }
            _ => Ok(format!("{},{cluster}", self.0).into()),
        }
    }

    /// Checks that a call from a bridge of the cluster `from` may enter `cluster`.
    pub(crate) fn validate_inbound(self, from: &str, cluster: &str) -> Result<(), String> {
        if self.contains(cluster) {
            return Err(routing_loop_message(cluster));
        }
        let is_valid = self.clusters().count() <= MAX_HOPS && self.clusters().all(is_cluster_name);
        if is_valid && self.clusters().last() == Some(from) {
            Ok(())
        } else {
            Err(format!(
                "invalid call path: does not show that the call comes from cluster `{from}`"
            ))
        }
    }
}

/// The error message for a routing loop: a call to a cluster that is already on its path.
pub(crate) fn routing_loop_message(cluster: &str) -> String {
    format!("routing loop: the call has already left cluster `{cluster}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(exports: &[&str], imports: &[&str]) -> AllowList {
        let imports = imports.iter().map(|name| (*name).to_owned()).collect();
        let mut list = AllowList { imports, ..AllowList::default() };
        list.export(ANY_CLUSTER, exports.iter().copied());
        list
    }

    #[test]
    fn allowlist_rejects_internal_and_imported_names() {
        assert!(list(&["Stock", "Price:2"], &["Stock@hq", "Till@*"]).check("shop").is_ok());
        for name in ["nebula.locks", "nebula.node", "event:Price", "Stock@hq", "*", "", "a b"] {
            assert!(list(&[name], &[]).check("shop").is_err(), "{name}");
            assert!(list(&[], &[&format!("{name}@hq")]).check("shop").is_err(), "{name}");
        }
        for import in ["Stock", "Stock@", "Stock@shop", "Stock@a,b", "hq/Stock"] {
            assert!(list(&[], &[import]).check("shop").is_err(), "{import}");
        }
    }

    #[test]
    fn wildcard_import_covers_specific_import() {
        let list = list(&[], &["Stock@hq", "Till@*", "Till@hq"]);
        assert_eq!(list.matching_import("Stock", "us"), None);
        assert_eq!(list.matching_import("Till", "hq"), Some("Till@*"));
        assert_eq!(Vec::from_iter(list.distinct_imports()), ["Stock@hq", "Till@*"]);
    }

    #[test]
    fn call_is_rejected_on_loop_hop_limit_or_wrong_origin() {
        let via = |text| CallPath::from_header(Some(text));
        assert_eq!(CallPath::from_header(None).append_hop("a").unwrap(), "a");
        assert_eq!(via("a,b,c").append_hop("d").unwrap(), "a,b,c,d");
        assert!(via("a,b,c,d").append_hop("e").is_err());
        assert!(via("a,b,c,d").validate_inbound("d", "e").is_ok());
        for text in ["e,d", "", "d,a", "a,b,c,f,d", "a b,d"] {
            assert!(via(text).validate_inbound("d", "e").is_err(), "{text}");
        }
    }
}
