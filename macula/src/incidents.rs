//! A node's incident log: warnings and membership changes.
//!
//! The log is in memory and bounded, and tools such as `nebula doctor` read it. Occurrences with
//! the same kind and subject that are at most a minute apart are coalesced into one incident with a
//! count. The mesh and the crates above it share the log, so `IncidentKind` lists their kinds too.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod cause;
mod named_enum;

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use self::cause::IncidentCause;
use self::named_enum::named_enum;

/// How long an incident is retained after its last occurrence.
const RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Maximum gap between two occurrences that count as one incident.
const MAX_OCCURRENCE_GAP: Duration = Duration::from_secs(60);
/// Incidents retained per kind, so that a flood of one kind cannot evict the others.
const MAX_PER_KIND: usize = 32;
/// Incidents retained per kind of membership change.
const MAX_PER_MEMBERSHIP_KIND: usize = 128;
/// How recently an overload must have occurred to be protected from eviction.
const ONGOING_OVERLOAD_AGE: Duration = Duration::from_secs(2);
/// Maximum length of a subject or detail, in bytes.
const MAX_TEXT_BYTES: usize = 512;

/// A one-off, recurring or ongoing occurrence on a node. See
/// [`Mesh::incidents`](crate::Mesh::incidents).
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Incident {
    /// The kind of the incident.
    pub kind: IncidentKind,
    /// What the incident is about. The meaning depends on the kind.
    pub subject: String,
    /// Human-readable reason or context of the latest occurrence. May be empty. The wording may
    /// change, so programs should match on `kind` and `cause`.
    pub detail: String,
    /// Time since the first occurrence.
    pub first: Duration,
    /// Time since the latest occurrence. An ongoing condition is recorded again every second.
    pub last: Duration,
    /// The number of occurrences.
    pub count: u64,
    /// The cause of the latest occurrence, for the kinds that [`IncidentCause`] lists.
    #[serde(default)]
    pub cause: Option<IncidentCause>,
}

impl Incident {
    /// Whether a node of this name was lost at least three times in a row, each time within a
    /// minute, and last in the past minute.
    pub fn is_crash_loop(&self) -> bool {
        self.kind == IncidentKind::Lost && self.count >= 3 && self.last <= MAX_OCCURRENCE_GAP
    }
}

