//! How many more members each quorum of a node can lose.
//!
//! For each quorum, the report counts the members as a call would count them now, without sending
//! one. Members on which the method keeps failing do not count as live. The *tolerance* of a quorum
//! is the number of further members that it can lose.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use macula::directory::standing;
use macula::identity::NodeId;
use tokio::time::Instant;

use crate::call::method::CalledMethod;
use crate::call::options::Options;
use crate::call::plan::Delivery;
use crate::call::plan::proxy::ProviderQuery;
use crate::call::plan::roster::CallRoster;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::ClientState;
use crate::call::quorum::fanout::QuorumRule;
use crate::call::reply::NodeRef;
use crate::cluster::{Nodes, Selector, tag};
use crate::contract::info::is_internal_service;
use crate::node::Node;
use crate::node::report::QuorumReport;
use crate::observe::calls::report::{FailureCause, OutgoingCalls, Symptom};

/// How long a quorum is reported after its last call.
const RETENTION: Duration = Duration::from_secs(24 * 3600);
const MAX_QUORUMS: usize = 64;
const MAX_LISTED_MEMBERS: usize = 256;
const MAX_LISTED_FAILING: usize = 8;
/// A member keeps failing after this many consecutive failures, if they are at least a quarter of
/// its recent calls, and span at least `BURST_WINDOW`.
const MIN_FAILURES: u64 = 5;
/// Failures within a shorter time are a single burst, which does not count.
const BURST_WINDOW: Duration = Duration::from_secs(3);
/// How long after its last failure a member that gets no calls still counts as failing.
const FAILURE_RETENTION: Duration = Duration::from_secs(30);

/// The quorums that this node has called, and the majorities of its services that declare a replica
/// count. Each service and selector has one report, that with the least tolerance.
pub(crate) fn quorums(node: &Node) -> Vec<QuorumReport> {
    let called = node.calling_node().histories.quorums();
    let calls = if called.is_empty() {
        Vec::new()
    } else {
        let (_window, calls) = node.work().calls.report(Instant::now());
        calls
    };
    let called = called.into_iter().filter(|q| q.at.elapsed() < RETENTION).filter_map(|q| {
        let report = report(node, &q.method, q.roster.selector.clone(), q.threshold, &calls)?;
        Some(QuorumReport { since_call: Some(q.at.elapsed()), ..report })
    });

    // A served service with a replica count is reported even without a call, as a majority call of
    // its first method within this node's replica group.
    let declared = node.served_services().into_iter().filter_map(|served| {
        let info = Some(served.info()).filter(|i| declares_majority(node, i.service_name()))?;
        let method = info.methods().first()?;
        let called =
            CalledMethod::named(info.service_name(), method.method_name(), Some((info, method)));
        let group = node.server().replicas.group().map(tag);
        let selectors = info.default_selector(method).into_iter().chain(group);
        report(node, &called, selectors.reduce(|one, other| one & other), QuorumRule::Majority, &[])
    });

    // Of two reports with the same tolerance, the one that was called more recently wins.
    let mut least = BTreeMap::<_, QuorumReport>::new();
    for report in called.chain(declared) {
        let rank = |one: &QuorumReport| (one.tolerance(), one.since_call.unwrap_or(Duration::MAX));
        let key = (report.service.clone(), report.selector.clone());
        if least.get(&key).is_none_or(|other| rank(&report) < rank(other)) {
            least.insert(key, report);
        }
    }

    let mut reports = Vec::from_iter(least.into_values());
    reports.sort_by_key(QuorumReport::tolerance);
    reports.truncate(MAX_QUORUMS);
    reports
}

/// The machine that runs `required` of these members, if they are a majority of `total`. A cluster
/// on a single machine has none, because nothing can be spread there.
pub fn machine_with_majority(
    nodes: &Nodes,
    members: &[String],
    required: usize,
    total: usize,
) -> Option<String> {
    let mut by_machine = BTreeMap::<_, usize>::new();
    let members = BTreeSet::from_iter(members.iter().map(String::as_str));
    for node in nodes.iter() {
        let Some(machine) = node.machine() else { continue };
        *by_machine.entry(machine.to_owned()).or_default() +=
            usize::from(members.contains(node.name()));
    }

    let applies = by_machine.len() > 1 && total > 1 && required > total / 2;
    by_machine.into_iter().find(|(_, count)| applies && *count >= required).map(|(name, _)| name)
}

/// Whether this node declares a replica count for the service that defines a majority. The count of
/// a service that resynchronizes does not: it is only the minimum number of nodes for a call to
/// all.
fn declares_majority(node: &Node, service: &str) -> bool {
    let hash = standing::service_hash(service);
    node.mesh().record(&node.id()).is_some_and(|record| {
        record.standing(hash).is_some_and(|standing| standing.replicas > 0) && !record.resyncs(hash)
    })
}

