//! Checks that the configurations of the nodes are compatible.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use nebula::extend::diagnostics::ContractConflict;

use super::warnings::warns_of_loopback;
use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::output::{age, join_limited};
use crate::rows::NodeRow;
use crate::survey::{ClusterSnapshot, ReportResponse};

/// Clock skew threshold for a finding.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);

/// Reports names that several nodes share.
pub(crate) fn check_names(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let same_names =
        snapshot.nodes.chunk_by(|a, b| a.name == b.name).filter(|duplicates| duplicates.len() > 1);
    let findings = same_names.map(|duplicates| {
        let locations = join_limited(duplicates.iter().map(NodeRow::location), 4);
        let text =
            format!("{} nodes are named {}: {locations}", duplicates.len(), duplicates[0].name);
        let remedy = "give each node a unique name, because a vote counts each name once";
        problem(FindingId::DuplicateName, text, remedy)
    });
    findings.collect()
}

/// Reports nodes that are reachable only over loopback, in a cluster of several machines.
pub(crate) fn check_addresses(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let live_nodes = snapshot.live_nodes();
    let is_local = |node: &&NodeRow| node.address.is_some_and(|addr| addr.ip().is_loopback());
    let (mut local, non_loopback): (Vec<_>, Vec<_>) = live_nodes.partition(is_local);
    // A node that warns of its loopback address itself gets a finding with a more precise remedy.
    local.retain(|node| !warns_of_loopback(&snapshot.incidents, &node.name));
    let ips = BTreeSet::from_iter(non_loopback.iter().filter_map(|node| Some(node.address?.ip())));
    if local.is_empty() || ips.len() < 2 {
        return Vec::new();
    }

    let names = join_limited(local.iter().map(|node| &node.name), 8);
    let text = format!("other machines cannot reach the loopback address of {names}");
    let remedy = "set `listen` to an address that other machines can dial, or listen on \
        `[::]:9443` and set `advertise` to such an address";
    vec![notice(FindingId::LoopbackAddress, text, remedy)]
}

/// Reports addresses that several nodes advertise, as containers on different hosts do by default.
pub(crate) fn check_duplicate_addresses(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    // Nodes behind NATs are not dialled at their addresses, and relays may share a load balancer.
    let is_dialled = |node: &&NodeRow| node.is_live() && !node.is_relayed() && !node.is_relay();
    for node in snapshot.nodes.iter().filter(is_dialled) {
        if let Some(addr) = node.address {
            names.entry(addr).or_default().push(&node.name);
        }
    }

    let remedy = "unless one has just replaced the other, set `advertise` on each node to an \
        address that the others can dial, such as its host's address and published port";
    let findings = names.iter().filter(|(_, names)| names.len() > 1).map(|(addr, names)| {
        let text = format!("{} advertise the same address, {addr}", join_limited(names, 8));
        notice(FindingId::DuplicateAddress, text, remedy)
    });
    findings.collect()
}

/// Lists the versions of the live nodes. The check always passes, because the members of one
/// cluster speak a common wire version, as during a rolling upgrade.
pub(crate) fn check_versions(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut versions = BTreeMap::<&str, Vec<&str>>::new();
    for node in snapshot.live_nodes() {
        let Some(metrics) = &node.metrics else { continue };
        versions.entry(&metrics.version).or_default().push(&node.name);
    }

    let text = match Vec::from_iter(versions).as_slice() {
        [] => "no node has reported its version".to_owned(),
        [(version, _)] => format!("all nodes run nebula {version}"),
        several => {
            let groups = several
                .iter()
                .map(|(version, nodes)| format!("{version} on {}", join_limited(nodes, 4)));
            format!("the nodes run several versions: {}", Vec::from_iter(groups.take(8)).join("; "))
        }
    };
    vec![passed("versions", text)]
}

