//! Records incidents and rejected peers for operators to query.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::reach::needs_relay;
use super::stalls::{Stall, StallTracker};
use super::{Mesh, MeshInner};
use crate::incidents::{Incident, IncidentCause, IncidentKind};
use crate::reports::Refusal;
use crate::text::Safe;
use crate::transport::DialError;
use crate::transport::admission::AdmissionError;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::trust::CertificateError;
use crate::util::log_throttle::{LogSubject, LogTopic};

/// How many rejected peers are remembered, and for how long.
const MAX_REJECTIONS: usize = 64;
const REJECTION_RETENTION: Duration = Duration::from_secs(300);
/// The interval at which ongoing conditions are recorded.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// A node suspected of having this node's identity key is dialled once per this many periods.
const SAME_KEY_PERIODS: u64 = 5;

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
        self.0.incidents.lock().read(Instant::now())
    }

    /// Records an [incident](Self::incidents).
    ///
    /// If an incident of this kind and subject occurred in the last minute, that incident is
    /// extended instead. For an ongoing condition, call this every second. Strings are truncated to
    /// 512 bytes.
    pub fn note_incident(&self, kind: IncidentKind, subject: &str, detail: &str) {
        self.0.note_incident(kind, subject, detail);
    }

    /// Like [`note_incident`](Self::note_incident), with a typed cause.
    pub fn note_incident_with_cause(
        &self,
        kind: IncidentKind,
        cause: IncidentCause,
        subject: &str,
        detail: &str,
    ) {
        self.0.note_incident_with_cause(kind, cause, subject, detail);
    }

    /// Returns the peers rejected in the last five minutes: at most 64, oldest first.
    pub fn refusals(&self) -> Vec<Refusal> {
        self.refusals_with_causes().into_iter().map(|(refusal, _)| refusal).collect()
    }

    /// Like [`refusals`](Self::refusals), with the typed cause of each rejection.
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh) {
    /// for (refusal, cause) in mesh.refusals_with_causes() {
    ///     if cause == macula::IncidentCause::CertificateExpired {
    ///         println!("renew the certificate of {}", refusal.addr);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn refusals_with_causes(&self) -> Vec<(Refusal, IncidentCause)> {
        let refusals = self.0.refusals.lock();
        let recent = refusals.iter().filter(|(at, ..)| at.elapsed() < REJECTION_RETENTION);
        recent.map(|(_, refusal, cause)| (refusal.clone(), *cause)).collect()
    }
}

impl MeshInner {
    pub(crate) fn note_incident(&self, kind: IncidentKind, subject: &str, detail: &str) {
        self.incidents.lock().note((kind, subject, detail), None, 1, Instant::now());
    }

    pub(super) fn note_incident_with_cause(
        &self,
        kind: IncidentKind,
        cause: IncidentCause,
        subject: &str,
        detail: &str,
    ) {
        self.incidents.lock().note((kind, subject, detail), Some(cause), 1, Instant::now());
    }

    /// Records a peer that failed admission. `is_tool` marks a hidden node, such as the CLI, which
    /// tries once, whereas a member keeps retrying.
    pub(super) fn not_admitted(&self, addr: SocketAddr, error: &AdmissionError, is_tool: bool) {
        use AdmissionError::{Certificate, IdMismatch, OtherRealm, OwnKey, Version, WrongCookie};
        let reason = error.to_string();
        let cause = error.incident_cause();
        let note =
            |kind, subject: &str| self.note_incident_with_cause(kind, cause, subject, &reason);
        match error {
            OwnKey(at) => {
                self.report_shared_key(*at);
                // Dial back, so that the peer reports the conflict too. A node that dials a seed
                // does not, because it may have reached itself while its address was changing.
                if NodeIdPrefix::at(at).is_none() {
                    self.shared_key.lock().suspect.get_or_insert(*at);
                }
            }
            _ if is_tool => {
                let tool = format!("a CLI or other hidden node at {}", self.host_at(addr));
                note(IncidentKind::NotAdmitted, &tool);
            }
            OtherRealm | WrongCookie | Version(..) | IdMismatch(_) => {
                note(IncidentKind::Refused, &self.host_at(addr));
            }
            // A revoked node is expected to keep trying.
            Certificate(error) if !matches!(error, CertificateError::Revoked { .. }) => {
                note(IncidentKind::CertificateRejected, &self.host_at(addr));
            }
            _ => note(IncidentKind::NotAdmitted, &self.host_at(addr)),
        }
        self.record_rejection(addr, cause, reason);
    }

    /// Records a peer that was rejected because this node has too many connections.
    pub(super) fn reject_at_limit(&self, addr: SocketAddr, reason: String) {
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
        let addr = self.endpoint.origin(addr);
        if let Some(left_out) = self.may_log(LogTopic::Refused, LogSubject::Address(addr.ip())) {
            tracing::warn!(
                target: "macula::mesh::troubles",
                %addr,
                reason = %Safe(&reason),
                left_out,
                "peer rejected"
            );
        }
        let mut refusals = self.refusals.lock();
        if refusals.len() == MAX_REJECTIONS {
            refusals.pop_front();
        }
        refusals.push_back((Instant::now(), Refusal { addr, reason }, cause));
    }

    /// Returns the IP address, or the node's name if the address is only a placeholder for a node.
    fn host_at(&self, addr: SocketAddr) -> String {
        let Some(prefix) = NodeIdPrefix::at(&addr) else {
            return self.endpoint.origin(addr).ip().to_string();
        };
        let view = self.view.load();
        let node = view.nodes().iter().find(|node| NodeIdPrefix::new(&node.id) == prefix);
        let name = node.and_then(|node| Some(node.record.as_ref()?.name.clone()));
        name.unwrap_or_else(|| "an address behind a relay".to_owned())
    }

