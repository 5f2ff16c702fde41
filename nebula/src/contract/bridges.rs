//! The names and headers on which callers and bridges agree: see [`bridging`](crate::bridging).

use nebula_util::fnv;

/// The service and the method that each node of a bridge lists. Nobody calls it.
pub const BRIDGE_METHOD: (&str, &str) = ("nebula.bridge", "cluster");

/// The key in the metadata of a service that a bridge offers. Its value names the clusters that serve it, between
/// commas. For [`BRIDGE_METHOD`], it is the bridge's own cluster.
pub const CLUSTERS_METADATA: &str = "nebula.clusters";

/// The header with the clusters that a call has left, the first one first, between commas. Calls that a handler
/// makes inherit it.
pub const VIA_HEADER: &str = "nebula-via";

/// The header with the [`CallHints`] of a call to a bridge.
pub const HINTS_HEADER: &str = "nebula-bridge";

const ANY_CLUSTER: &str = "nebula.bridged.";

/// The name under which bridges offer a service of one cluster.
pub fn in_cluster(service: &str, cluster: &str) -> String {
    format!("{service}@{cluster}")
}

/// The name under which bridges offer a service to calls that name no cluster.
pub fn any_cluster(service: &str) -> String {
    format!("{ANY_CLUSTER}{service}")
}

/// The number by which requests name a method.
pub const fn method_id(service: &str, method: &str) -> u64 {
    fnv::method_id(service, method)
}

/// The number by which requests to a bridge name a method. A name with `@` has its cluster already.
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

/// What a bridge has to know of a call, since it does not know the contract.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct CallHints {
    /// The method may run twice.
    pub is_idempotent: bool,
    /// The caller could repeat the call elsewhere, so it does not want to wait for a silent node.
    pub leaves_if_silent: bool,
    /// The method takes or returns a stream, or may do so.
    pub has_streams: bool,
}

impl CallHints {
    /// Reads the value of [`HINTS_HEADER`]. Without one, it returns what is safe for any method.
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
