//! Service names of the protocol between callers and bridges: see `nebula::extend::bridging`.
//!
//! A bridge forwards calls to other clusters. It *offers* a remote service by advertising it
//! locally, under a name that depends on how callers ask for it:
//!
//! - `Stock@hq` for calls to the service in the cluster `hq`;
//! - `nebula.bridged.Stock` for calls to `Stock` or `Stock@*`, which name no cluster.
//!
//! A *marker service* is advertised only to publish information, and is never called.

use macula::directory::ServiceRecord;
use nebula_util::fnv;

use crate::contract::wire_keys::VERSIONS_METADATA;

/// The marker service and method that each node of a bridge advertises. It is never called. Its
/// metadata has an entry for each missing import, such as `Stock@hq`, with the reason.
pub const BRIDGE_METHOD: (&str, &str) = ("nebula.bridge", "cluster");

/// Name prefix of the marker service by which a bridge announces that it can import an event. The
/// import, such as `Order@*`, follows, and each method is named after a reachable cluster.
pub const IMPORTS_PREFIX: &str = "nebula.imports.";

/// The marker service whose methods are named after the offers that a bridge has withdrawn because
/// their providers are unresponsive. Its prefix makes the policy require the grant of a bridge.
pub const UNRESPONSIVE_MARKER: &str = "nebula.imports.unresponsive";

const ANY_CLUSTER_PREFIX: &str = "nebula.bridged.";

/// The name under which bridges offer a specific cluster's service.
pub fn in_cluster(service: &str, cluster: &str) -> String {
    format!("{service}@{cluster}")
}

/// The name under which bridges offer a service to calls that do not specify a cluster.
pub fn any_cluster(service: &str) -> String {
    format!("{ANY_CLUSTER_PREFIX}{service}")
}

/// The versions of the instances that a service stands for. There are several only on a bridge.
pub fn versions_of(service: &ServiceRecord) -> impl Iterator<Item = &str> {
    service.metadata.get(VERSIONS_METADATA).unwrap_or(&service.version).split(',')
}

/// Strips the wildcard: `Stock@*` becomes `Stock`.
pub(crate) fn without_wildcard(service: &str) -> &str {
    service.trim_suffix("@*")
}

/// The wire id of a method in requests to a bridge. A name with `@` already includes its cluster.
pub(crate) fn bridged_method_id(service: &str, method: &str) -> u64 {
    let service = without_wildcard(service);
    let prefix = if service.contains('@') { "" } else { ANY_CLUSTER_PREFIX };
    // This equals `method_id` of the offered name, without allocating that name.
    let parts = [prefix, service, "/", method];
    parts.iter().fold(fnv::FNV_OFFSET, |hash, part| fnv::fnv1a(hash, part.as_bytes()))
}

/// Whether bridges offer `service` under the name `offered`.
pub(crate) fn is_bridged_name(offered: &str, service: &str) -> bool {
    let service = without_wildcard(service);
    if service.contains('@') {
        offered == service
    } else {
        offered.strip_prefix(ANY_CLUSTER_PREFIX) == Some(service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fnv::method_id;

    #[test]
    fn callers_ask_for_the_ids_that_bridges_offer() {
        assert_eq!(bridged_method_id("Stock", "left"), method_id(&any_cluster("Stock"), "left"));
        assert_eq!(bridged_method_id("Stock@hq", "left"), method_id("Stock@hq", "left"));
    }
}
