//! The severity, retention and remedy of each kind of warning.

use nebula::extend::diagnostics::IncidentKind;

use super::hubs::CAPACITY_REMEDY;
use crate::doctor::ids::FindingId;

pub(crate) const RELAY_REMEDY: &str = "start a relay that all nodes can reach: nodes behind NATs \
    need one to connect to each other";
const SECRET_REMEDY: &str = "give that node the realm and secret of this cluster, or stop it";

/// Seconds without an occurrence after which an ongoing incident counts as over.
pub(crate) const ONGOING_SECONDS: u64 = 5;
/// A node records unresponsive seeds and relays every second, so an older record means that the
/// node has reconnected.
const UNRESPONSIVE_SECONDS: u64 = 1;
/// Seconds for which a warning is still shown after it is over.
const RETENTION_SECONDS: u64 = 300;

/// Through a relay, a duplicate node key is detected once a minute.
pub(crate) const DUPLICATE_KEY_SECONDS: u64 = 70;

/// How warnings of one kind are classified.
pub(crate) struct WarningRule {
    pub(crate) id: FindingId,
    /// For how long after its last occurrence the warning is a problem. Afterwards, or with `None`,
    /// it is only a notice.
    pub(crate) problem_seconds: Option<u64>,
    /// For how long after its last occurrence the warning is shown at all.
    pub(crate) retention_seconds: u64,
    pub(crate) remedy: &'static str,
}

/// A notice that is shown for [`RETENTION_SECONDS`].
fn warning(id: FindingId, remedy: &'static str) -> WarningRule {
    WarningRule { id, problem_seconds: None, retention_seconds: RETENTION_SECONDS, remedy }
}

impl WarningRule {
    fn problem_for(self, seconds: u64) -> Self {
        Self { problem_seconds: Some(seconds), ..self }
    }

    fn shown_for(self, seconds: u64) -> Self {
        Self { retention_seconds: seconds, ..self }
    }
}

