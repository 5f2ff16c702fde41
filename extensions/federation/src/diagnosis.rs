//! Explains why an import or export is missing: in the log, to `nebula doctor`, and to callers.
//!
//! The `DirectoryWatcher` runs the checks once per second. A fault is logged when it appears, and
//! recorded as an incident of the inner node while it lasts, which is what `doctor` reads. The
//! reasons for missing service imports also go into the bridge's *marker*, a service that exists
//! only to carry metadata in the inner node's record, where callers find them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::bridging::BRIDGE_METHOD;
use nebula::extend::bridging::Endpoint;
use nebula::extend::diagnostics::{IncidentCause, IncidentKind};
use nebula::extend::directory::{
    MAX_METADATA, MAX_METADATA_KEY_BYTES, MAX_METADATA_VALUE_BYTES, View,
};
use nebula::extend::util::text::is_hidden;
use tokio::time::Instant;

use crate::audience::is_offered_to;
use crate::events::event_name;
use crate::names::{AllowList, cluster_of};
use crate::offers::{self, Source};
use crate::state::{BridgeState, bridge_marker};

/// Startup grace period, during which missing imports and exports are not logged or reported.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// For how many checks, one per second, the two realms may disagree about the cluster's bridges.
const NAME_CONFLICT_CHECKS: u32 = 60;
/// The maximum number of exports that a reason lists.
const MAX_LISTED_EXPORTS: usize = 5;
/// The incidents about a node's own trust files, which the outer node's cluster must see.
const TRUST_INCIDENTS: [IncidentKind; 3] = [
    IncidentKind::CertificateExpiring,
    IncidentKind::CertificateFlawed,
    IncidentKind::ReloadFailed,
];
/// A node records these at least every two seconds while they last.
const MAX_INCIDENT_AGE: Duration = Duration::from_secs(3);

/// Maps a service of the outer realm and its cluster to the name in an allowlist.
type NameMapper = for<'v> fn(&'v str, &str) -> Option<&'v str>;
/// The missing imports, each with its cause and a message.
type MissingImports = BTreeMap<String, (IncidentCause, String)>;

pub(crate) struct Diagnosis {
    bridge: Arc<BridgeState>,
    started_at: Instant,
    /// The exports and imports that were already logged as missing.
    logged_unserved: BTreeSet<String>,
    logged_unpublished: BTreeSet<String>,
    /// The missing imports at the last check. One is logged again only if its reason changes.
    missing: MissingImports,
    /// The missing service imports in the marker of the inner node.
    announced_reasons: BTreeMap<String, String>,
    consecutive_name_conflicts: u32,
}

impl Diagnosis {
    pub(crate) fn new(bridge: Arc<BridgeState>) -> Self {
        Self {
            bridge,
            started_at: Instant::now(),
            logged_unserved: BTreeSet::new(),
            logged_unpublished: BTreeSet::new(),
            missing: BTreeMap::new(),
            announced_reasons: BTreeMap::new(),
            consecutive_name_conflicts: 0,
        }
    }

    /// Warns if more bridges claim the cluster's name than the cluster has. That is no reason to
    /// stop forwarding, because a partition of the cluster looks the same.
    pub(crate) fn check_cluster_name(&mut self, inner: &View, outer: &View) {
        // `members` are the bridges in this cluster, and `claimants` are the bridges in the outer
        // realm that use its name.
        let name = Some(&*self.bridge.cluster);
        let records = inner.nodes().iter().filter_map(|node| node.record.as_deref());
        let members = records.filter(|record| cluster_of(record) == name).count();
        let claimants = offers::serving_records(outer)
            .filter(|record| self.bridge.cluster_of(record) == name)
            .count();

        let conflicts = &mut self.consecutive_name_conflicts;
        *conflicts = if claimants > members { conflicts.saturating_add(1) } else { 0 };
        if *conflicts == NAME_CONFLICT_CHECKS {
            tracing::warn!(
                target: "nebula_federation::directory",
                cluster = name,
                members,
                claimants,
                "a bridge outside this cluster uses its name, and may get its calls; give each \
                 cluster its own name, or check this one for a partition"
            );
        }
    }