named_enum! {
    /// The kind of an [incident](Incident). Serialized as its [name](Self::name).
    IncidentKind;

    /// The named node joined.
    Came = "came",
    /// The named node shut down gracefully.
    Left = "left",
    /// The named node crashed or is partitioned.
    Lost = "lost",
    /// The named singleton or job moved to this node.
    Moved = "moved",
    /// An operator drained this node.
    Drained = "drained",
    /// An operator put this node back into service.
    Resumed = "resumed",
    /// A node at this address has a different realm, cluster secret or protocol.
    Refused = "refused",
    /// A peer at this address was not admitted for another reason, or is a hidden node, such as the
    /// CLI.
    NotAdmitted = "not_admitted",
    /// This seed is unresponsive, but another seed responds.
    SilentSeed = "silent_seed",
    /// This seed is unresponsive, and so are all others.
    NoSeed = "no_seed",
    /// This node is behind a NAT, and no relay responds.
    NoRelay = "no_relay",
    /// The node at this address has the same identity key as this node. The detail is that node's
    /// name, if it is known.
    SameKey = "same_key",
    /// This method, such as `Users.find`, shed load because it had too many calls. Each rejected
    /// call is counted.
    Overloaded = "overloaded",
    /// A handler of this method blocked its thread for 200 ms or more while other calls waited.
    HeldThread = "held_thread",
    /// A file cannot be written.
    Storage = "storage",
    /// The named service failed.
    ServiceFailed = "service_failed",
    /// This node's Raft voter has stopped voting.
    VoterStopped = "voter_stopped",
    /// This node's Raft voter is temporarily blocked from granting locks.
    VoterWaits = "voter_waits",
    /// This node's bridge cannot offer the named import (such as `Stock@hq`) or export.
    MissingImport = "missing_import",
    /// A kind introduced by a later release.
    Other = "other",
    // New kinds follow, so that the discriminants of released kinds do not change.
    /// This node listens on all interfaces, but advertises this loopback IP address.
    LoopbackAddress = "loopback_address",
    /// This node was declared dead because its runtime stalled. The subject is the method whose
    /// handler blocked the thread, or empty if no handler is known to be the cause.
    Stalled = "stalled",
    /// The loader of this keyed service has failed or timed out.
    ActivationFailed = "activation_failed",
    /// Calls with the named node stay on QUIC, which is slower, because a
    /// [TCP link](crate::Settings::tcp_links) cannot be opened.
    NoTcpLink = "no_tcp_link",
    /// This node's bridge exports the named event, which no node has published so far.
    UnpublishedExport = "unpublished_export",
    /// This node's gateway authenticates its clients, but lets each of them read all events with
    /// this name.
    UnscopedEvents = "unscoped_events",
    /// This HTTP proxy cannot be used, or a relay was reachable only without it.
    ProxyFailed = "proxy_failed",
    /// The certificate of a node at this address was rejected, for another reason than revocation.
    CertificateRejected = "certificate_rejected",
    /// This node's certificate, or a CA that limits it, is in the last quarter of its validity. The
    /// subject is the certificate's name, `intermediate CA` and its common name, or `ca.crt`. For a
    /// bridge's outer node, `(outer realm)` follows. The detail is the time of expiry.
    CertificateExpiring = "certificate_expiring",
    /// The named node has disconnected this node, because it no longer accepts this node's
    /// certificate or cluster secret.
    Distrusted = "distrusted",
    /// The changed files with this node's `cluster secret`, `certificates`, `revocations` or
    /// `policy` are invalid, so the node keeps the previous ones.
    ReloadFailed = "reload_failed",
    /// Crashed nodes have left many writer ids in shared state. The detail is their number.
    AbandonedWriterIds = "abandoned_writer_ids",
    /// This node's cluster is [provisional](crate::Mesh::is_provisional).
    Provisional = "provisional",
    /// This node's `policy.toml` has denied an action. The subject names the node and the action.
    Denied = "denied",
    /// Like `Denied`, but the action was permitted, because the policy has the mode `audit`.
    WouldDeny = "would_deny",
    /// The certificate of this node or of a peer violates the X509-SVID rules, or this node's
    /// `ca.crt` needs attention. The subject is the warning.
    CertificateFlawed = "certificate_flawed",
    /// This node has failed for 20 s to replicate its DHT records to the named node.
    DhtNotReplicated = "dht_not_replicated",
    /// This hub has rejected a leaf, because it has its maximum number of leaves.
    HubFull = "hub_full",
    /// This hub has rejected the named leaf, or this node is no hub and knows none.
    LeafRejected = "leaf_rejected",
    /// Other members have an access policy, but this node has none.
    PolicyMissing = "policy_missing",
    /// A rule of this node's `policy.toml` can never match. The subject has its line and the
    /// reason.
    PolicyFlawed = "policy_flawed",
    /// This hub has not joined its cluster or has lost most of it, and sends its leaves to other
    /// hubs.
    HubIsolated = "hub_isolated",
    /// This node keeps failing to replicate the events for leaves to the named hub.
    HistoryNotReplicated = "history_not_replicated",
    /// This node's initial sync of shared state has taken over 10 s. The detail is the cause.
    SyncOverdue = "sync_overdue",
    /// This node has lost events of this queue group, such as `Sold@mail`. The detail is the cause.
    EventsLost = "events_lost",
    /// This node cannot get the named lease, such as `nebula.keys.Cart`. The detail is the cause.
    NoLease = "no_lease",
    /// The named service has run its `resync` hooks again. The detail is the trigger.
    Resynchronized = "resynchronized",
    /// A readiness check of the named service has been pending for over 5 s.
    ReadinessOverdue = "readiness_overdue",
}

impl IncidentKind {
    /// Whether this kind is a membership change, which all nodes record alike.
    pub const fn is_about_members(self) -> bool {
        matches!(self, Self::Came | Self::Left | Self::Lost)
    }

    /// Whether this kind indicates a problem with the recording node or its environment.
    pub const fn is_warning(self) -> bool {
        !self.is_about_members()
            && !matches!(self, Self::Moved | Self::Drained | Self::Resumed | Self::NoTcpLink)
    }
}

/// The incidents of a node, ordered by latest occurrence.
#[derive(Debug, Default)]
pub(crate) struct IncidentLog(VecDeque<LoggedIncident>);

/// What has happened, in the terms of an [`Incident`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occurrence<'a> {
    pub(crate) kind: IncidentKind,
    pub(crate) subject: &'a str,
    pub(crate) detail: &'a str,
    pub(crate) cause: Option<IncidentCause>,
}

impl<'a> Occurrence<'a> {
    pub(crate) fn new(kind: IncidentKind, subject: &'a str, detail: &'a str) -> Self {
        Self { kind, subject, detail, cause: None }
    }
}

/// An [`Incident`] as it is stored: with points in time instead of ages.
#[derive(Debug)]
struct LoggedIncident {
    kind: IncidentKind,
    cause: Option<IncidentCause>,
    subject: String,
    detail: String,
    first: Instant,
    last: Instant,
    count: u64,
}

impl IncidentLog {
    /// Records `count` occurrences. They extend a matching recent incident, or start a new one.
    pub(crate) fn record(&mut self, occurrence: Occurrence<'_>, count: u64, now: Instant) {
        let Occurrence { kind, subject, detail, cause } = occurrence;
        let [subject, detail] =
            [subject, detail].map(|text| &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]);