    /// Logs and records that the node at this address has this node's identity key.
    pub(super) fn report_shared_key(&self, addr: SocketAddr) {
        let subject = match NodeIdPrefix::at(&addr) {
            Some(_) => "an address behind a relay".to_owned(),
            None => addr.to_string(),
        };
        let name = self.shared_key.lock().name_at(addr);
        self.note_incident(IncidentKind::SameKey, &subject, name.as_deref().unwrap_or_default());
        // A line without the name must not suppress the first line with it.
        let who = name.as_ref().map_or(LogSubject::ThisNode, |_| LogSubject::Node(self.me().id));
        if let Some(left_out) = self.may_log(LogTopic::SharedKey, who) {
            let name = name.as_deref().map(|name| tracing::field::display(Safe(name)));
            tracing::error!(
                target: "macula::mesh::own_record",
                name,
                addr = %subject,
                own = %self.name,
                left_out,
                "another node has the same identity key, so one of the two receives no calls; \
                 give each node its own identity file or key"
            );
        }
    }

    /// Records ongoing conditions for as long as the node runs.
    pub(super) async fn record_ongoing_incidents(self: Arc<Self>) {
        let listens_on_all = self.endpoint.local_addr().is_ok_and(|it| it.ip().is_unspecified());
        let mut is_loopback_logged = false;
        let mut stalls = StallTracker::default();
        for period in 0_u64.. {
            let due = Instant::now() + RECORD_INTERVAL;
            sleep_until(due).await;
            stalls.note(due.elapsed(), self.record_method_incidents(), Instant::now());
            if self.was_declared_dead.swap(false, Ordering::Relaxed)
                && let Some(stall) = stalls.take_cause()
            {
                self.report_stall(&stall);
            }
            // While the node is joining, a remote seed may still change the advertised address.
            if listens_on_all && self.joining.borrow().joined {
                self.report_loopback_address(&mut is_loopback_logged);
            }
            if needs_relay(&self.me()) && self.reach.relays().is_empty() {
                self.note_incident(IncidentKind::NoRelay, "", "");
            }
            if period.is_multiple_of(SAME_KEY_PERIODS)
                && let Some(addr) = self.shared_key.lock().suspect.take()
            {
                self.spawn(Arc::clone(&self).probe_duplicate_key(addr));
            }
        }
    }

    /// Records that the advertised address is a loopback address, if it is, and logs that once.
    fn report_loopback_address(&self, is_logged: &mut bool) {
        let addr = self.me().addr;
        let ip = addr.ip().to_canonical();
        if !ip.is_loopback() {
            return;
        }
        self.note_incident(IncidentKind::LoopbackAddress, &ip.to_string(), "");
        if !std::mem::replace(is_logged, true) {
            tracing::warn!(
                target: "macula::mesh::reach",
                %addr,
                "node listens on all interfaces but advertises a loopback address, which other \
                 machines cannot dial; set `advertise` to an address that they can reach, or \
                 listen on loopback if the cluster has only this machine"
            );
        }
    }

    /// Logs and records the stall for which this node was declared dead.
    fn report_stall(&self, Stall { duration, method }: &Stall) {
        let subject = method.as_deref().unwrap_or_default();
        self.note_incident(IncidentKind::Stalled, subject, &format!("{} s", duration.as_secs()));
        let Some(left_out) = self.may_log(LogTopic::Stalled, LogSubject::ThisNode) else { return };
        match method {
            Some(method) => tracing::warn!(
                target: "macula::mesh::troubles",
                method,
                ?duration,
                left_out,
                "node was declared dead because a handler blocked the thread that runs its I/O; \
                 move the blocking code into `tokio::task::spawn_blocking`, or mark the method \
                 `#[api(spawn)]` and start the node with `Io::Thread`"
            ),
            None => tracing::warn!(
                target: "macula::mesh::troubles",
                ?duration,
                left_out,
                "node was declared dead because its runtime stalled; unless the process was \
                 suspended or starved of CPU, move blocking code into \
                 `tokio::task::spawn_blocking`, or start the node with `Io::Thread`"
            ),
        }
    }

    /// Returns the longest poll that stalled other calls since the last call, with its method.
    fn record_method_incidents(&self) -> Option<(Duration, String)> {
        let mut longest_poll: Option<(Duration, String)> = None;
        for service in self.server.services.load().services() {
            for method in &service.methods {
                let name = || format!("{}.{}", service.name, method.name);
                if let refused @ 1.. = method.counters.take_overloads() {
                    let overload = (IncidentKind::Overloaded, &*name(), "");
                    self.incidents.lock().note(overload, None, refused, Instant::now());
                }
                if let millis @ 1.. = method.polls.take_longest_hold() {
                    self.note_incident(IncidentKind::HeldThread, &name(), &format!("{millis} ms"));
                    longest_poll = longest_poll.max(Some((Duration::from_millis(millis), name())));
                }
            }
        }
        longest_poll
    }

    /// Dials a suspected duplicate, which reveals the conflict to both nodes. If two nodes share an
    /// identity key, only one is listed, and it may otherwise never learn of the other.
    async fn probe_duplicate_key(self: Arc<Self>, addr: SocketAddr) {
        let dialled = self.connect(addr, Some(self.me().id)).await;
        if let Err(DialError::Refused(AdmissionError::OwnKey(at))) = dialled {
            self.report_shared_key(at);
            self.shared_key.lock().suspect.get_or_insert(addr);
        }
    }
}
