//! Explains why an import or export is missing: in the log, to `nebula doctor`, and to callers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use macula::directory::{MAX_METADATA, MAX_METADATA_KEY_BYTES, MAX_METADATA_VALUE_BYTES, View};
use macula::text::is_hidden;
use macula::{IncidentCause, IncidentKind};
use nebula::bridging::BRIDGE_METHOD;
use tokio::time::Instant;

use crate::audience::is_offered_to;
use crate::events::event_name;
use crate::names::AllowList;
use crate::offers::{self, Source};
use crate::state::{BridgeState, bridge_marker};

/// Startup grace period, during which missing imports and exports are not logged or reported.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of exports that a reason lists.
const MAX_LISTED: usize = 5;

/// Maps a service of the outer realm and its cluster to the name in an allowlist.
type NameOf = for<'v> fn(&'v str, &str) -> Option<&'v str>;
/// The missing imports, each with its cause and a message.
type MissingImports = BTreeMap<String, (IncidentCause, String)>;

pub(crate) struct Diagnosis {
    bridge: Arc<BridgeState>,
    started: Instant,
    /// What was logged, and has been missing since.
    unserved: BTreeSet<String>,
    unpublished: BTreeSet<String>,
    missing: MissingImports,
    /// The missing service imports in the marker of the inner node.
    announced: BTreeMap<String, String>,
}

impl Diagnosis {
    pub(crate) fn new(bridge: Arc<BridgeState>) -> Self {
        Self {
            bridge,
            started: Instant::now(),
            unserved: BTreeSet::new(),
            unpublished: BTreeSet::new(),
            missing: BTreeMap::new(),
            announced: BTreeMap::new(),
        }
    }

    /// Reports exports that have no provider or publisher, for example because of a typo.
    pub(crate) fn check_exports<'n>(
        &mut self,
        services: &AllowList,
        sources: &[Source<'_>],
        unpublished: impl Iterator<Item = &'n str>,
    ) {
        if self.started.elapsed() < STARTUP_GRACE_PERIOD {
            return;
        }
        let served = BTreeSet::from_iter(sources.iter().map(|source| source.name));
        self.unserved.retain(|name| !served.contains(name.as_str()));
        for name in services.exports.keys().filter(|name| !served.contains(name.as_str())) {
            if self.unserved.insert(name.clone()) {
                tracing::warn!(
                    target: "nebula_federation::directory",
                    service = name,
                    "exported service has no provider"
                );
            }
            let why = "exported, but no node of this cluster serves it";
            self.bridge.note_missing_with_cause(name, IncidentCause::NoProvider, why);
        }
        for name in unpublished {
            if self.unpublished.insert(name.to_owned()) {
                tracing::warn!(
                    target: "nebula_federation::directory",
                    event = name,
                    "exported event has no publisher so far; check its name and version"
                );
            }
            self.bridge.inner.mesh().note_incident(IncidentKind::UnpublishedExport, name, "");
        }
    }

    /// Reports the imports that have no source, and why.
    pub(crate) fn check_imports(
        &mut self,
        services: (&AllowList, &[Source<'_>]),
        events: (&AllowList, &[Source<'_>]),
    ) {
        let mut missing = self.missing_imports(services, offers::service_name);
        self.announce(&missing);
        if self.started.elapsed() < STARTUP_GRACE_PERIOD {
            return;
        }
        missing.extend(self.missing_imports(events, event_name));
        for (import, (cause, why)) in &missing {
            if self.missing.get(import).is_none_or(|(_, logged)| logged != why) {
                tracing::warn!(target: "nebula_federation::directory", import, reason = why, "import is missing");
            }
            self.bridge.note_missing_with_cause(import, *cause, why);
        }
        self.missing = missing;
    }

    fn missing_imports(
        &self,
        (list, sources): (&AllowList, &[Source<'_>]),
        name_of: NameOf,
    ) -> MissingImports {
        let found = sources.iter().filter_map(|source| list.import_of(source.name, source.cluster));
        let found = BTreeSet::from_iter(found);
        let view = self.bridge.outer.mesh().view();
        let missing = list.distinct_imports().filter(|import| !found.contains(import));
        missing
            .map(|import| (import.to_owned(), self.why_missing(import, &view, name_of)))
            .collect()
    }

    fn why_missing(&self, import: &str, view: &View, name_of: NameOf) -> (IncidentCause, String) {
        let outer = self.bridge.outer.mesh();
        let tried = outer.joining().borrow().tried.first().cloned();
        if let Some(tried) = tried.filter(|_| view.nodes().len() < 2) {
            let why = format!(
                "no other node found in the outer realm ({}: {})",
                tried.target, tried.outcome
            );
            return (IncidentCause::Unreachable, why);
        }
        let from = import.split_once('@').map_or("", |(_, cluster)| cluster);
        let mut clusters = BTreeSet::new();
        let mut exports = BTreeSet::new();
        for record in offers::serving(view).filter(|it| !outer.peer(&it.node).suspect) {
            let Some(cluster) =
                self.bridge.cluster_of(record).filter(|it| *it != self.bridge.cluster)
            else {
                continue;
            };
            clusters.insert(cluster);
            if from == "*" || from == cluster {
                let offered =
                    record.services.iter().filter(|it| is_offered_to(it, &self.bridge.cluster));
                exports.extend(offered.filter_map(|it| name_of(&it.name, cluster)));
            }
        }
        let is_reachable = clusters.contains(from) || from == "*" && !clusters.is_empty();
        let cause =
            if is_reachable { IncidentCause::NotOffered } else { IncidentCause::Unreachable };
        let why = if from == "*" {
            format!("no reachable cluster offers it{}", listed("exported", &exports))
        } else if clusters.contains(from) {
            let exports = listed("exported", &exports);
            format!("cluster `{from}` does not export it, or has no node that serves it{exports}")
        } else {
            format!("no bridge of cluster `{from}` is reachable{}", listed("reachable", &clusters))
        };
        (cause, why)
    }

    /// Puts the reasons into the inner node's record, from which callers add them to their errors.
    fn announce(&mut self, missing: &MissingImports) {
        let fitting = missing.iter().filter(|(import, _)| import.len() <= MAX_METADATA_KEY_BYTES);
        let reasons =
            BTreeMap::from_iter(fitting.take(MAX_METADATA - 1).map(|(import, (_, why))| {
                let why = &why[..why.floor_char_boundary(MAX_METADATA_VALUE_BYTES)];
                (import.clone(), why.replace(is_hidden, " "))
            }));
        if reasons == self.announced {
            return;
        }
        let mesh = self.bridge.inner.mesh();
        let plain = || bridge_marker(&self.bridge.cluster);
        let _held = mesh.hold_services();
        mesh.remove_service(BRIDGE_METHOD.0);
        let marker = reasons.iter().fold(plain(), |it, (import, why)| it.metadata(import, why));
        // The reasons are left out if the record is full.
        if let Err(error) = mesh.serve(marker).or_else(|_| mesh.serve(plain())) {
            self.bridge.note_missing(BRIDGE_METHOD.0, &error.to_string());
        }
        self.announced = reasons;
    }
}

/// Formats a hint such as ` (exported: Stock, Till)`, or nothing without names.
fn listed(label: &str, names: &BTreeSet<&str>) -> String {
    let shown = Vec::from_iter(names.iter().copied().take(MAX_LISTED)).join(", ");
    match names.len() {
        0 => String::new(),
        1..=MAX_LISTED => format!(" ({label}: {shown})"),
        _ => format!(" ({label}: {shown}, …)"),
    }
}
