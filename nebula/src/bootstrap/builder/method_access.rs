//! Who may call which method of the built-in services, under an access policy.
//!
//! A method of the voters, of the jobs' admin service or of the diagnostics needs an admin unless it
//! is listed here, so a new one is restricted by default.

use macula::trust::access::MethodAccess::{self, Admins, Members, Providers};

pub(super) fn method_access(service: &str, method: &str) -> Option<MethodAccess> {
    // Each jobs table has an admin service of its own.
    let service = if service.starts_with("nebula.jobs.") { "nebula.jobs" } else { service };

    match (service, method) {
        // Any caller of all providers must know who they are.
        (_, "holders") if service.starts_with("nebula.resync.") => Some(Members),
        ("nebula.votes", "send" | "would_elect") => Some(Providers),
        ("nebula.votes", "describe") | ("nebula.jobs", "counts" | "paused" | "problems") => {
            Some(Members)
        }
        (
            "nebula.node",
            "report" | "report_of" | "cluster_history" | "departures" | "figures" | "event_schema"
            | "route_view" | "leaf_certificates" | "facts",
        ) => Some(Members),
        ("nebula.replica", "reclaim_ids") => Some(Admins),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_methods_of_built_in_services_differ_from_their_service() {
        for (service, method, expected) in [
            ("nebula.votes", "send", Some(Providers)),
            ("nebula.votes", "describe", Some(Members)),
            ("nebula.votes", "recover", None),
            ("nebula.jobs.default", "counts", Some(Members)),
            ("nebula.jobs.default", "show", None),
            ("nebula.node", "report", Some(Members)),
            ("nebula.node", "drain", None),
            ("nebula.replica", "reclaim_ids", Some(Admins)),
            ("nebula.node.other", "report", None),
            ("nebula.resync.Flags", "holders", Some(Members)),
            ("nebula.resync.Flags", "heartbeat", None),
            ("Sales", "report", None),
        ] {
            assert_eq!(method_access(service, method), expected, "{service}.{method}");
        }
    }
}
