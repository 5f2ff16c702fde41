//! Records incidents and rejected peers for operators to query.

mod peer_log;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::local::LocalNode;
use super::shared_key::{DuplicateKeyDetector, DuplicateKeyVerdict};
use crate::directory::NodeRecord;
use crate::incidents::{Incident, IncidentCause, IncidentKind, IncidentLog, Occurrence};
use crate::mesh::Mesh;
use crate::reports::Refusal;
use crate::transport::authentication::AdmissionError;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::util::log_throttle::{LogSubject, LogTopic, PeerLogThrottle};

/// How many rejected peers are remembered, and for how long.
const MAX_REJECTIONS: usize = 64;
const REJECTION_RETENTION: Duration = Duration::from_secs(300);

impl Mesh {
    /// Returns this node's incidents of the last day, newest first: up to 32 of each kind, or 128
    /// of each kind of membership change.
    ///
    /// The mesh records rejected peers, unresponsive seeds, missing relays, failing proxies, a
    /// duplicate identity key, an advertised loopback address, overloaded methods, handlers that
    /// block their thread, and stalls for which this node was declared dead. `nebula` records the
    /// rest.
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh) {
    /// for incident in mesh.incidents() {
    ///     println!("{:?} ago: {} {}", incident.last, incident.kind, incident.subject);
    /// }
    /// # }
    /// ```
    pub fn incidents(&self) -> Vec<Incident> {
        let now = Instant::now();
        let mut incidents = self.0.core.reporter.incidents.lock().read(now);
        incidents.extend(self.0.core.local.trust.audit.incidents.lock().read(now));
        incidents.sort_by_key(|incident| incident.last);
        incidents
    }

    /// Records an [incident](Self::incidents).
    ///
    /// If an incident of this kind and subject occurred in the last minute, that incident is
    /// extended instead. For an ongoing condition, call this every second. Strings are truncated to
    /// 512 bytes.
    pub fn note_incident(&self, kind: IncidentKind, subject: &str, detail: &str) {
        self.0.core.reporter.note_incident(kind, subject, detail);
    }

    /// Like [`note_incident`](Self::note_incident), with a typed cause.
    pub fn note_incident_with_cause(
        &self,
        kind: IncidentKind,
        cause: IncidentCause,
        subject: &str,
        detail: &str,
    ) {
        self.0.core.reporter.note_incident_with_cause(kind, cause, subject, detail);
    }

    /// Returns the peers rejected in the last five minutes: at most 64, oldest first.
    pub fn refusals(&self) -> Vec<Refusal> {
        let refusals = self.0.core.reporter.refusals.lock();
        let recent = refusals.iter().filter(|(at, _)| at.elapsed() < REJECTION_RETENTION);
        recent.map(|(_, refusal)| refusal.clone()).collect()
    }
}

/// Owns the incident log, the recent rejections and the evidence of a duplicate identity key.
pub(crate) struct Reporter {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    refusals: Mutex<VecDeque<(Instant, Refusal)>>,
    incidents: Mutex<IncidentLog>,
    duplicate_key: Mutex<DuplicateKeyDetector>,
    /// Rate-limits log lines about peers.
    log: Arc<PeerLogThrottle>,
}