/// `None` for incidents that are not warnings or have their own check.
pub(crate) fn rule(kind: IncidentKind) -> Option<WarningRule> {
    let seed_remedy = "correct or remove the seed, start the node at that address, or open its \
        UDP port (without UDP, set `tcp_fallback` on all nodes). \
        Until then, a restarted node may not find the cluster, or may form a separate \
        cluster";
    let rule = match kind {
        // A rejected node retries within 18 s.
        IncidentKind::Refused => warning(FindingId::NodeRejected, SECRET_REMEDY).problem_for(40),
        IncidentKind::NotAdmitted => warning(
            FindingId::PeerNotAdmitted,
            "if this persists, check what connects from that address, and the load on both \
             machines",
        ),
        IncidentKind::NoSeed => warning(FindingId::NoSeed, seed_remedy)
            .problem_for(UNRESPONSIVE_SECONDS)
            .shown_for(ONGOING_SECONDS),
        IncidentKind::SilentSeed => {
            warning(FindingId::SeedUnresponsive, seed_remedy).shown_for(ONGOING_SECONDS)
        }
        // Only a notice, because a cluster with retired seeds still works.
        IncidentKind::Provisional => warning(
            FindingId::ClusterProvisional,
            "start or reconnect the other seeds, or remove retired ones from the list. Until then, \
             replicas may not be ready",
        )
        .shown_for(ONGOING_SECONDS),
        IncidentKind::NoRelay => warning(FindingId::NoRelay, RELAY_REMEDY)
            .problem_for(UNRESPONSIVE_SECONDS)
            .shown_for(ONGOING_SECONDS),
        // A node that cannot connect at all is reported for its seeds or relays.
        IncidentKind::ProxyFailed => warning(
            FindingId::ProxyFailed,
            "correct `https_proxy` or `all_proxy` on that node, or add the relay to `no_proxy`",
        ),
        IncidentKind::SameKey => warning(
            FindingId::DuplicateKey,
            "only one of the nodes receives calls: stop one, delete its key file or give it \
             a unique key, and restart it",
        )
        .problem_for(DUPLICATE_KEY_SECONDS),
        IncidentKind::Overloaded => warning(
            FindingId::MethodOverloaded,
            "serve it on more nodes, raise its `max_concurrent` or `queue`, or reduce the \
             call rate; `nebula top` shows where calls fail",
        )
        .problem_for(ONGOING_SECONDS),
        // On a busy machine, any handler may appear to block its thread.
        IncidentKind::HeldThread => warning(
            FindingId::ThreadBlocked,
            "unless the machine is overloaded, mark the method `#[api(spawn)]` or move the \
             blocking code into `spawn_blocking`",
        ),
        IncidentKind::Storage => {
            warning(FindingId::WriteFailed, "free disk space or repair the disk")
                .problem_for(ONGOING_SECONDS)
        }
        IncidentKind::EventsLost => warning(
            FindingId::EventsLost,
            "check the group's workers with `nebula events`, and their logs. If several crashed in \
             a row, an event may crash its handler. Lost events are not sent again",
        ),
        IncidentKind::SyncOverdue => warning(
            FindingId::SyncOverdue,
            "`synced()` fails on that node until the transfer completes; if it does not, check the \
             links to the other replicas, and their disks",
        )
        .shown_for(ONGOING_SECONDS),
        // Recorded every 10 s.
        IncidentKind::AbandonedWriterIds => warning(
            FindingId::AbandonedWriterIds,
            "run `nebula reclaim` while no node is partitioned or frozen, so that new nodes reuse \
             them instead of adding more. This notice clears within 15 s",
        )
        .shown_for(15),
        IncidentKind::ServiceFailed => warning(
            FindingId::ServiceFailed,
            "fix the cause, which the node's log describes; the node restarts the service \
             automatically",
        )
        .problem_for(ONGOING_SECONDS),
        IncidentKind::NoLease => warning(
            FindingId::NoLease,
            "check the arbiter, and that the holders reach each other. Until then, that node hosts \
             no actor of that service, its `resync` provider does not serve, or its cache reads \
             through",
        )
        .problem_for(ONGOING_SECONDS)
        .shown_for(ONGOING_SECONDS),
        IncidentKind::ReadinessOverdue => warning(
            FindingId::ReadinessOverdue,
            "check what the plugin's `ready` hook waits for; after 30 s without an answer, the node \
             withdraws the service",
        ),
        IncidentKind::MissingImport => warning(
            FindingId::MissingImport,
            "check the name, and that a node serves it. For an import, check that a bridge \
             of the remote cluster is running and exports it, and that both bridges have \
             the same outer realm and secret",
        )
        .problem_for(ONGOING_SECONDS),
        IncidentKind::DhtNotReplicated => warning(
            FindingId::DhtNotReplicated,
            "check that the two nodes can reach each other, and that their `max_body` is at least \
             64 KiB; until then, lookups are slower or fail",
        )
        .problem_for(ONGOING_SECONDS)
        .shown_for(ONGOING_SECONDS),
        IncidentKind::UnscopedEvents => warning(
            FindingId::UnscopedEvents,
            "restrict each client with `Gateway::scope`, or use `expose_public_events` if this \
             is intended",
        )
        .shown_for(ONGOING_SECONDS),
        // A rare event may simply not have occurred yet.
        IncidentKind::UnpublishedExport => warning(
            FindingId::UnpublishedExport,
            "unless the event is rare, compare its name and version with the output of \
             `nebula events`",
        )
        .shown_for(ONGOING_SECONDS),
        IncidentKind::LoopbackAddress => warning(
            FindingId::LoopbackAddress,
            "if other machines should reach the node, set `advertise` to an address that they can \
             dial; otherwise listen on loopback",
        )
        .shown_for(ONGOING_SECONDS),
        IncidentKind::Stalled => warning(
            FindingId::NodeStalled,
            "unless the process was frozen, move the blocking code into `spawn_blocking`, or mark \
             the method `#[api(spawn)]` and start the node with `Io::Thread`",
        ),
        IncidentKind::ActivationFailed => warning(
            FindingId::ActivationFailed,
            "check what the service's loader depends on, such as its database",
        ),
        IncidentKind::NoTcpLink => warning(
            FindingId::NoTcpLink,
            "calls work, but take more CPU time: open the node's port number for TCP as well as \
             UDP, or set `tcp_links = false`",
        ),
        IncidentKind::CertificateRejected => warning(
            FindingId::CertificateRejected,
            "check that node's files with `nebula cert show`, or stop it",
        )
        .problem_for(40),
        IncidentKind::CertificateExpiring => warning(
            FindingId::CertificateExpiring,
            "run `nebula cert renew`, or check the issuer that should have renewed it",
        )
        .problem_for(ONGOING_SECONDS)
        .shown_for(ONGOING_SECONDS),
        IncidentKind::CertificateFlawed => warning(
            FindingId::CertificateFlawed,
            "correct the issuer's template and renew, or correct `ca.crt`; `nebula cert show` \
             checks the result",
        )
        .shown_for(ONGOING_SECONDS),
        IncidentKind::Distrusted => warning(
            FindingId::NodeDistrusted,
            "compare the certificates, CAs, secrets and clocks of the two nodes",
        ),
        IncidentKind::ReloadFailed => warning(
            FindingId::ReloadFailed,
            "correct the file; the node works with its previous content, but may not restart",
        )
        .problem_for(ONGOING_SECONDS)
        .shown_for(ONGOING_SECONDS),
        IncidentKind::PolicyMissing => warning(
            FindingId::PolicyMissing,
            "copy `policy.toml` into its certificate directory, and set MACULA_REQUIRE_POLICY=1",
        )
        .shown_for(ONGOING_SECONDS),
        IncidentKind::PolicyFlawed => {
            warning(FindingId::PolicyFlawed, "correct or remove the rule")
                .shown_for(ONGOING_SECONDS)
        }
        IncidentKind::Denied => warning(
            FindingId::PolicyDenied,
            "add a rule if the action is legitimate; otherwise find out why that node attempts it",
        ),
        IncidentKind::WouldDeny => warning(
            FindingId::PolicyWouldDeny,
            "if the action is legitimate, add a rule before you set `mode = \"deny\"`",
        ),
        // The leaf tries the other hubs. `check_hubs` reports a problem if all are full.
        IncidentKind::HubFull => warning(FindingId::HubFull, CAPACITY_REMEDY),
        IncidentKind::HistoryNotReplicated => warning(
            FindingId::HistoryNotReplicated,
            "check that the two nodes can reach each other, and that their `max_body` fits the \
             events; until then, leaves that catch up at that hub may miss events",
        ),
        IncidentKind::HubIsolated => warning(
            FindingId::HubMissing,
            "check the hub's seeds and its network, or run `nebula forget` for the members that \
             will not return",
        )
        .problem_for(ONGOING_SECONDS),
        // A rejected leaf retries within a minute.
        IncidentKind::LeafRejected => warning(
            FindingId::LeafRejected,
            "check the name and the certificate of that device, and that a member has the tag \
             `nebula.hub`",
        )
        .problem_for(70),
        IncidentKind::Other => warning(FindingId::UnknownIncident, "upgrade the CLI for details"),
        _ => return None,
    };
    Some(rule)
}