/// Reports the nodes whose wall clocks differ from the CLI's by more than `MAX_CLOCK_SKEW`.
pub(crate) fn check_clocks(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    /// The node's clock skew relative to the local clock, as `(ahead, behind)`.
    fn clock_skew(response: &ReportResponse) -> Option<(Duration, Duration)> {
        let remote_time = response.report.as_ref().ok()?.time;
        // The node read its clock at some point during the call, so only a time outside the call
        // counts as skew. At most one of the two durations is not zero.
        let sent_at = response.received_at.checked_sub(response.elapsed)?;
        let distance = |a: SystemTime, b: SystemTime| a.duration_since(b).unwrap_or_default();
        Some((distance(remote_time, response.received_at), distance(sent_at, remote_time)))
    }

    let skewed = snapshot.responses.iter().filter_map(|response| {
        let (ahead, behind) = clock_skew(response)?;
        let (skew, direction) = if ahead > behind { (ahead, "ahead") } else { (behind, "behind") };
        let id = response.id.to_string();
        let location = || snapshot.nodes.iter().find(|node| node.id == id).map(NodeRow::host);
        let rounded = skew.saturating_add(Duration::from_secs(1));
        (skew > MAX_CLOCK_SKEW).then(|| {
            let location = location().map(|host| format!(" on {host}")).unwrap_or_default();
            format!("{}{location} is {} {direction}", response.name, age(rounded.as_secs()))
        })
    });
    let skewed: Vec<_> = skewed.collect();
    if skewed.is_empty() {
        return vec![passed("clocks", "the clocks of all nodes agree with the local clock")];
    }

    let mut remedy =
        "synchronize the clocks with NTP: log timestamps and node restarts depend on them"
            .to_owned();
    if skewed.len() > 1 && skewed.len() == snapshot.reports().len() {
        remedy += ". Every node differs, so check the local clock first";
    }
    let text = format!("the clock of {}", join_limited(&skewed, 4));
    vec![problem(FindingId::ClockSkew, text, remedy)]
}

/// Reports different traits with the same name. Many nodes may report the same pair.
pub(crate) fn check_contracts(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    // One example per service name and pair of modules, with the node that has reported it. A
    // conflict between served traits is preferred, because only that is a problem.
    let mut pairs = BTreeMap::<_, (&str, &ContractConflict)>::new();
    for (node, report) in snapshot.reports() {
        for conflict in &report.contract_conflicts {
            let modules = BTreeSet::from([&conflict.module, &conflict.other_module]);
            let example = pairs.entry((&conflict.service, modules)).or_insert((node, conflict));
            if conflict.is_served && !example.1.is_served {
                *example = (node, conflict);
            }
        }
    }

    if pairs.is_empty() {
        return vec![passed("contracts", "no two contracts have the same name")];
    }

    let findings = pairs.into_values().map(|(node, conflict)| {
        // Unless the trait is served, this is only a notice: a client may have a newer copy of it.
        notice(FindingId::ContractConflict, format!("{node}: {conflict}"), ContractConflict::REMEDY)
            .problem_if(conflict.is_served)
    });
    findings.collect()
}

pub(crate) fn check_topology(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    vec![match snapshot.topology_count {
        0 | 1 => passed("topology", "no nodes have conflicting topologies"),
        count => problem(
            FindingId::TopologyConflict,
            format!(
                "the nodes have {count} different topologies, so majority calls may be rejected"
            ),
            "give all nodes the same topology; `Node::reload_topology` changes it at \
             runtime",
        ),
    }]
}

/// Reports a provider that the selectors of all its methods exclude, so that it gets no call.
pub(crate) fn check_selectors(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    // The names of the excluded nodes, by service and by one of its selectors for the message.
    let mut excluded = BTreeMap::<_, Vec<_>>::new();
    for (name, report) in snapshot.reports() {
        let Some(node) = snapshot.live_nodes().find(|node| node.name == name) else { continue };
        let tags = BTreeSet::from_iter(node.tags.iter().cloned());
        for service in report.services.iter().filter(|service| service.takes_calls) {
            let excludes = |method: &String| {
                let selector = service.selectors.get(method).and_then(|text| text.parse().ok());
                selector.is_some_and(|selector: nebula::Selector| {
                    !selector.without_labels().matches(name, &tags)
                })
            };
            let mut rows = snapshot.services.iter().filter(|row| row.service == service.name);
            let row = rows.find(|row| row.nodes.iter().any(|provider| provider == name));
            if let Some(selector) = service.selectors.values().next()
                && row.is_some_and(|row| row.methods.iter().all(excludes))
            {
                excluded.entry((&service.name, selector)).or_default().push(name);
            }
        }
    }

    let findings = excluded.into_iter().map(|((service, selector), nodes)| {
        let nodes = join_limited(&nodes, 4);
        let text = format!("{service} runs on {nodes}, which its selector `{selector}` excludes");
        let remedy = "unless that is intended, correct the tags of these nodes; see `nebula nodes`";
        notice(FindingId::ProviderExcluded, text, remedy)
    });
    findings.collect()
}