    /// Reports the state of the outer node's certificate through the inner node, because the
    /// cluster's operators do not watch the outer realm.
    pub(crate) fn check_outer_certificate(&self, services: &AllowList, events: &AllowList) {
        let (inner, outer) = (&self.bridge.inner, &self.bridge.outer);
        if outer.trust().certificate(&outer.id()).is_none() {
            return;
        }

        for incident in outer.incidents().list() {
            if !TRUST_INCIDENTS.contains(&incident.kind) || incident.last > MAX_INCIDENT_AGE {
                continue;
            }

            let subject = format!("{} (outer realm)", incident.subject);
            inner.incidents().note(incident.kind, &subject, &incident.detail);
        }

        // If the outer certificate is no longer valid, the imports go missing and are reported for
        // that. The exports still look intact from this side, so they are reported here.
        if let Err(error) = outer.trust().check_certificate() {
            let reason = format!("the outer realm excludes this bridge: {error}");
            for name in services.exports.keys().chain(events.exports.keys()) {
                self.bridge.report_missing_with_cause(name, IncidentCause::RejectedByPeer, &reason);
            }
        }
    }

    /// Reports exports that have no provider or publisher, for example because of a typo.
    pub(crate) fn check_exports<'n>(
        &mut self,
        services: &AllowList,
        sources: &[Source<'_>],
        unpublished: impl Iterator<Item = &'n str>,
    ) {
        if self.started_at.elapsed() < STARTUP_GRACE_PERIOD {
            return;
        }

        let served = BTreeSet::from_iter(sources.iter().map(|source| source.name));
        self.logged_unserved.retain(|name| !served.contains(name.as_str()));
        for name in services.exports.keys().filter(|name| !served.contains(name.as_str())) {
            if self.logged_unserved.insert(name.clone()) {
                tracing::warn!(
                    target: "nebula_federation::directory",
                    service = name,
                    "exported service has no provider"
                );
            }
            let reason = "exported, but no node of this cluster serves it";
            self.bridge.report_missing_with_cause(name, IncidentCause::NoProvider, reason);
        }

        for name in unpublished {
            if self.logged_unpublished.insert(name.to_owned()) {
                tracing::warn!(
                    target: "nebula_federation::directory",
                    event = name,
                    "exported event has no publisher so far; check its name and version"
                );
            }
            self.bridge.inner.incidents().note(IncidentKind::UnpublishedExport, name, "");
        }
    }

