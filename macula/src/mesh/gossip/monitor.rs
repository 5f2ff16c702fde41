//! Periodically looks for ongoing problems of this node, and reports them as incidents.

mod stalls;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use self::stalls::{Stall, StallTracker};
use super::members::MemberTracker;
use crate::incidents::IncidentKind;
use crate::mesh::base::Core;
use crate::mesh::base::join_status::JoinStatus;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reach::{Reachability, needs_relay};
use crate::mesh::base::reporter::Reporter;
use crate::mesh::dial::Dialler;
use crate::transport::DialError;
use crate::transport::authentication::AdmissionError;
use crate::util::log_throttle::{LogSubject, LogTopic};

/// The interval at which ongoing conditions are recorded.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// A node suspected of having this node's identity key is dialled once per this many periods.
const DUPLICATE_PROBE_PERIODS: u64 = 5;

/// The task that records ongoing conditions.
pub(crate) struct IncidentMonitor {
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    dialler: Arc<Dialler>,
    members: Arc<MemberTracker>,
}

impl IncidentMonitor {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        members: &Arc<MemberTracker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            reach: core.reach.clone(),
            join_status: core.join_status.clone(),
            reporter: core.reporter.clone(),
            dialler: dialler.clone(),
            members: members.clone(),
        })
    }

    /// Records ongoing conditions for as long as the node runs.
    pub(crate) async fn record_ongoing_incidents(self: Arc<Self>) {
        let listens_on_all =
            self.local.endpoint.local_addr().is_ok_and(|bound| bound.ip().is_unspecified());
        let mut is_loopback_logged = false;
        let mut stalls = StallTracker::default();
        for period in 0..u64::MAX {
            let due = self.local.tasks.next_tick(RECORD_INTERVAL);
            sleep_until(due).await;
            stalls.record(due.elapsed(), self.record_method_incidents(), Instant::now());
            if self.members.take_declared_dead()
                && let Some(stall) = stalls.take_cause()
            {
                self.report_stall(&stall);
            }
            self.dialler.handle_local_addr_change().await;
            // While the node is joining, a remote seed may still change the advertised address.
            if listens_on_all && self.join_status.has_joined() {
                self.report_loopback_address(&mut is_loopback_logged);
            }
            if needs_relay(&self.local.me()) && self.reach.relays().is_empty() {
                self.reporter.note_incident(IncidentKind::NoRelay, "", "");
            }
            let has_isolated_peers =
                self.join_status.is_isolated() && self.join_status.has_met_peer();
            if self.join_status.is_provisional() || has_isolated_peers {
                self.reporter.note_incident(IncidentKind::Provisional, "", "");
            }
            if period.is_multiple_of(DUPLICATE_PROBE_PERIODS)
                && let Some(addr) = self.reporter.take_suspected_duplicate()
            {
                self.local.tasks.spawn(self.clone().probe_duplicate_key(addr));
            }
        }
    }

    /// Records that the advertised address is a loopback address, if it is, and logs that once.
    fn report_loopback_address(&self, is_logged: &mut bool) {
        let addr = self.local.me().addr;
        let ip = addr.ip().to_canonical();
        if !ip.is_loopback() {
            return;
        }
        self.reporter.note_incident(IncidentKind::LoopbackAddress, &ip.to_string(), "");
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
        self.reporter.note_incident(
            IncidentKind::Stalled,
            subject,
            &format!("{} s", duration.as_secs()),
        );
        let Some(suppressed) = self.reporter.may_log(LogTopic::Stalled, LogSubject::ThisNode)
        else {
            return;
        };
        match method {
            Some(method) => tracing::warn!(
                target: "macula::mesh::troubles",
                method,
                ?duration,
                left_out = suppressed,
                "node was declared dead because a handler blocked the thread that runs its I/O; \
                 move the blocking code into `tokio::task::spawn_blocking`, or mark the method \
                 `#[api(spawn)]` and start the node with `Io::Thread`"
            ),
            None => tracing::warn!(
                target: "macula::mesh::troubles",
                ?duration,
                left_out = suppressed,
                "node was declared dead because its runtime stalled; if the process was \
                 suspended or starved of CPU, raise `acceptable_pause`; otherwise move blocking code into \
                 `tokio::task::spawn_blocking`, or start the node with `Io::Thread`"
            ),
        }
    }

    /// Returns the longest poll that stalled other calls since the last call, with its method.
    fn record_method_incidents(&self) -> Option<(Duration, String)> {
        let mut longest_poll: Option<(Duration, String)> = None;
        for service in self.local.server.services.load().services() {
            for method in &service.methods {
                let name = || format!("{}.{}", service.name, method.name);
                if let refused @ 1.. = method.counters.take_overloads() {
                    self.reporter.record_overloads(&name(), refused);
                }
                if let millis @ 1.. = method.polls.take_longest_stall_ms() {
                    self.reporter.note_incident(
                        IncidentKind::HeldThread,
                        &name(),
                        &format!("{millis} ms"),
                    );
                    longest_poll = longest_poll.max(Some((Duration::from_millis(millis), name())));
                }
            }
        }
        longest_poll
    }

    /// Dials a suspected duplicate, which reveals the conflict to both nodes. If two nodes share an
    /// identity key, only one is listed, and it may otherwise never learn of the other.
    async fn probe_duplicate_key(self: Arc<Self>, addr: SocketAddr) {
        let dialled = self.dialler.connect_to(addr, Some(self.local.me().id)).await;
        if let Err(DialError::Refused(AdmissionError::DuplicateKey(at))) = dialled {
            self.reporter.report_duplicate_key(at);
            self.reporter.suspect_duplicate(addr);
        }
    }
}
