//! Checks the availability of nodes and services.
//!
//! A *departure* is the cluster's record of a former member. The node was *lost* if it stopped
//! responding without a graceful shutdown. A lost node is *missed* if the cluster expects it back,
//! which is a problem. One that is not missed, such as a replaced node or a short script, only gets
//! a notice. A *roster* lists the members that count towards the quorum of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::extend::diagnostics::Departure;

use super::warning_rules::RELAY_REMEDY;
use super::warnings::is_displaced;
use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::Subject;
use crate::output::{age, join_limited};
use crate::rows::{MemberState, NodeRow, ServiceCause, ServiceHealth};
use crate::survey::ClusterSnapshot;

/// How long a lost node is still mentioned if it needs no attention (see `Departure::is_missed`).
const NOTICE_RETENTION: Duration = Duration::from_secs(15 * 60);
/// CPU or memory utilization at which a machine is reported.
const SATURATION_PERMILLE: u32 = 950;

/// Reports cluster members that do not respond.
pub(crate) fn check_responses(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let has_relay =
        snapshot.live_nodes().any(|node| node.is_relay() && node.state != MemberState::Silent);
    let rows: BTreeMap<_, _> = snapshot.live_nodes().map(|node| (&node.id, node)).collect();

    // By host: the names of its unresponsive nodes, and the error of the first.
    let mut unresponsive = BTreeMap::<_, (Vec<_>, _)>::new();
    let mut behind_nat = Vec::new();
    for response in &snapshot.responses {
        let Err(error) = &response.report else { continue };
        match rows.get(&response.id.to_string()) {
            // A node rejects all calls while it shuts down.
            Some(node) if node.state == MemberState::Draining => {}
            Some(node) if node.is_relayed() && !has_relay => behind_nat.push(&node.name),
            Some(node) => {
                let (names, _) = unresponsive.entry(node.host()).or_insert((Vec::new(), error));
                names.push(&node.name);
            }
            None => {}
        }
    }

    let mut findings = Vec::from_iter(unresponsive.into_iter().map(|(host, (names, error))| {
        let remedy = "check that machine: the process may be frozen, or the machine may be down or \
            partitioned";
        let text = format!("no response from {} on {host}: {error}", join_limited(&names, 8));
        problem(FindingId::NodeUnresponsive, text, remedy).about(absent(names))
    }));

    if !behind_nat.is_empty() {
        let text =
            format!("no relay is running for nodes behind a NAT: {}", join_limited(&behind_nat, 8));
        findings.push(problem(FindingId::NodeNeedsRelay, text, RELAY_REMEDY));
    }

    // A report is forwarded by another node if the CLI cannot reach the reporting node.
    let reports = snapshot.reports();
    let forwarded = reports.iter().filter(|(_, report)| report.through.is_some());
    let forwarded: Vec<_> = forwarded.map(|(name, _)| name).collect();
    if !forwarded.is_empty() {
        let text =
            format!("other nodes can reach {}, but the CLI cannot", join_limited(&forwarded, 8));
        let remedy =
            "to call them from here, check `advertise`, open their UDP ports or run a relay";
        findings.push(notice(FindingId::NodeIndirect, text, remedy));
    }

    if snapshot.responses.is_empty() {
        findings.push(problem(
            FindingId::NoResponse,
            "no node responds",
            "check that the nodes are running, and that this machine is not partitioned \
             from them",
        ));
    }

    if findings.is_empty() {
        let slowest =
            snapshot.responses.iter().map(|response| response.elapsed).max().unwrap_or_default();
        let text = format!("all nodes respond, the slowest in {} ms", slowest.as_millis());
        findings.push(passed("reach", text));
    }
    findings
}