    /// Reports the imports that have no source, and why.
    pub(crate) fn check_imports(
        &mut self,
        services: &AllowList,
        imported: &[Source<'_>],
        events: &AllowList,
        feeds: &[Source<'_>],
    ) {
        // Callers get the reasons even during the grace period.
        let mut missing = self.missing_imports(services, imported, offers::service_name);
        self.announce(&missing);
        if self.started_at.elapsed() < STARTUP_GRACE_PERIOD {
            return;
        }

        missing.extend(self.missing_imports(events, feeds, event_name));
        for (import, (cause, reason)) in &missing {
            if self.missing.get(import).is_none_or(|(_, logged)| logged != reason) {
                tracing::warn!(target: "nebula_federation::directory", import, reason, "import is missing");
            }
            self.bridge.report_missing_with_cause(import, *cause, reason);
        }
        self.missing = missing;
    }

    /// The imports in the allowlist that match none of the `sources`.
    fn missing_imports(
        &self,
        allowlist: &AllowList,
        sources: &[Source<'_>],
        map_name: NameMapper,
    ) -> MissingImports {
        let found = sources
            .iter()
            .filter_map(|source| allowlist.matching_import(source.name, source.cluster));
        let found = BTreeSet::from_iter(found);
        let view = self.bridge.outer.membership().view();
        let missing = allowlist.distinct_imports().filter(|import| !found.contains(import));
        missing
            .map(|import| (import.to_owned(), self.missing_reason(import, &view, map_name)))
            .collect()
    }

    /// Explains why an import such as `Stock@hq` has no source, given a `view` of the outer realm.
    fn missing_reason(
        &self,
        import: &str,
        view: &View,
        map_name: NameMapper,
    ) -> (IncidentCause, String) {
        let outer = self.bridge.outer.membership();
        let attempt = outer.joining().borrow().tried.first().cloned();
        let is_alone = view.nodes().len() < 2;
        if is_alone && let Some(attempt) = attempt {
            let reason = format!(
                "no other node found in the outer realm ({}: {})",
                attempt.target, attempt.outcome
            );
            return (IncidentCause::Unreachable, reason);
        }

        // Collect the reachable clusters, and what the wanted ones export to this cluster.
        let source_cluster = import.split_once('@').map_or("", |(_, cluster)| cluster);
        let mut clusters = BTreeSet::new();
        let mut exports = BTreeSet::new();
        let bridges = self.bridge.remote_bridges(view);
        for (record, cluster) in bridges.filter(|(record, _)| !outer.is_suspect(&record.node)) {
            clusters.insert(cluster);
            if source_cluster == "*" || source_cluster == cluster {
                let offered = record
                    .services
                    .iter()
                    .filter(|service| is_offered_to(service, &self.bridge.cluster));
                exports.extend(offered.filter_map(|service| map_name(&service.name, cluster)));
            }
        }

        let is_reachable =
            clusters.contains(source_cluster) || source_cluster == "*" && !clusters.is_empty();
        let cause =
            if is_reachable { IncidentCause::NotOffered } else { IncidentCause::Unreachable };
        let reason = if source_cluster == "*" {
            format!("no reachable cluster offers it{}", format_hint("exported", &exports))
        } else if clusters.contains(source_cluster) {
            let exports = format_hint("exported", &exports);
            format!(
                "cluster `{source_cluster}` does not export it, or has no node that serves it{exports}"
            )
        } else {
            format!(
                "no bridge of cluster `{source_cluster}` is reachable{}",
                format_hint("reachable", &clusters)
            )
        };
        (cause, reason)
    }

    /// Puts the reasons into the inner node's record, from which callers add them to their errors.
    fn announce(&mut self, missing: &MissingImports) {
        // The marker's metadata is limited, and one entry is taken by the cluster's name.
        let fitting = missing.iter().filter(|(import, _)| import.len() <= MAX_METADATA_KEY_BYTES);
        let reasons =
            BTreeMap::from_iter(fitting.take(MAX_METADATA - 1).map(|(import, (_, reason))| {
                let reason = &reason[..reason.floor_char_boundary(MAX_METADATA_VALUE_BYTES)];
                (import.clone(), reason.replace(is_hidden, " "))
            }));
        if reasons == self.announced_reasons {
            return;
        }

        // Replace the marker in a single update of the record.
        let inner = Endpoint::new(&self.bridge.inner);
        let base_marker = || bridge_marker(&self.bridge.cluster);
        let _batch_guard = inner.hold_services();
        inner.remove_service(BRIDGE_METHOD.0);
        let marker = reasons
            .iter()
            .fold(base_marker(), |marker, (import, reason)| marker.metadata(import, reason));
        // The reasons are left out if the record is full.
        if let Err(error) = inner.serve(marker).or_else(|_| inner.serve(base_marker())) {
            self.bridge.report_missing(BRIDGE_METHOD.0, &error.to_string());
        }
        self.announced_reasons = reasons;
    }
}

/// Formats a hint such as ` (exported: Stock, Till)`, or nothing without names.
fn format_hint(label: &str, names: &BTreeSet<&str>) -> String {
    let shown = Vec::from_iter(names.iter().copied().take(MAX_LISTED_EXPORTS)).join(", ");
    match names.len() {
        0 => String::new(),
        1..=MAX_LISTED_EXPORTS => format!(" ({label}: {shown})"),
        _ => format!(" ({label}: {shown}, …)"),
    }
}