        let is_same_incident = |known: &LoggedIncident| {
            // The subject of `Refused` is an address, and the nodes on one machine may be rejected
            // for different reasons. Each reason is an incident of its own.
            let is_same_reason = kind != IncidentKind::Refused || known.detail == detail;
            let is_recent = now.saturating_duration_since(known.last) <= MAX_OCCURRENCE_GAP;
            known.kind == kind && known.subject == subject && is_same_reason && is_recent
        };
        // A known incident is removed and pushed again, so the log stays ordered by `last`.
        let known =
            self.0.iter().rposition(is_same_incident).and_then(|index| self.0.remove(index));
        if known.is_none() && !self.evict_if_full(kind, now) {
            return;
        }

        let mut incident = known.unwrap_or_else(|| {
            let subject = subject.to_owned();
            let detail = String::new();
            LoggedIncident { kind, cause, subject, detail, first: now, last: now, count: 0 }
        });
        detail.clone_into(&mut incident.detail);
        incident.cause = cause;
        incident.last = now;
        incident.count = incident.count.saturating_add(count);
        self.0.push_back(incident);
    }

    /// Evicts an incident of this kind if necessary, and returns whether there is capacity. Ongoing
    /// overloads are not evicted. Otherwise many concurrent overloads would keep evicting each
    /// other, and none would show as ongoing.
    fn evict_if_full(&mut self, kind: IncidentKind, now: Instant) -> bool {
        let capacity = if kind.is_about_members() { MAX_PER_MEMBERSHIP_KIND } else { MAX_PER_KIND };
        let is_full = self.0.iter().filter(|known| known.kind == kind).count() >= capacity;
        if is_full && let Some(oldest) = self.0.iter().position(|known| known.kind == kind) {
            let is_ongoing =
                now.saturating_duration_since(self.0[oldest].last) <= ONGOING_OVERLOAD_AGE;
            if kind == IncidentKind::Overloaded && is_ongoing {
                return false;
            }
            self.0.remove(oldest);
        }
        true
    }

    /// Returns the incidents of the last day, newest first.
    pub(crate) fn read(&self, now: Instant) -> Vec<Incident> {
        let aged = self.0.iter().rev().map(|known| Incident {
            kind: known.kind,
            subject: known.subject.clone(),
            detail: known.detail.clone(),
            first: now.saturating_duration_since(known.first),
            last: now.saturating_duration_since(known.last),
            count: known.count,
            cause: known.cause,
        });
        aged.take_while(|incident| incident.last < RETENTION).collect()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::IncidentKind::{Lost, Overloaded, Refused};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn incident_is_extended_when_it_recurs_within_a_minute() {
        let (mut log, start) = (IncidentLog::default(), Instant::now());
        for (second, detail) in [(0, "a"), (60, "b"), (121, "c")] {
            log.record(
                Occurrence::new(Overloaded, "Users.find", detail),
                5,
                start + SECOND * second,
            );
        }
        let read = log.read(start + SECOND * 130);
        let rows =
            read.iter().map(|it| (&*it.detail, it.first.as_secs(), it.last.as_secs(), it.count));
        assert_eq!(Vec::from_iter(rows), [("c", 9, 9, 5), ("b", 130, 70, 10)]);
        assert_eq!(log.read(start + RETENTION + SECOND * 61).len(), 1);
    }

    #[test]
    fn flood_of_one_kind_evicts_no_other_kind() {
        let (mut log, now) = (IncidentLog::default(), Instant::now());
        log.record(Occurrence::new(Lost, "db-1", ""), 1, now);
        for number in 0..10_000 {
            log.record(
                Occurrence::new(Refused, &number.to_string(), &"é".repeat(MAX_TEXT_BYTES)),
                1,
                now,
            );
        }
        let read = log.read(now);
        assert_eq!(
            (read.len(), &*read[0].subject, read[MAX_PER_KIND].kind),
            (MAX_PER_KIND + 1, "9999", Lost)
        );
        assert_eq!(read[0].detail.len(), MAX_TEXT_BYTES);
    }

    #[test]
    fn overloads_show_as_ongoing_when_they_exceed_the_capacity() {
        let (mut log, start) = (IncidentLog::default(), Instant::now());
        for (second, method) in (0..10).flat_map(|second| (0..100).map(move |at| (second, at))) {
            log.record(
                Occurrence::new(Overloaded, &method.to_string(), ""),
                1,
                start + SECOND * second,
            );
        }
        let read = log.read(start + SECOND * 9);
        assert!(
            read.len() == MAX_PER_KIND && read.iter().all(|it| it.first == SECOND * 9),
            "{read:?}"
        );
    }

    #[test]
    fn kind_of_a_later_release_is_read_as_other() {
        for kind in IncidentKind::ALL {
            assert_eq!(IncidentKind::from(kind.to_string()), *kind);
        }
        let later = postcard::to_vec("on_fire").unwrap();
        assert_eq!(postcard::from_bytes(&later), Ok(IncidentKind::Other));
    }
}
