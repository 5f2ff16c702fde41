//! The ids of checks and of their findings. Scripts depend on them, so none is renamed or removed.

use clap::builder::{PossibleValue, PossibleValuesParser};
use serde_json::json;

use crate::error::CommandResult;
use crate::output::{self, Output};

/// Defines `FindingId`, `FINDINGS` and `CHECKS` from one table. Each block is a check, and each of
/// its lines a finding of that check: `Variant = "id": "description"`.
macro_rules! finding_ids {
    ($($check:literal { $($variant:ident = $id:literal: $help:literal,)* })*) => {
        /// A condition that a check can report.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum FindingId {
            $($($variant,)*)*
        }

        impl FindingId {
            /// The name of the check, and the id.
            pub(super) fn names(self) -> (&'static str, &'static str) {
                match self {
                    $($(Self::$variant => ($check, $id),)*)*
                }
            }
        }

        /// The ids of the findings, with their descriptions.
        const FINDINGS: &[(&str, &str)] = &[$($(($id, $help),)*)*];
        const CHECKS: &[&str] = &[$($check),*];
    };
}

finding_ids! {
    "UDP" {
        UdpBlocked = "udp-blocked": "Loopback datagrams are not delivered",
    }
    "cluster" {
        ClusterUnreachable = "cluster-unreachable": "The CLI cannot join the cluster",
    }
    "seeds" {
        CliSeedUnresponsive = "cli-seed-unresponsive": "A seed of the CLI does not respond",
        SeedUnresponsive = "seed-unresponsive": "One seed of a node does not respond",
        NoSeed = "no-seed": "No seed of a node responds",
        ClusterProvisional = "cluster-provisional": "The cluster has not found most of its seeds",
    }
    "reach" {
        NodeUnresponsive = "node-unresponsive": "A node does not respond",
        NodeNeedsRelay = "node-needs-relay": "Nodes behind a NAT cannot be queried without a relay",
        NodeIndirect = "node-indirect": "Only other nodes can reach a node",
        NoResponse = "no-response": "No node responds",
    }
    "lost" {
        NodeLost = "node-lost": "A node was lost and is expected back",
        NodeExited = "node-exited": "A short-lived node was lost without a graceful shutdown",
        NodeReplaced = "node-replaced": "A lost node was replaced, but may still run",
        DeparturesUnknown = "departures-unknown": "No node has reported whether nodes are lost",
    }
    "drained" {
        NodeDrained = "node-drained": "A node is out of service",
    }
    "restarts" {
        CrashLoop = "crash-loop": "A node keeps restarting or losing contact",
    }
    "links" {
        PartialPartition = "partial-partition": "Some nodes cannot reach a live node",
        NoTcpLink = "no-tcp-link": "Calls stay on QUIC",
    }
    "load" {
        CpuSaturated = "cpu-saturated": "A machine's CPU is saturated",
        MemorySaturated = "memory-saturated": "A machine's memory is nearly full",
    }
    "names" {
        DuplicateName = "duplicate-name": "Several nodes have the same name",
    }
    "keys" {
        DuplicateKey = "duplicate-key": "Several nodes have the same node key",
    }
    "addresses" {
        LoopbackAddress = "loopback-address": "A node advertises a loopback address",
        DuplicateAddress = "duplicate-address": "Several nodes advertise the same address",
    }
    "versions" {}
    "clocks" {
        ClockSkew = "clock-skew": "A node's clock differs from the local clock",
    }
    "contracts" {
        ContractConflict = "contract-conflict": "Different traits have the same name",
        ProviderExcluded = "provider-excluded": "A provider does not match its contract's selector",
    }
    "signatures" {
        MixedSignatures = "mixed-signatures": "A method is served with several signatures",
    }
    "topology" {
        TopologyConflict = "topology-conflict": "Nodes have different topologies",
    }
    "replicas" {
        TooManyReplicas = "too-many-replicas": "More replicas run than the replica count",
        ReplicaCountsDiffer = "replica-counts-differ": "Replicas declare different counts",
        ColocatedMajority = "colocated-majority": "One machine holds a majority of a service",
        NoMajority = "no-majority": "Too few members of a service are live for a majority",
        NoQuorum = "no-quorum": "Too few members of a service are live for its quorum calls",
        NoTolerance = "no-tolerance": "A quorum cannot lose another member",
    }
    "cookies" {
        NodeRejected = "node-rejected": "A node has another realm, cluster secret or wire version",
    }
    "refusals" {
        PeerNotAdmitted = "peer-not-admitted": "A peer was not admitted for another reason",
    }
    "rotation" {
        SecretNotAccepted = "secret-not-accepted": "A node does not accept a secret that is in use",
        SecretRotating = "secret-rotating": "A rotation of the cluster secret is in progress",
    }
    "certificates" {
        CertificateMigration = "certificate-migration":
            "The cluster secret is accepted besides certificates",
        CertificateRejected = "certificate-rejected": "A node's certificate was rejected",
        CertificateExpiring = "certificate-expiring": "A certificate is due for renewal",
        CertificateFlawed = "certificate-flawed":
            "A certificate is not a valid X509-SVID, or `ca.crt` needs attention",
        MemberOmitted = "member-omitted": "The CLI does not trust a member, and cannot examine it",
        NodeDistrusted = "node-distrusted": "A peer no longer trusts a node",
    }
    "CAs" {
        CaUntrusted = "ca-untrusted": "A node does not trust a CA that is in use",
        CaUnused = "ca-unused": "A CA has certified no node",
        CaHasRevocations = "ca-has-revocations": "Removing a CA would drop revocations",
    }
    "revocations" {
        RevocationsLost = "revocations-lost": "The members lack a revocation that the CLI has stored",
        RevocationsVolatile = "revocations-volatile": "No node has stored the revocations",
        RevocationsDiffer = "revocations-differ": "Nodes have different revocations",
        RevocationsNotStored = "revocations-not-stored": "Some nodes cannot store the revocations",
    }
    "policy" {
        PolicyDiffers = "policy-differs": "Nodes have different access policies",
        PolicyAuditOnly = "policy-audit-only": "The policy is not enforced yet",
        PolicyNotInCli = "policy-not-in-cli": "The CLI lacks the policy of the nodes",
        PolicyMissing = "policy-missing": "A node lacks the policy that other members have",
        PolicyFlawed = "policy-flawed": "A rule of the policy can never match",
        PolicyDenied = "policy-denied": "The policy has denied an action",
        PolicyWouldDeny = "policy-would-deny": "The policy would deny an action",
    }
    "files" {
        ReloadFailed = "reload-failed": "A changed file, such as a certificate or a topology, is invalid",
    }
    "relays" {
        NoRelay = "no-relay": "No relay responds to a node behind a NAT",
    }
    "hubs" {
        HubMissing = "hub-missing": "A hub is lost or does not list its leaves",
        HubFull = "hub-full": "A hub cannot take another leaf",
        HubNearlyFull = "hub-nearly-full": "A hub is at 90 % of its capacity",
        SingleHub = "single-hub": "Only one hub is in service",
        NoSpareHub = "no-spare-hub": "The hubs lack the capacity to lose one",
        HistoryNotReplicated = "history-not-replicated": "A hub lacks earlier events for leaves",
    }
    "leaves" {
        LeafRejected = "leaf-rejected": "A leaf has an invalid record, or finds no hub",
        DuplicateLeafName = "duplicate-leaf-name": "Several leaves have the same name",
    }
    "proxies" {
        ProxyFailed = "proxy-failed": "An HTTP proxy cannot be used",
    }
    "storage" {
        WriteFailed = "write-failed": "A node cannot write a file",
        AbandonedWriterIds = "abandoned-writer-ids": "Crashed nodes have left many writer ids",
        DhtNotReplicated = "dht-not-replicated": "A node cannot replicate its DHT records",
        SyncOverdue = "sync-overdue": "A node has not received the shared state after 10 s",
    }
    "voters" {
        LocksUnavailable = "locks-unavailable": "The voters grant no locks",
        VoterUnhealthy = "voter-unhealthy": "A voter is missing, has stopped or is blocked",
        VoterNotMember = "voter-not-member": "A running voter is not in the Raft group",
        VoterDiskLow = "voter-disk-low": "A voter's disk is full or nearly full",
    }
    "services" {
        NoProvider = "no-provider": "A service has no provider",
    }
    "failures" {
        ServiceFailed = "service-failed": "A service has failed on a node",
        NoLease = "no-lease": "A node cannot get the lease of its actors, its cache or its `resync` service",
        ReadinessOverdue = "readiness-overdue": "A readiness check has not answered for 5 s",
    }
    "actors" {
        ActivationFailed = "activation-failed": "The loader of a keyed service has failed",
    }
    "overload" {
        MethodOverloaded = "method-overloaded": "A method sheds load",
        SlowErrors = "slow-errors": "Most calls wait equally long and then return an error",
    }
    "handlers" {
        ThreadBlocked = "thread-blocked": "A handler has blocked its thread, or lacked a CPU",
        NodeStalled = "node-stalled": "A node was declared dead because it stalled",
    }
    "stuck calls" {
        CallsNotFinishing = "calls-not-finishing": "Calls run far longer than usual",
    }
    "calls" {
        CallsFailing = "calls-failing": "Calls of a method keep failing",
        CallCycle = "call-cycle": "Calls wait for a slot that their own callers hold",
        ErrorOutlier = "error-outlier": "One node returns far more errors than its peers",
    }
    "work" {
        WorkStopped = "work-stopped": "Calls, jobs, events or requests have stopped succeeding",
        WorkFailing = "work-failing": "Jobs, events or requests keep failing",
        EventsLost = "events-lost": "A queue group has lost events",
        WorkStuck = "work-stuck": "Jobs, events or requests run far longer than usual",
        LockContended = "lock-contended": "A lock is held, or waited for, far longer than usual",
        WorkBehind = "work-behind": "A backlog is old and not shrinking",
        WorkSlower = "work-slower": "Work is much slower than before",
    }
    "changes" {
        WorkQuiet = "work-quiet": "Steady work no longer arrives",
        WorkSurge = "work-surge": "Steady work has become far more frequent",
        ErrorSurge = "error-surge": "Routine errors have become far more frequent",
    }
    "bridges" {
        SingleBridge = "single-bridge": "Only one bridge leads to a cluster",
        MissingImport = "missing-import": "A bridge cannot offer an import or export",
        UnpublishedExport = "unpublished-export": "No node has published an exported event",
    }
    "gateways" {
        UnscopedEvents = "unscoped-events": "Every authenticated client can read all events",
    }
    "jobs" {
        QueueUnreadable = "queue-unreadable": "The jobs of a queue cannot be read",
        RunnerErrors = "runner-errors": "A runner has database errors",
        JobOverdue = "job-overdue": "A job has been due for 5 minutes",
        RecurringJobFailing = "recurring-job-failing": "A recurring job keeps failing",
        JobsPaused = "jobs-paused": "The jobs of a method are paused",
        JobsFailed = "jobs-failed": "Jobs have failed permanently",
        JobsBlocked = "jobs-blocked": "Jobs are blocked by a failed or missing job with their key",
        JobsWithoutRunner = "jobs-without-runner": "A jobs table has no runner in this cluster",
        JobsMigrating = "jobs-migrating": "The migration of a jobs table is unfinished",
    }
    "nodes" {
        UnknownIncident = "unknown-incident": "A node reports an incident of a later release",
    }
}