/// Reports lost nodes, grouped by machine, and drained nodes.
pub(crate) fn check_departures(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut lost_by_host = BTreeMap::<String, Vec<&Departure>>::new();
    let is_lost =
        |node: &&Departure| node.is_missed() && !is_displaced(&snapshot.incidents, &node.name);
    for departure in snapshot.departures.iter().filter(is_lost) {
        lost_by_host.entry(NodeRow::departed(departure).host()).or_default().push(departure);
    }

    let live_nodes = snapshot.live_nodes();
    let hosts = BTreeSet::from_iter(live_nodes.clone().map(NodeRow::host));
    // A node that exits within its first second has not announced its host name, so its machine
    // must also be recognized by its IP address.
    let direct = live_nodes.clone().filter(|node| !node.is_relayed());
    let ips = BTreeSet::from_iter(direct.filter_map(|node| Some(node.address?.ip().to_string())));
    let has_live_nodes = |host: &String| hosts.contains(host) || ips.contains(host);

    let lost = lost_by_host
        .iter()
        .map(|(host, lost)| lost_nodes_finding(snapshot, host, has_live_nodes(host), lost));
    let mut findings: Vec<_> = lost.collect();

    findings.extend(unmissed_nodes(snapshot));
    if !snapshot.has_departure_reports {
        let remedy = "run `doctor` again once a node responds";
        let text = "no node has reported whether any nodes are lost";
        findings.push(notice(FindingId::DeparturesUnknown, text, remedy));
    } else if findings.is_empty() {
        // A roster can lack a member that was not lost, so "no node is missing" could be untrue.
        let lacks_member = snapshot.rosters.iter().any(|roster| roster.absences.is_some());
        let text = if lacks_member { "no node was lost" } else { "no node is missing" };
        findings.push(passed("lost", text));
    }

    let drained = live_nodes.filter(|node| node.state == MemberState::Drained);
    let drained: Vec<_> = drained.map(|node| &node.name).collect();
    if let Some(first) = drained.first() {
        let remedy = format!("run `nebula resume {first}` to return it to service");
        let text = format!("out of service: {}", join_limited(&drained, 8));
        findings.push(notice(FindingId::NodeDrained, text, remedy).about(absent(drained)));
    }
    findings
}

fn absent<'n>(names: impl IntoIterator<Item = &'n String>) -> Subject {
    Subject::Absent(names.into_iter().cloned().collect())
}

/// Reports the recently lost nodes that are not expected back. They get a notice because no node
/// has seen them exit, so they may still run.
fn unmissed_nodes(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let is_recent_loss = |departure: &&Departure| {
        !departure.is_missed()
            && !departure.has_left
            && !departure.is_forgotten
            && !departure.is_revoked
            && departure.ago < NOTICE_RETENTION
    };
    let lost = snapshot.departures.iter().filter(is_recent_loss);

    // If a node had services and is not missed, their other providers have taken over.
    let is_replaced = |node: &&Departure| node.replaced_by.is_some() || !node.services.is_empty();
    let (replaced, short_lived): (Vec<_>, _) = lost.partition(is_replaced);

    let kinds = [
        (
            replaced,
            FindingId::NodeReplaced,
            "make sure that the process has ended: a partitioned node keeps serving its side",
        ),
        (
            short_lived,
            FindingId::NodeExited,
            "if it has crashed or was killed, restart it; a program that ends by itself must call \
             `node.shutdown().await` first",
        ),
    ];

    let findings =
        kinds.into_iter().filter(|(lost, ..)| !lost.is_empty()).map(|(lost, id, remedy)| {
            let names = Vec::from_iter(lost.iter().map(|node| describe_unmissed(node, snapshot)));
            let text = format!(
                "{} stopped responding without a graceful shutdown, and may still run",
                join_limited(&names, 4)
            );

            // Only a node that a roster still counts can explain other findings.
            let mut members = Vec::from_iter(lost.iter().map(|node| &node.name));
            members.retain(|name| !memberships(name, snapshot).is_empty());
            let subject = if members.is_empty() { Subject::Other } else { absent(members) };

            notice(id, text, remedy).about(subject)
        });
    findings.collect()
}

/// The services whose rosters count this node.
fn memberships<'s>(name: &str, snapshot: &'s ClusterSnapshot) -> Vec<&'s String> {
    let rosters = snapshot.rosters.iter();
    let rosters = rosters.filter(|roster| roster.members.iter().any(|(member, ..)| member == name));
    rosters.map(|roster| &roster.service).collect()
}

/// The node's name, with the rosters that still count it, or else with its replacement. The rosters
/// come first, because a replacement stops the node from being missed, but not from being counted.
fn describe_unmissed(departure: &Departure, snapshot: &ClusterSnapshot) -> String {
    let name = &departure.name;
    let services = memberships(name, snapshot);
    match &departure.replaced_by {
        _ if !services.is_empty() => {
            format!("{name} (still counts as a member of {})", join_limited(&services, 3))
        }
        Some(new) => format!("{name} (replaced by {new})"),
        None => name.clone(),
    }
}

/// Whether the cluster stops missing the node without `nebula forget`: all its services
/// resynchronize and have neither a topology nor a replica count. See [`Departure::is_missed`].
fn is_disposable(departure: &Departure, snapshot: &ClusterSnapshot) -> bool {
    let resyncs = |service: &String| {
        let mut rosters = snapshot.rosters.iter();
        rosters.any(|roster| {
            roster.service == *service
                && roster.resyncs
                && !roster.has_topology
                && !roster.has_count()
        })
    };
    let Departure { services, was_relay, was_voter, .. } = departure;
    !was_relay && !was_voter && !services.is_empty() && services.iter().all(resyncs)
}