/// Evaluates one quorum against the current cluster. Returns `None` for an internal service, and
/// for a threshold that depends on the number of live nodes.
fn report(
    node: &Node,
    method: &CalledMethod,
    selector: Option<Selector>,
    threshold: QuorumRule,
    calls: &[OutgoingCalls],
) -> Option<QuorumReport> {
    let (service, name) = method.names();
    // A threshold that shrinks with the live nodes tolerates any loss.
    if is_internal_service(service) || threshold == QuorumRule::AvailableMajority {
        return None;
    }

    let method = CalledMethod::named(service, name, method.contract());
    let client_state = ClientState::by_name(node.calling_node(), &method);
    let options = selector.iter().cloned().fold(Options::default(), Options::on);
    let spec = CallSpec { options, ..CallSpec::new(&client_state, method) };
    spec.unsent_call(Delivery::Multicast).map(|call| {
        let query = ProviderQuery { local_node: node.calling_node(), call: &call };
        let providers = query.providers(&node.mesh().view());
        let roster = CallRoster::get(query.local_node, &call, selector.as_ref(), &providers);

        // With a configured total or a topology, only the roster's voters count, and not every
        // provider.
        let counts_voters = threshold == QuorumRule::Majority || call.topology.is_some();
        let live = if counts_voters { &roster.nodes.voters } else { &providers };
        let failing = failing_members(live, service, name, calls);
        let mut names = Vec::from_iter(live.iter().map(|node| node.name.to_string()));
        names.dedup();
        let members = roster.nodes.total.max(names.len());
        names.retain(|name| !failing.contains(name.as_str()));

        let failures = failing.iter().take(MAX_LISTED_FAILING);
        let mut absences =
            Vec::from_iter(failures.map(|member| format!("`{name}` keeps failing on {member}")));
        if !roster.absences.is_empty() {
            absences.push(roster.absences.to_string());
        }

        let live = names.len();
        names.truncate(MAX_LISTED_MEMBERS);

        QuorumReport {
            service: service.to_owned(),
            method: name.to_owned(),
            selector: selector.as_ref().map(Selector::to_string),
            members,
            live,
            required: threshold.required(roster.nodes.total, live),
            live_names: names,
            absences: (!absences.is_empty()).then(|| absences.join("; ")),
            since_call: None,
            surplus: roster.nodes.surplus(),
        }
    })
}

/// The names of the members on which the method keeps failing, so that they add no vote. An error or
/// a rejection counts only while another member succeeds, because the request may be at fault.
fn failing_members<'m>(
    members: &'m [NodeRef],
    service: &str,
    method: &str,
    calls: &[OutgoingCalls],
) -> BTreeSet<&'m str> {
    let calls =
        Vec::from_iter(calls.iter().filter(|row| row.service == service && row.method == method));
    let calls_to = |id: NodeId| calls.iter().copied().filter(move |row| row.node_id == Some(id));

    let succeeds =
        |calls: &OutgoingCalls| calls.calls > 0 && symptoms(calls).all(|s| s.consecutive == 0);
    let any_succeeds = members.iter().any(|member| calls_to(member.id).any(succeeds));

    let keeps_failing = |calls: &OutgoingCalls| {
        symptoms(calls).any(|symptom| {
            let is_at_fault = match symptom.cause {
                FailureCause::Timeout | FailureCause::Unreachable | FailureCause::Panicked => true,
                FailureCause::Cancelled => false,
                _ => any_succeeds,
            };
            is_at_fault
                && symptom.consecutive >= MIN_FAILURES.max((calls.calls + calls.unanswered) / 4)
                && symptom.span >= BURST_WINDOW
                && symptom.age <= FAILURE_RETENTION
        })
    };

    let is_failing = |id| calls_to(id).any(keeps_failing) && !calls_to(id).any(succeeds);
    members.iter().filter(|member| is_failing(member.id)).map(|member| &*member.name).collect()
}

/// The latest failure of these calls, and the latest error that the method itself returned.
fn symptoms(calls: &OutgoingCalls) -> impl Iterator<Item = &Symptom> {
    calls.last_failure.iter().chain(&calls.last_error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{NodeFacts, NodeInfo, Runtime};

    /// The first three of the nodes on these machines are the members.
    fn find(machines: &[&str], required: usize) -> Option<String> {
        let nodes = (0_u8..).zip(machines).map(|(id, machine)| {
            let runtime = Some(Runtime { machine: (*machine).into(), ..Runtime::default() });
            let facts = NodeFacts::new(NodeId::from_bytes([id; 32]), format!("n{id}"));
            NodeInfo::new(NodeFacts { runtime, ..facts })
        });
        let members = ["n0", "n1", "n2"].map(String::from);
        machine_with_majority(&Nodes::new(nodes.collect()), &members, required, 3)
    }

    #[test]
    fn machine_is_found_only_if_it_holds_a_majority_and_has_an_alternative() {
        assert_eq!(find(&["m1", "m2", "m2"], 2).as_deref(), Some("m2"));
        assert_eq!(find(&["m1", "m1", "m1", "m2"], 2).as_deref(), Some("m1"));
        assert_eq!(find(&["m1", "m2", "m3", "m1"], 2), None, "`n3` is no member");
        assert_eq!(find(&["m1", "m1", "m1"], 2), None);
        assert_eq!(find(&["m1", "m2", "m2"], 1), None, "one of three is no majority");
        assert_eq!(find(&["", "", "m1", "m2"], 2), None, "unknown machines are not the same");
    }
}
