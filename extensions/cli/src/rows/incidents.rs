//! Merges the incidents of all nodes into rows.
//!
//! Each node records its own incidents, so one fault often appears in many reports. Incidents with
//! the same kind and subject that are close in time become one row, which names all their nodes.
//! All times are ages, so a larger value is earlier.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::extend::diagnostics::{ClusterHistory, Incident, IncidentCause, IncidentKind};
use serde::Serialize;

use super::{NamedReport, millis};
use crate::output::join_limited;

/// Window, in milliseconds, within which equal incidents from several nodes merge into one row.
const MERGE_WINDOW_MS: u64 = 60_000;
/// How long seeds and relays may be unresponsive during startup.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// An incident recorded by one or more nodes.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct IncidentRow {
    pub(crate) kind: IncidentKind,
    /// The cause of the latest occurrence.
    pub(crate) cause: Option<IncidentCause>,
    /// What the incident is about, such as a node, a method or an address, depending on the kind.
    pub(crate) subject: String,
    /// A complete sentence.
    pub(crate) text: String,
    /// The nodes that recorded the incident. Empty for membership incidents, which every node
    /// records.
    pub(crate) nodes: Vec<String>,
    /// Time since the first and since the last occurrence.
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
    /// Number of occurrences. 1 for an ongoing condition.
    pub(crate) count: u64,
    pub(crate) is_warning: bool,
    #[serde(skip)]
    pub(crate) detail: String,
    #[serde(skip)]
    pub(crate) is_crash_loop: bool,
}