/// The id of a whole check, which is its name in kebab case.
pub(super) fn check_id(check: &'static str) -> &'static str {
    debug_assert!(CHECKS.contains(&check), "the check `{check}` is missing from the table");
    match check {
        "UDP" => "udp",
        "CAs" => "cas",
        "stuck calls" => "stuck-calls",
        name => name,
    }
}

/// Prints the ids of the findings, with their descriptions.
pub(crate) fn list_ids(output: Output) -> CommandResult {
    match output {
        Output::Json => {
            let ids = FINDINGS.iter().map(|(id, help)| json!({ "id": id, "description": help }));
            output::json(&ids.collect())
        }
        Output::Table => {
            let rows = FINDINGS.iter().map(|(id, help)| vec![(*id).into(), (*help).into()]);
            output::table(&["ID", "FINDING"], &[], rows)
        }
    }
}

/// Parses a value of `--ignore`.
pub(crate) fn id_parser() -> PossibleValuesParser {
    let findings = FINDINGS.iter().map(|(id, help)| PossibleValue::new(id).help(help));
    // An empty environment variable ignores nothing.
    let checks = CHECKS.iter().map(|check| check_id(check)).chain([""]);
    PossibleValuesParser::new(findings.chain(checks.map(|id| PossibleValue::new(id).hide(true))))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_are_stable_and_distinct() {
        let checks = "udp cluster seeds reach lost drained restarts links load names keys \
            addresses versions clocks contracts signatures topology cookies refusals \
            rotation certificates cas revocations files relays proxies storage voters \
            services failures actors overload handlers stuck-calls calls bridges jobs \
            gateways nodes policy hubs leaves work changes replicas";
        let findings = "udp-blocked cluster-unreachable cli-seed-unresponsive seed-unresponsive \
            no-seed cluster-provisional node-unresponsive node-needs-relay node-indirect no-response \
            node-lost node-exited node-replaced departures-unknown node-drained crash-loop \
            partial-partition no-tcp-link cpu-saturated memory-saturated duplicate-name \
            duplicate-key duplicate-address loopback-address clock-skew contract-conflict \
            mixed-signatures topology-conflict node-rejected peer-not-admitted \
            secret-not-accepted secret-rotating certificate-migration \
            certificate-rejected certificate-expiring certificate-flawed node-distrusted ca-untrusted \
            ca-unused ca-has-revocations revocations-volatile revocations-differ revocations-not-stored \
            member-omitted revocations-lost \
            reload-failed no-relay proxy-failed write-failed abandoned-writer-ids dht-not-replicated \
            sync-overdue locks-unavailable voter-unhealthy voter-not-member voter-disk-low \
            no-provider service-failed readiness-overdue activation-failed method-overloaded slow-errors \
            thread-blocked node-stalled calls-not-finishing calls-failing error-outlier \
            single-bridge missing-import unpublished-export unscoped-events queue-unreadable \
            runner-errors job-overdue recurring-job-failing jobs-paused jobs-failed \
            jobs-blocked unknown-incident \
            hub-missing hub-full hub-nearly-full single-hub no-spare-hub leaf-rejected \
            history-not-replicated \
            duplicate-leaf-name work-stopped work-failing work-stuck work-behind work-slower \
            no-lease events-lost work-quiet work-surge error-surge lock-contended \
            jobs-without-runner jobs-migrating policy-differs policy-audit-only \
            policy-not-in-cli policy-denied policy-would-deny \
            too-many-replicas replica-counts-differ colocated-majority no-majority \
            provider-excluded no-quorum no-tolerance call-cycle policy-missing policy-flawed";
        let ids = CHECKS.iter().map(|check| check_id(check));
        let ids = BTreeSet::from_iter(ids.chain(FINDINGS.iter().map(|(id, _)| *id)));
        assert_eq!(ids, checks.split(' ').chain(findings.split(' ')).collect());
        assert_eq!(ids.len(), CHECKS.len() + FINDINGS.len());
    }
}