/// The problem for the missed nodes of one machine. `has_live_nodes` is whether others still run
/// there.
fn lost_nodes_finding(
    snapshot: &ClusterSnapshot,
    host: &str,
    has_live_nodes: bool,
    lost: &[&Departure],
) -> Finding {
    let names: Vec<_> = lost.iter().map(|departure| &departure.name).collect();
    let ago = lost.iter().map(|departure| departure.ago).min().unwrap_or_default();

    let mut workloads =
        BTreeSet::from_iter(lost.iter().flat_map(|departure| &departure.services).cloned());
    if lost.iter().any(|departure| departure.was_relay) {
        workloads.insert("a relay".to_owned());
    }
    if lost.iter().any(|departure| departure.was_voter) {
        workloads.insert("a voter".to_owned());
    }

    let verb = if lost.len() == 1 { "was" } else { "were" };
    let mut text =
        format!("{} on {host} {verb} lost {} ago", join_limited(&names, 8), age(ago.as_secs()));
    if !workloads.is_empty() {
        text += &format!(", with {}", join_limited(workloads, 8));
    }

    let advice = if has_live_nodes {
        "check the process: restart it if it has exited, and resume or kill it if it is \
             frozen. A program that exits without `node.shutdown().await`, for example \
             after a startup error, also counts as lost"
    } else {
        "no node remains on that machine: check whether it is down or partitioned, and \
             otherwise restart the process. Partitioned nodes keep running on their own"
    };

    let expected = lost.iter().filter(|departure| !is_disposable(departure, snapshot));
    let expected = Vec::from_iter(expected.take(8).map(|departure| &*departure.name)).join(" ");
    let remedy = if expected.is_empty() {
        format!("{advice}. The finding clears within a minute, because the services resynchronize")
    } else {
        format!("{advice}. If the loss is permanent, run `nebula forget {expected}`")
    };
    problem(FindingId::NodeLost, text, remedy).about(absent(names))
}

/// Reports services without a provider.
pub(crate) fn check_services(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    // One finding per key. `is_intended` comes first in the key, so that problems precede notices.
    let mut by_reason = BTreeMap::<_, Vec<String>>::new();
    for row in snapshot.services.iter().filter(|row| row.state == ServiceHealth::NoNode) {
        if !row.is_retired {
            let is_on_standby = row.causes.contains(&ServiceCause::Standby);
            let is_intended = !row.is_unexpectedly_down;
            let reason = row.problem.as_deref().unwrap_or_default();
            let key = (is_intended, reason, is_on_standby);
            by_reason.entry(key).or_default().push(row.service.clone());
        }
    }

    if by_reason.is_empty() {
        return vec![passed("services", "every service has a provider")];
    }

    let findings = by_reason.into_iter().map(|((is_intended, reason, is_on_standby), services)| {
        let names = Vec::from_iter(services.iter().map(|service| format!("`{service}`")));
        let verb = if names.len() == 1 { "has" } else { "have" };
        let remedy = if is_on_standby {
            "a singleton runs only while the voters grant locks; see `nebula voters`"
        } else {
            "start or resume a node that serves it"
        };
        let text = format!("{} {verb} {reason}", join_limited(&names, 6));
        let finding = notice(FindingId::NoProvider, text, remedy);
        finding.about(Subject::Unserved(services)).problem_if(!is_intended)
    });
    findings.collect()
}

/// Reports saturated machines: one line for CPU and one for memory.
pub(crate) fn check_load(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut cpu = BTreeSet::new();
    let mut memory = BTreeSet::new();
    for node in &snapshot.nodes {
        let Some(metrics) = &node.metrics else { continue };
        if u32::from(metrics.cpu_permille) >= SATURATION_PERMILLE {
            cpu.insert(node.host());
        }
        if metrics.memory_permille >= SATURATION_PERMILLE {
            memory.insert(node.host());
        }
    }

    let saturated = |id, resource: &str, hosts: &BTreeSet<String>, remedy: &str| {
        let text = format!("{resource} utilization is at least 95 % on {}", join_limited(hosts, 4));
        notice(id, text, remedy)
    };
    let mut findings = Vec::new();
    if !cpu.is_empty() {
        let remedy = "find the busy process on that machine or the busy methods with `nebula top`, \
            or add machines";
        let starved = snapshot.nodes.iter().filter(|node| cpu.contains(&node.host()));
        let starved = Subject::Starved(starved.map(|node| node.name.clone()).collect());
        findings.push(saturated(FindingId::CpuSaturated, "CPU", &cpu, remedy).about(starved));
    }
    if !memory.is_empty() {
        let remedy = "add memory, or move work to other machines";
        findings.push(saturated(FindingId::MemorySaturated, "memory", &memory, remedy));
    }
    findings
}