/// The incidents in `reports` and the membership incidents, newest first.
pub(crate) fn incident_rows(
    reports: &[NamedReport<'_>],
    history: &ClusterHistory,
) -> Vec<IncidentRow> {
    let mut by_subject = BTreeMap::<_, Vec<(&str, &Incident)>>::new();
    for (node, report) in reports {
        for incident in report.incidents.iter().filter(|incident| !is_startup_noise(incident)) {
            // Incidents of one kind and subject share a row, unless this value differs.
            let discriminator = match incident.kind {
                IncidentKind::Moved | IncidentKind::VoterStopped | IncidentKind::VoterWaits => {
                    *node
                }
                IncidentKind::Refused | IncidentKind::MissingImport => &incident.detail,
                _ => "",
            };
            let key = (incident.kind, &incident.subject, discriminator);
            by_subject.entry(key).or_default().push((node, incident));
        }
    }

    // Within a group, the incidents that are close in time become one row.
    let mut rows = membership_rows(history);
    for mut incidents in by_subject.into_values() {
        incidents.sort_by_key(|(_, incident)| incident.last);
        let first_row = rows.len();
        for (node, incident) in incidents {
            // The incidents come newest first, so each can only extend the group's last row.
            let is_close = |row: &IncidentRow| {
                millis(incident.last) <= row.first_ms.saturating_add(MERGE_WINDOW_MS)
            };
            match rows[first_row..].last_mut() {
                Some(row) if is_close(row) => row.add(node, incident),
                _ => rows.push(IncidentRow {
                    nodes: vec![node.to_owned()],
                    ..IncidentRow::from_incident(incident)
                }),
            }
        }
    }

    for row in &mut rows {
        row.nodes.sort();
        row.nodes.dedup();
        row.text = row.message();
    }
    rows.sort_by_key(|row| row.last_ms);
    rows
}

/// Builds the membership rows, including departures: a node also knows of departures from before it
/// started, but has recorded no incidents for them.
fn membership_rows(history: &ClusterHistory) -> Vec<IncidentRow> {
    let mut rows: Vec<_> = history.incidents.iter().map(IncidentRow::from_incident).collect();
    for departure in &history.departures {
        let ago = millis(departure.ago);
        let kind = if departure.has_left { IncidentKind::Left } else { IncidentKind::Lost };
        let matches_departure = |row: &&mut IncidentRow| {
            let is_same_time = row.last_ms.abs_diff(ago) <= MERGE_WINDOW_MS;
            row.kind == kind && row.subject == departure.name && is_same_time
        };

        let mut detail = departure.addr.map(|addr| addr.to_string()).unwrap_or_default();
        if !departure.machine.is_empty() {
            detail = format!("{detail} on {}", departure.machine).trim_start().to_owned();
        }
        match rows.iter_mut().find(matches_departure) {
            Some(row) => row.detail = detail,
            None => rows.push(IncidentRow::single(kind, &departure.name, detail, ago)),
        }
    }
    rows
}

/// Whether seeds or relays were unresponsive only as briefly as is normal while nodes start.
fn is_startup_noise(incident: &Incident) -> bool {
    use IncidentKind::{NoRelay, NoSeed, SilentSeed};
    matches!(incident.kind, NoRelay | NoSeed | SilentSeed)
        && incident.first.saturating_sub(incident.last) < STARTUP_GRACE_PERIOD
}

/// Whether incidents of this kind are recorded periodically while the condition persists.
fn is_ongoing(kind: IncidentKind) -> bool {
    use IncidentKind::*;
    matches!(
        kind,
        NoRelay
            | NoLease
            | CertificateExpiring
            | CertificateFlawed
            | PolicyFlawed
            | PolicyMissing
            | ReadinessOverdue
            | ReloadFailed
            | AbandonedWriterIds
            | DhtNotReplicated
            | HubIsolated
            | LoopbackAddress
            | MissingImport
            | NoSeed
            | Provisional
            | SameKey
            | ServiceFailed
            | SilentSeed
            | Storage
            | SyncOverdue
            | UnpublishedExport
            | UnscopedEvents
            | VoterStopped
            | VoterWaits
    )
}

impl IncidentRow {
    fn single(kind: IncidentKind, subject: &str, detail: String, ago: u64) -> Self {
        Self {
            kind,
            cause: None,
            subject: subject.to_owned(),
            text: String::new(),
            nodes: Vec::new(),
            first_ms: ago,
            last_ms: ago,
            count: 1,
            is_warning: kind.is_warning(),
            detail,
            is_crash_loop: false,
        }
    }

    fn from_incident(incident: &Incident) -> Self {
        let Incident { kind, subject, detail, first, last, count, .. } = incident;
        let single = Self::single(*kind, subject, detail.clone(), millis(*last));
        let count = if is_ongoing(*kind) { 1 } else { *count };
        Self {
            cause: incident.cause,
            first_ms: millis(*first),
            count,
            is_crash_loop: incident.is_crash_loop(),
            ..single
        }
    }

    /// Whether the incident concerns the node or service `name`, or a method of that service.
    pub(crate) fn is_about(&self, name: &str) -> bool {
        use IncidentKind::{HeldThread, Overloaded, Stalled};
        let is_method_incident = matches!(self.kind, Overloaded | HeldThread | Stalled);
        let service =
            self.subject.rsplit_once('.').filter(|_| is_method_incident).map(|(name, _)| name);
        self.subject == name || service == Some(name)
    }

    /// Merges in an incident that ended earlier.
    fn add(&mut self, node: &str, incident: &Incident) {
        self.nodes.push(node.to_owned());
        self.first_ms = self.first_ms.max(millis(incident.first));
        if !is_ongoing(self.kind) {
            self.count = self.count.saturating_add(incident.count);
        }
    }

    fn message(&self) -> String {
        let Self { subject, detail, count, .. } = self;
        let nodes = join_limited(&self.nodes, 4);
        // The words that agree with one node or with several. `s` is the ending of a verb.
        let (was, has, s, it, its) = if self.nodes.len() > 1 {
            ("were", "have", "", "they", "their")
        } else {
            ("was", "has", "s", "it", "its")
        };
        let times = if *count > 1 { format!(", {count} times") } else { String::new() };
        let location = if detail.is_empty() { String::new() } else { format!(" ({detail})") };

        match self.kind {
            IncidentKind::Came => format!("{subject}{location} joined{times}"),
            IncidentKind::Left => format!("{subject}{location} left{times}"),
            IncidentKind::Lost => format!("{subject}{location} was lost{times}"),
            IncidentKind::Moved => format!("`{subject}` moved to {nodes}{times}"),
            IncidentKind::Drained => format!("{subject} was drained"),
            IncidentKind::Resumed => format!("{subject} was resumed"),
            IncidentKind::Refused | IncidentKind::CertificateRejected => {
                format!("{nodes} rejected a node at {subject}{times}: {detail}")
            }
            IncidentKind::NotAdmitted => {
                format!("{nodes} did not admit {subject}{times}: {detail}")
            }
            IncidentKind::SilentSeed => {
                format!("seed {subject} of {nodes} is unresponsive: {detail}")
            }
            IncidentKind::NoSeed => format!("no seed of {nodes} responds; {subject}: {detail}"),
            IncidentKind::Provisional => {
                format!("the cluster of {nodes} is provisional: it has at most half of its seeds")
            }
            IncidentKind::NoRelay => format!("no relay responds to nodes behind a NAT: {nodes}"),
            IncidentKind::ProxyFailed => {
                format!("proxy {subject} of {nodes} failed{times}: {detail}")
            }
            IncidentKind::SameKey => {
                format!("the node at {subject}{location} has the same node key as {nodes}")
            }
            IncidentKind::LoopbackAddress => {
                format!("{nodes} listen{s} on all interfaces, but advertise{s} {subject}")
            }
            IncidentKind::Stalled if subject.is_empty() => {
                format!("{nodes} {was} declared dead because {it} stalled for {detail}{times}")
            }
            IncidentKind::Stalled => format!(
                "{nodes} {was} declared dead because `{subject}` blocked its thread for {detail}{times}"
            ),
            IncidentKind::Overloaded => {
                format!("`{subject}` is overloaded on {nodes}; calls rejected: {count}")
            }
            IncidentKind::HeldThread => {
                // Nodes measure the time of a poll, which includes any preemption.
                format!(
                    "`{subject}` blocked its thread on {nodes}, or waited for a CPU, for {detail}{times}"
                )
            }
            IncidentKind::ActivationFailed => format!("`{subject}` on {nodes}{times}: {detail}"),
            IncidentKind::NoTcpLink => {
                format!("{nodes} {has} no TCP link to {subject}{times}: {detail}")
            }
            IncidentKind::CertificateExpiring => {
                format!(
                    "certificate `{subject}` of {nodes} expires at {detail}, and is due for renewal"
                )
            }
            IncidentKind::CertificateFlawed | IncidentKind::PolicyMissing => {
                format!("on {nodes}: {subject}")
            }
            IncidentKind::PolicyFlawed => format!("policy.toml of {nodes}, {subject}"),
            IncidentKind::Distrusted => format!("{subject} disconnected {nodes}{times}: {detail}"),
            IncidentKind::ReloadFailed => {
                format!("{nodes} cannot reload {its} {subject}: {detail}")
            }
            IncidentKind::Storage => format!("{nodes} cannot write {subject}: {detail}"),
            IncidentKind::EventsLost => format!("{nodes} lost events of {subject}: {detail}"),
            IncidentKind::SyncOverdue => format!("{nodes} {has} not synced {subject}: {detail}"),
            IncidentKind::AbandonedWriterIds => {
                format!("crashed nodes have left {detail} writer ids in {subject}")
            }
            IncidentKind::ServiceFailed => format!("`{subject}` has failed on {nodes}: {detail}"),
            IncidentKind::ReadinessOverdue => {
                format!("the readiness check of `{subject}` is overdue on {nodes}: {detail}")
            }
            IncidentKind::NoLease => format!("{nodes} cannot get the lease `{subject}`: {detail}"),
            IncidentKind::Resynchronized => {
                format!("`{subject}` resynchronized on {nodes}{times}: {detail}")
            }
            IncidentKind::VoterStopped => format!("{nodes} has stopped voting: {detail}"),
            IncidentKind::VoterWaits => format!("{nodes} grants no locks: {detail}"),
            IncidentKind::MissingImport => format!("{nodes} cannot offer `{subject}`: {detail}"),
            IncidentKind::UnpublishedExport => {
                format!("{nodes} export{s} the event `{subject}`, which no node has published")
            }
            IncidentKind::DhtNotReplicated => {
                format!("{nodes} cannot replicate DHT records to {subject}: {detail}")
            }
            IncidentKind::UnscopedEvents => {
                format!("every authenticated client of {nodes} can read all `{subject}` events")
            }
            IncidentKind::HistoryNotReplicated => {
                format!("{nodes} cannot replicate events to the hub {subject}: {detail}")
            }
            IncidentKind::HubFull => format!("{nodes} rejected a leaf{times}: {detail}"),
            IncidentKind::HubIsolated => format!("the hub {nodes} {detail}"),
            IncidentKind::LeafRejected => {
                format!("{nodes} rejected the leaf {subject}{times}: {detail}")
            }
            IncidentKind::Denied => format!("denied by {nodes}: {subject}: {detail}"),
            IncidentKind::WouldDeny => format!("would be denied by {nodes}: {subject}: {detail}"),
            _ => format!("{nodes}: {subject} {detail}"),
        }
    }
}
