//! Names and headers of the protocol between callers and bridges: see
//! [`bridging`](crate::bridging).

use nebula_util::fnv;

/// The marker service and method that each node of a bridge advertises. It is never called.
pub const BRIDGE_METHOD: (&str, &str) = ("nebula.bridge", "cluster");

/// Metadata key of a bridged service. The value is a comma-separated list of the clusters that
/// serve it. For [`BRIDGE_METHOD`], it is the bridge's local cluster.
pub const CLUSTERS_METADATA: &str = "nebula.clusters";

/// Header that lists the clusters that a call has been forwarded from, in order and
/// comma-separated. Nested calls made by a handler inherit it.
pub const VIA_HEADER: &str = "nebula-via";

/// The header with the [`CallHints`] of a call to a bridge.
pub const HINTS_HEADER: &str = "nebula-bridge";

const ANY_CLUSTER: &str = "nebula.bridged.";

/// The name under which bridges offer a specific cluster's service.
pub fn in_cluster(service: &str, cluster: &str) -> String {
    format!("{service}@{cluster}")
}

/// The name under which bridges offer a service to calls that do not specify a cluster.
pub fn any_cluster(service: &str) -> String {
    format!("{ANY_CLUSTER}{service}")
}

/// The wire id of a method.
pub const fn method_id(service: &str, method: &str) -> u64 {
    fnv::method_id(service, method)
}

/// The wire id of a method in requests to a bridge. A name with `@` already includes its cluster.
pub(crate) fn bridged_method_id(service: &str, method: &str) -> u64 {
    let prefix = if service.contains('@') { "" } else { ANY_CLUSTER };
    let parts = [prefix, service, "/", method];
    parts.iter().fold(fnv::FNV_OFFSET, |hash, part| fnv::fnv1a(hash, part.as_bytes()))
}

/// Whether bridges offer `service` under the name `offered`.
pub(crate) fn is_bridged_name(offered: &str, service: &str) -> bool {
    match service.contains('@') {
        true => offered == service,
        false => offered.strip_prefix(ANY_CLUSTER) == Some(service),
    }
}

/// Properties of a call that a bridge needs, since it does not know the contract.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct CallHints {
    /// The method is idempotent.
    pub is_idempotent: bool,
    /// The caller could retry the call elsewhere, so it does not wait for an unresponsive node.
    pub leaves_if_silent: bool,
    /// The method takes or returns a stream, or may do so.
    pub has_streams: bool,
}

impl CallHints {
    /// Parses the value of [`HINTS_HEADER`]. Without the header, returns hints that are safe for
    /// any method.
    pub fn read(header: Option<&str>) -> Self {
        let letters = header.unwrap_or("s");
        let is_idempotent = letters.contains('i');
        let leaves_if_silent = is_idempotent && letters.contains('l');
        Self { is_idempotent, leaves_if_silent, has_streams: letters.contains('s') }
    }

    /// The value of the header.
    pub(crate) fn text(self) -> &'static str {
        match (self.is_idempotent, self.leaves_if_silent, self.has_streams) {
            (false, _, false) => "",
            (false, _, true) => "s",
            (true, false, false) => "i",
            (true, false, true) => "is",
            (true, true, false) => "il",
            (true, true, true) => "ils",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_ask_for_the_ids_that_bridges_offer() {
        assert_eq!(bridged_method_id("Stock", "left"), method_id(&any_cluster("Stock"), "left"));
        assert_eq!(bridged_method_id("Stock@hq", "left"), method_id("Stock@hq", "left"));
    }

    #[test]
    fn hints_are_read_as_they_were_written() {
        for text in ["", "s", "i", "is", "il", "ils"] {
            assert_eq!(CallHints::read(Some(text)).text(), text);
        }
        assert_eq!(CallHints::read(None).text(), "s");
    }
}
