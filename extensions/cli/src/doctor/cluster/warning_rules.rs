//! The severity, retention and remedy of each kind of warning.

use nebula::diagnostics::IncidentKind;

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
/// Possible data loss is shown for as long as nodes retain the incident.
const DATA_LOSS_SECONDS: u64 = 24 * 3600;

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

/// `None` for incidents that are not warnings or have their own check.
pub(crate) fn rule(kind: IncidentKind) -> Option<WarningRule> {
    let seed_remedy = "correct or remove the seed, start the node at that address, or open its \
        UDP port (without UDP, set `tcp_fallback` on all nodes). \
        Until then, a restarted node may not find the cluster, or may form a separate \
        cluster";
    let (id, problem_seconds, retention_seconds, remedy) = match kind {
        // A rejected node retries within 18 s.
        IncidentKind::Refused => {
            (FindingId::NodeRejected, Some(40), RETENTION_SECONDS, SECRET_REMEDY)
        }
        IncidentKind::NotAdmitted => (
            FindingId::PeerNotAdmitted,
            None,
            RETENTION_SECONDS,
            "if this persists, check what connects from that address, and the load on both \
             machines",
        ),
        IncidentKind::NoSeed => {
            (FindingId::NoSeed, Some(UNRESPONSIVE_SECONDS), ONGOING_SECONDS, seed_remedy)
        }
        IncidentKind::SilentSeed => {
            (FindingId::SeedUnresponsive, None, ONGOING_SECONDS, seed_remedy)
        }
        // Only a notice, because a cluster with retired seeds still works.
        IncidentKind::Provisional => (
            FindingId::ClusterProvisional,
            None,
            ONGOING_SECONDS,
            "start or reconnect the other seeds, or remove retired ones from the list. Until then, \
             replicas may not be ready",
        ),
        IncidentKind::NoRelay => {
            (FindingId::NoRelay, Some(UNRESPONSIVE_SECONDS), ONGOING_SECONDS, RELAY_REMEDY)
        }
        // A node that cannot connect at all is reported for its seeds or relays.
        IncidentKind::ProxyFailed => (
            FindingId::ProxyFailed,
            None,
            RETENTION_SECONDS,
            "correct `https_proxy` or `all_proxy` on that node, or add the relay to `no_proxy`",
        ),
        IncidentKind::SameKey => (
            FindingId::DuplicateKey,
            Some(DUPLICATE_KEY_SECONDS),
            RETENTION_SECONDS,
            "only one of the nodes receives calls: stop one, delete its key file or give it \
             a unique key, and restart it",
        ),
        IncidentKind::Overloaded => (
            FindingId::MethodOverloaded,
            Some(ONGOING_SECONDS),
            RETENTION_SECONDS,
            "serve it on more nodes, raise its `max_concurrent` or `queue`, or reduce the \
             call rate; `nebula top` shows where calls fail",
        ),
        // On a busy machine, any handler may appear to block its thread.
        IncidentKind::HeldThread => (
            FindingId::ThreadBlocked,
            None,
            RETENTION_SECONDS,
            "unless the machine is overloaded, mark the method `#[api(spawn)]` or move the \
             blocking code into `spawn_blocking`",
        ),
        IncidentKind::Storage => (
            FindingId::WriteFailed,
            Some(ONGOING_SECONDS),
            RETENTION_SECONDS,
            "free disk space or repair the disk",
        ),
        IncidentKind::EventsLost => (
            FindingId::EventsLost,
            None,
            RETENTION_SECONDS,
            "check the group's workers with `nebula events`, and their logs. If several crashed in \
             a row, an event may crash its handler. Lost events are not sent again",
        ),
        IncidentKind::SyncOverdue => (
            FindingId::SyncOverdue,
            None,
            ONGOING_SECONDS,
            "`synced()` fails on that node until the transfer completes; if it does not, check the \
             links to the other replicas, and their disks",
        ),
        // Recorded every 10 s.
        IncidentKind::AbandonedWriterIds => (
            FindingId::AbandonedWriterIds,
            None,
            15,
            "run `nebula reclaim` while no node is partitioned or frozen, so that new nodes reuse \
             them instead of adding more. This notice clears within 15 s",
        ),
        IncidentKind::ServiceFailed => (
            FindingId::ServiceFailed,
            Some(ONGOING_SECONDS),
            RETENTION_SECONDS,
            "fix the cause, which the node's log describes; the node restarts the service \
             automatically",
        ),
        IncidentKind::ReadinessOverdue => (
            FindingId::ReadinessOverdue,
            None,
            RETENTION_SECONDS,
            "check what the plugin's `ready` hook waits for; after 30 s without an answer, the node \
             withdraws the service",
        ),
        IncidentKind::MissingImport => (
            FindingId::MissingImport,
            Some(ONGOING_SECONDS),
            RETENTION_SECONDS,
            "check the name, and that a node serves it. For an import, check that a bridge \
             of the remote cluster is running and exports it, and that both bridges have \
             the same outer realm and secret",
        ),
        IncidentKind::DhtNotReplicated => (
            FindingId::DhtNotReplicated,
            Some(ONGOING_SECONDS),
            ONGOING_SECONDS,
            "check that the two nodes can reach each other, and that their `max_body` is at least \
             64 KiB; until then, lookups are slower or fail",
        ),
        IncidentKind::UnscopedEvents => (
            FindingId::UnscopedEvents,
            None,
            ONGOING_SECONDS,
            "restrict each client with `Gateway::scope`, or use `expose_public_events` if this \
             is intended",
        ),
        // A rare event may simply not have occurred yet.
        IncidentKind::UnpublishedExport => (
            FindingId::UnpublishedExport,
            None,
            ONGOING_SECONDS,
            "unless the event is rare, compare its name and version with the output of \
             `nebula events`",
        ),
        IncidentKind::LoopbackAddress => (
            FindingId::LoopbackAddress,
            None,
            ONGOING_SECONDS,
            "if other machines should reach the node, set `advertise` to an address that they can \
             dial; otherwise listen on loopback",
        ),
        IncidentKind::Stalled => (
            FindingId::NodeStalled,
            None,
            RETENTION_SECONDS,
            "unless the process was frozen, move the blocking code into `spawn_blocking`, or mark \
             the method `#[api(spawn)]` and start the node with `Io::Thread`",
        ),
        IncidentKind::ActivationFailed => (
            FindingId::ActivationFailed,
            None,
            RETENTION_SECONDS,
            "check what the service's loader depends on, such as its database",
        ),
        IncidentKind::NoTcpLink => (
            FindingId::NoTcpLink,
            None,
            RETENTION_SECONDS,
            "calls work, but take more CPU time: open the node's port number for TCP as well as \
             UDP, or set `tcp_links = false`",
        ),
        IncidentKind::CertificateRejected => (
            FindingId::CertificateRejected,
            Some(40),
            RETENTION_SECONDS,
            "check that node's files with `nebula cert show`, or stop it",
        ),
        IncidentKind::CertificateExpiring => (
            FindingId::CertificateExpiring,
            Some(ONGOING_SECONDS),
            ONGOING_SECONDS,
            "run `nebula cert renew`, or check the issuer that should have renewed it",
        ),
        IncidentKind::CertificateFlawed => (
            FindingId::CertificateFlawed,
            None,
            ONGOING_SECONDS,
            "correct the issuer's template and renew, or correct `ca.crt`; `nebula cert show` \
             checks the result",
        ),
        IncidentKind::Distrusted => (
            FindingId::NodeDistrusted,
            None,
            RETENTION_SECONDS,
            "compare the certificates, CAs, secrets and clocks of the two nodes",
        ),
        IncidentKind::ReloadFailed => (
            FindingId::ReloadFailed,
            Some(ONGOING_SECONDS),
            ONGOING_SECONDS,
            "correct the file; the node works with its previous content, but may not restart",
        ),
        IncidentKind::PolicyMissing => (
            FindingId::PolicyMissing,
            None,
            ONGOING_SECONDS,
            "copy `policy.toml` into its certificate directory, and set MACULA_REQUIRE_POLICY=1",
        ),
        IncidentKind::PolicyFlawed => {
            (FindingId::PolicyFlawed, None, ONGOING_SECONDS, "correct or remove the rule")
        }
        IncidentKind::Denied => (
            FindingId::PolicyDenied,
            None,
            RETENTION_SECONDS,
            "add a rule if the action is legitimate; otherwise find out why that node attempts it",
        ),
        IncidentKind::WouldDeny => (
            FindingId::PolicyWouldDeny,
            None,
            RETENTION_SECONDS,
            "if the action is legitimate, add a rule before you set `mode = \"deny\"`",
        ),
        IncidentKind::DroppedField => (
            FindingId::DroppedField,
            None,
            DATA_LOSS_SECONDS,
            "if the field was renamed, roll back or add `#[serde(alias)]`; see \"Changing a \
             contract\" in the manual",
        ),
        // The leaf tries the other hubs. `check_hubs` reports a problem if all are full.
        IncidentKind::HubFull => (FindingId::HubFull, None, RETENTION_SECONDS, CAPACITY_REMEDY),
        IncidentKind::HistoryNotReplicated => (
            FindingId::HistoryNotReplicated,
            None,
            RETENTION_SECONDS,
            "check that the two nodes can reach each other, and that their `max_body` fits the \
             events; until then, leaves that catch up at that hub may miss events",
        ),
        IncidentKind::HubIsolated => (
            FindingId::HubMissing,
            Some(ONGOING_SECONDS),
            RETENTION_SECONDS,
            "check the hub's seeds and its network, or run `nebula forget` for the members that \
             will not return",
        ),
        // A rejected leaf retries within a minute.
        IncidentKind::LeafRejected => (
            FindingId::LeafRejected,
            Some(70),
            RETENTION_SECONDS,
            "check the name and the certificate of that device, and that a member has the tag \
             `nebula.hub`",
        ),
        IncidentKind::Other => {
            (FindingId::UnknownIncident, None, RETENTION_SECONDS, "upgrade the CLI for details")
        }
        _ => return None,
    };
    Some(WarningRule { id, problem_seconds, retention_seconds, remedy })
}