impl Reporter {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        cluster: &Arc<Cluster>,
        log: Arc<PeerLogThrottle>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            cluster: cluster.clone(),
            refusals: Mutex::default(),
            incidents: Mutex::default(),
            duplicate_key: Mutex::default(),
            log,
        })
    }

    pub(crate) fn note_incident(&self, kind: IncidentKind, subject: &str, detail: &str) {
        self.incidents.lock().record(Occurrence::new(kind, subject, detail), 1, Instant::now());
    }

    pub(crate) fn note_incident_with_cause(
        &self,
        kind: IncidentKind,
        cause: IncidentCause,
        subject: &str,
        detail: &str,
    ) {
        self.incidents.lock().record(
            Occurrence { kind, subject, detail, cause: Some(cause) },
            1,
            Instant::now(),
        );
    }

    /// Records a peer that failed admission. `is_hidden_peer` marks a hidden node, such as the CLI, which
    /// tries once, whereas a member keeps retrying.
    pub(crate) fn report_admission_failure(
        &self,
        addr: SocketAddr,
        error: &AdmissionError,
        is_hidden_peer: bool,
    ) {
        use AdmissionError::{
            Certificate, DuplicateKey, IdMismatch, OtherRealm, PeerTooOld, TooOldForPeer,
            WrongCookie,
        };
        let reason = error.to_string();
        let cause = error.incident_cause();
        let note =
            |kind, subject: &str| self.note_incident_with_cause(kind, cause, subject, &reason);
        match error {
            DuplicateKey(at) => {
                self.report_duplicate_key(*at);
                // Dial back, so that the peer reports the conflict too. A node that dials a seed
                // does not, because it may have reached itself while its address was changing.
                if NodeIdPrefix::from_addr(at).is_none() {
                    self.suspect_duplicate(*at);
                }
            }
            _ if is_hidden_peer => {
                let tool = format!("a CLI or other hidden node at {}", self.host_at(addr));
                note(IncidentKind::NotAdmitted, &tool);
            }
            OtherRealm | WrongCookie | PeerTooOld(_) | TooOldForPeer(_) | IdMismatch(_) => {
                note(IncidentKind::Refused, &self.host_at(addr));
            }
            // A revoked node is expected to keep trying.
            Certificate(error) if !error.is_revoked() => {
                note(IncidentKind::CertificateRejected, &self.host_at(addr));
            }
            _ => note(IncidentKind::NotAdmitted, &self.host_at(addr)),
        }
        self.record_rejection(addr, cause, reason);
    }

    /// Records a peer that was rejected because this node has too many connections.
    pub(crate) fn reject_at_limit(&self, addr: SocketAddr, reason: String) {
        let cause = IncidentCause::TooManyConnections;
        self.note_incident_with_cause(
            IncidentKind::NotAdmitted,
            cause,
            &self.host_at(addr),
            &reason,
        );
        self.record_rejection(addr, cause, reason);
    }

    fn record_rejection(&self, addr: SocketAddr, cause: IncidentCause, reason: String) {
        let addr = self.local.endpoint.origin(addr);
        if let Some(suppressed) = self.may_log(LogTopic::Refused, LogSubject::Address(addr.ip())) {
            // The handshake has only a hash of the peer's realm.
            let policy = self.local.trust.policy.load();
            let own_realm = (cause == IncidentCause::OtherRealm).then_some(&*policy.realm);
            tracing::warn!(
                target: "macula::mesh::troubles",
                %addr,
                reason = %Safe(&reason),
                own_realm,
                left_out = suppressed,
                "peer rejected"
            );
        }
        let mut refusals = self.refusals.lock();
        if refusals.len() == MAX_REJECTIONS {
            refusals.pop_front();
        }
        refusals.push_back((Instant::now(), Refusal { addr, reason, cause }));
    }

    /// Returns the IP address, or the node's name if the address is only a placeholder for a node.
    fn host_at(&self, addr: SocketAddr) -> String {
        let Some(prefix) = NodeIdPrefix::from_addr(&addr) else {
            return self.local.endpoint.origin(addr).ip().to_string();
        };
        let view = self.cluster.view();
        let node = view.nodes().iter().find(|node| NodeIdPrefix::new(&node.id) == prefix);
        let name = node.and_then(|node| Some(node.record.as_ref()?.name.clone()));
        name.unwrap_or_else(|| "an address behind a relay".to_owned())
    }

    /// Logs and records that the node at this address has this node's identity key.
    pub(crate) fn report_duplicate_key(&self, addr: SocketAddr) {
        let subject = match NodeIdPrefix::from_addr(&addr) {
            Some(_) => "an address behind a relay".to_owned(),
            None => addr.to_string(),
        };
        let name = self.duplicate_key.lock().name_at(addr);
        self.note_incident(IncidentKind::SameKey, &subject, name.as_deref().unwrap_or_default());
        // A line without the name must not suppress the first line with it.
        let log_subject =
            name.as_ref().map_or(LogSubject::ThisNode, |_| LogSubject::Node(self.local.me().id));
        if let Some(suppressed) = self.may_log(LogTopic::SharedKey, log_subject) {
            let name = name.as_deref().map(|name| tracing::field::display(Safe(name)));
            tracing::error!(
                target: "macula::mesh::own_record",
                name,
                addr = %subject,
                own = %self.local.name,
                left_out = suppressed,
                "another node has the same identity key, so one of the two receives no calls; \
                 give each node its own identity file or key"
            );
        }
    }

    /// Records that a method has shed this many calls.
    pub(crate) fn record_overloads(&self, method: &str, count: u64) {
        let overload = Occurrence::new(IncidentKind::Overloaded, method, "");
        self.incidents.lock().record(overload, count, Instant::now());
    }

    /// Decides whether a newer record with this node's key is from an earlier run or a duplicate.
    pub(crate) fn classify_newer_record(
        &self,
        received: &NodeRecord,
        local_record: &NodeRecord,
    ) -> DuplicateKeyVerdict {
        let mut detector = self.duplicate_key.lock();
        if !received.needs_relay() && received.addr() != local_record.addr() {
            detector.suspect = received.addr();
        }
        detector.last_record = received.addrs.first().map(|at| (*at, received.name.clone()));
        detector.classify(received.addrs != local_record.addrs, Instant::now())
    }

    /// Remembers an address at which a node may have this node's key, unless one is pending.
    pub(crate) fn suspect_duplicate(&self, addr: SocketAddr) {
        self.duplicate_key.lock().suspect.get_or_insert(addr);
    }

    pub(crate) fn take_suspected_duplicate(&self) -> Option<SocketAddr> {
        self.duplicate_key.lock().suspect.take()
    }

    /// Rate-limits log lines about `log_subject`. Returns `Some` with the number of suppressed lines if a
    /// line may be written now.
    pub(crate) fn may_log(&self, kind: LogTopic, log_subject: LogSubject) -> Option<u64> {
        self.log.may_log(kind, log_subject, Instant::now())
    }
}
