//! Checks for failing calls. The callers' view is preferred, because a server never sees the calls
//! that do not reach it.

use std::collections::{BTreeMap, BTreeSet};

use nebula::extend::diagnostics::{
    FailureCause, IncidentKind, MethodReport, Symptom, WorkCondition, WorkKind, WorkReport,
    is_internal_service,
};

use super::cycles;
use super::outliers::error_outliers;
use super::slots::slot_holders;
use super::timeouts::{network_remedy, preceding_call};
use super::work::{check_work, example, further_steps};
use crate::doctor::finding::{Finding, notice, passed};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::{Subject, Trouble, UnhealthyWork};
use crate::output::{age, join_limited, pluralize, shell_word, truncate};
use crate::rows::{ClusterWork, Edge, FailingWork, ServiceHealth, cluster_work, edges};
use crate::survey::ClusterSnapshot;

/// A node just below the threshold of failing is no evidence that the method works there.
const HEALTHY_CALLS_PER_FAILURE: u64 = 100;
/// A service is locked out after this many consecutive denials.
const MIN_DENIALS: u64 = 10;
const MAX_MESSAGE_CHARS: usize = 300;

/// The failing edges of one method that share a cause.
struct FailingMethod<'r> {
    service: &'r str,
    name: String,
    cause: FailureCause,
    edges: Vec<Edge<'r>>,
    last: &'r Symptom,
}

impl FailingMethod<'_> {
    /// The other nodes, on which the method works.
    fn healthy_nodes<'r>(&self, all_edges: &[Edge<'r>]) -> Vec<&'r str> {
        let is_healthy = |edge: &&Edge<'_>| {
            let is_other_node =
                self.edges.iter().all(|own| own.calls.node_id != edge.calls.node_id);
            let fails_rarely =
                edge.calls.calls > edge.calls.failed.saturating_mul(HEALTHY_CALLS_PER_FAILURE);
            edge.method() == self.name && is_other_node && fails_rarely
        };
        let healthy = all_edges.iter().filter(is_healthy);
        unique_names(healthy.filter_map(|edge| edge.calls.node.as_deref()))
    }

    /// A denied call is the fault of its client, such as a user without permission, unless a
    /// service is denied all its calls.
    fn is_problem(&self) -> bool {
        let is_locked_out = |edge: &Edge<'_>| {
            edge.calls.caller.is_some()
                && edge.failure().is_some_and(|last| last.consecutive >= MIN_DENIALS)
        };
        self.edges
            .iter()
            .filter(|edge| edge.calls.failed > 0)
            .any(|edge| self.cause != FailureCause::Denied || is_locked_out(edge))
    }
}

/// Also checks all other work, without repeating what the callers report.
pub(crate) fn check_calls(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let all_edges = live_edges(snapshot);
    let failing = failing_methods(&all_edges);
    let reported = failing.iter().filter(|method| !is_reported_elsewhere(method, snapshot));
    // Only the deepest failure of a chain is a finding, unless the chain is a cycle.
    let is_root = |method: &&FailingMethod<'_>| {
        let blocks_method =
            |other: &FailingMethod<'_>| blocked_callers(other, &failing).contains(&method.name);
        let is_cycle = blocked_callers(method, &failing).contains(&method.name);
        is_cycle || !failing.iter().any(blocks_method)
    };

    let work = cluster_work(&snapshot.reports());
    let mut findings = Vec::from_iter(reported.filter(is_root).map(|method| {
        let finding = describe(method, &failing, &all_edges, &work, snapshot);
        let remedy = cycles::remedy(snapshot, &method.name).or(finding.remedy);
        Finding { remedy, ..finding }
    }));

    // Only these are problems here, so the others may still have stopped succeeding.
    let mut explained = BTreeSet::from_iter(
        failing.iter().filter(|method| method.is_problem()).map(|method| method.name.clone()),
    );
    findings.extend(error_outliers(snapshot, &all_edges, &work, &mut explained));

    // Other checks may report these failures, so the absence of a finding proves nothing.
    let calls_succeed = failing.is_empty()
        && findings.is_empty()
        && !work.iter().any(ClusterWork::is_rejecting)
        && FailingWork::new(&snapshot.reports()).methods().next().is_none();
    findings.extend(check_work(snapshot, &explained, failing.is_empty()));
    if calls_succeed {
        let served = work.iter().filter(|work| work.is_served());
        let calls = served
            .map(|work| work.total(|report| report.recent.finished()))
            .fold(0, u64::saturating_add);
        let text = format!(
            "no method keeps failing, and no node returns more errors than its peers, in {}",
            pluralize(usize::try_from(calls).unwrap_or(usize::MAX), "recent call")
        );
        findings.push(passed("calls", text));
    }
    findings
}

/// The edges, without those to nodes that are gone, which other checks report.
pub(crate) fn live_edges(snapshot: &ClusterSnapshot) -> Vec<Edge<'_>> {
    let live: BTreeSet<_> = snapshot.responses.iter().map(|response| response.id).collect();
    let mut all_edges = edges(&snapshot.reports());
    all_edges.retain(|edge| edge.calls.node_id.is_none_or(|id| live.contains(&id)));
    all_edges
}

fn failing_methods<'r>(edges: &[Edge<'r>]) -> Vec<FailingMethod<'r>> {
    let mut methods = BTreeMap::<_, FailingMethod<'r>>::new();
    for (edge, last) in edges.iter().filter_map(|edge| Some((edge, edge.failure()?))) {
        let service = &*edge.calls.service;
        let name = edge.method();
        let cause = last.cause;
        let new = || FailingMethod { service, name: edge.method(), cause, edges: Vec::new(), last };
        let method = methods.entry((name, cause)).or_insert_with(new);
        method.edges.push(*edge);
        if last.age < method.last.age {
            method.last = last;
        }
    }
    methods.into_values().collect()
}

fn is_reported_elsewhere(method: &FailingMethod<'_>, snapshot: &ClusterSnapshot) -> bool {
    match method.cause {
        FailureCause::NoProvider => {
            let mut services = snapshot.services.iter();
            services.any(|row| row.service == method.service && row.state == ServiceHealth::NoNode)
        }
        FailureCause::Overloaded => {
            let mut incidents = snapshot.incidents.iter();
            incidents.any(|incident| {
                incident.kind == IncidentKind::Overloaded && incident.subject == method.name
            })
        }
        _ => false,
    }
}

/// The methods that time out because they wait for `method`, directly or through others.
fn blocked_callers(method: &FailingMethod<'_>, failing: &[FailingMethod<'_>]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut pending = vec![method];
    while let Some(callee) = pending.pop() {
        let is_slow = matches!(callee.cause, FailureCause::Timeout | FailureCause::Unreachable);
        let waits_for_callee = |caller: &&FailingMethod<'_>| {
            let is_caller = |edge: &Edge<'_>| edge.calls.caller.as_deref() == Some(caller.service);
            is_slow && caller.cause == FailureCause::Timeout && callee.edges.iter().any(is_caller)
        };
        let callers = failing.iter().filter(waits_for_callee);
        pending.extend(callers.filter(|caller| found.insert(caller.name.clone())));
    }
    found
}

fn describe(
    method: &FailingMethod<'_>,
    failing: &[FailingMethod<'_>],
    all_edges: &[Edge<'_>],
    work: &[ClusterWork<'_>],
    snapshot: &ClusterSnapshot,
) -> Finding {
    let FailingMethod { name, cause, edges, last, .. } = method;
    let served = work.iter().find(|work| work.name == *name && work.is_served());
    let multicast = work.iter().find(|work| work.name == *name && work.kind == WorkKind::Multicast);
    let fails_multicasts =
        multicast.is_some_and(|work| work.total(|report| report.recent.failed()) > 0);
    let timeouts = if *cause == FailureCause::Timeout { &edges[..] } else { &[] };
    let nodes = unique_names(edges.iter().filter_map(|edge| edge.calls.node.as_deref()));
    let callers = unique_names(edges.iter().map(|edge| edge.from));
    let healthy = method.healthy_nodes(all_edges);
    let total = |count: fn(&Edge<'_>) -> u64| edges.iter().map(count).fold(0, u64::saturating_add);
    let failed = total(|edge| edge.calls.failed);
    let calls = total(|edge| edge.calls.calls);

    // To its caller, an actor whose loader fails looks like a missing provider.
    let cannot_activate = *cause == FailureCause::NoProvider
        && served.is_some_and(|work| work.causes().contains_key("activation"));
    let phrase =
        if cannot_activate { "cannot activate some actors" } else { failure_phrase(*cause) };
    let mut text = format!("`{name}` {phrase}{}", describe_place(&nodes, &healthy));

    let callers_text = join_limited(&callers, 4);
    text += &match (failed, cause) {
        (0, FailureCause::Cancelled) => format!("; no call from {callers_text} finishes"),
        (0, _) if fails_multicasts => format!("; multicast calls from {callers_text} fail"),
        (0, _) if multicast.is_some() => {
            format!("; multicast calls from {callers_text} succeed, but miss these nodes")
        }
        (0, _) => format!("; calls from {callers_text} are retried or use other nodes"),
        _ if cannot_activate => format!("; {failed} recent calls from {callers_text} failed"),
        _ => format!("; {failed} of {calls} recent calls from {callers_text} failed"),
    };

    text.extend(describe_blocked(method, failing));
    let key = served.and_then(|work| work.reports().find_map(WorkReport::failing_key));
    if let Some(key) = key {
        text += &format!("; most failures are for the key `{}`", truncate(key, 100));
    }
    text.extend(timeouts.iter().find_map(|edge| preceding_call(snapshot, edge)));

    let is_keyed = served.is_some_and(|work| work.kind == WorkKind::Actor);
    let lacks_slots = *cause == FailureCause::Overloaded && !is_keyed;
    let holders = lacks_slots.then(|| slot_holders(snapshot, name, &nodes)).flatten();
    text.extend(holders.as_ref().map(|holders| &*holders.text));
    text += &last_error(name, last);

    // A failing actor would only move to another node, and a drained node still counts in a quorum.
    let drain_candidate =
        nodes.first().filter(|_| !healthy.is_empty() && key.is_none() && multicast.is_none());
    let mut remedy = match cause {
        _ if cannot_activate => "check the loader, and the stored state of these actors".to_owned(),
        FailureCause::Overloaded if is_keyed => busy_actor_remedy(method.service),
        _ => network_remedy(snapshot, timeouts)
            .or_else(|| holders.as_ref()?.remedy.clone())
            .unwrap_or_else(|| remedy(method, callers[0], drain_candidate.copied())),
    };
    if let example @ Some(_) = served.and_then(|work| example(work, WorkCondition::Failing)) {
        remedy += &format!(". {}", further_steps(name, example));
    }

    let subject = Subject::Work(UnhealthyWork {
        name: name.clone(),
        kind: WorkKind::Call,
        trouble: match holders {
            Some(holders) => Trouble::Overloaded { culprit: holders.culprit },
            None if cannot_activate => Trouble::Defect,
            None => Trouble::from_cause(*cause),
        },
        nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
        is_masked: failed == 0 && !fails_multicasts && *cause != FailureCause::Cancelled,
    });
    notice(FindingId::CallsFailing, text, remedy).about(subject).problem_if(method.is_problem())
}

fn describe_place(failing: &[&str], healthy: &[&str]) -> String {
    let on = |nodes: &[&str]| format!(" on {}", join_limited(nodes, 4));
    match (failing, healthy) {
        ([], _) => String::new(),
        (_, []) => on(failing),
        _ => format!("{}, but not{}", on(failing), on(healthy)),
    }
}

/// A clause that names the other methods which time out because of this one.
fn describe_blocked(method: &FailingMethod<'_>, failing: &[FailingMethod<'_>]) -> Option<String> {
    let mut upstream = blocked_callers(method, failing);
    upstream.remove(&method.name);
    let names = join_limited(upstream.iter().map(|name| format!("`{name}`")), 4);
    (!upstream.is_empty()).then(|| format!(", which makes {names} time out"))
}

fn unique_names<'r>(names: impl Iterator<Item = &'r str>) -> Vec<&'r str> {
    Vec::from_iter(BTreeSet::from_iter(names))
}

pub(super) fn last_error(method: &str, last: &Symptom) -> String {
    let message = last.message.trim_prefix(&format!("`{method}`: "));
    if message.is_empty() {
        return String::new();
    }
    let ago = age(last.age.as_secs());
    format!(". Last error, {ago} ago: {}", truncate(message, MAX_MESSAGE_CHARS))
}

fn failure_phrase(cause: FailureCause) -> &'static str {
    match cause {
        FailureCause::NoProvider => "finds no eligible node",
        FailureCause::Unreachable => "is unreachable",
        FailureCause::Overloaded => "is overloaded",
        FailureCause::Timeout => "times out",
        FailureCause::Panicked => "panics",
        FailureCause::Incompatible => "has an incompatible signature",
        FailureCause::TooLarge => "exceeds the message size limit",
        FailureCause::Denied => "denies calls",
        FailureCause::Cancelled => "is slower than its callers wait",
        _ => "fails",
    }
}

pub(crate) fn busy_actor_remedy(service: &str) -> String {
    format!(
        "an actor runs one call at a time: look for a hot key with `nebula keys {}`, for a slow \
         method, or for actors that wait for each other. More nodes help only if many keys are busy",
        shell_word(service)
    )
}

/// `drain_candidate` is a failing node, if the method works on other nodes.
fn remedy(method: &FailingMethod<'_>, caller: &str, drain_candidate: Option<&str>) -> String {
    let FailingMethod { name, service, .. } = method;
    let advice = match method.cause {
        FailureCause::NoProvider => {
            return format!(
                "run `nebula why {name} --from {caller}`; deploy the method, or correct the \
                 caller's selector or version requirement"
            );
        }
        FailureCause::Incompatible => {
            return format!(
                "build the callers and the servers from the same version of the trait, or roll \
                 back; `nebula describe {service}` shows the served types"
            );
        }
        FailureCause::Unreachable => {
            return "check the network and the firewalls between these nodes, in both directions"
                .to_owned();
        }
        FailureCause::Timeout | FailureCause::Cancelled => {
            "check what the handler waits for, such as a database, a lock or an HTTP API; \
             `nebula calls` lists the running calls. If that is saturated, set a fixed \
             `max_concurrent`"
        }
        FailureCause::Panicked => "find the panic in that node's log, and fix it or roll back",
        FailureCause::Overloaded => "serve it on more nodes, or reduce the call rate",
        FailureCause::TooLarge => "send less data per call, use a stream, or raise `max_body`",
        FailureCause::Denied => {
            "check the access policy, and the callers' credentials and arguments"
        }
        _ => "see the logs of the caller and of the node",
    };
    match drain_candidate {
        Some(node) => format!("{advice}. Meanwhile, run `nebula drain {node}`"),
        None => advice.to_owned(),
    }
}

/// The application's methods, each with the nodes that serve it.
pub(crate) fn served_methods(
    snapshot: &ClusterSnapshot,
) -> BTreeMap<String, Vec<(&str, &MethodReport)>> {
    let mut methods = BTreeMap::<_, Vec<_>>::new();
    for (node, report) in snapshot.reports() {
        for method in report.methods.iter().filter(|method| !is_internal_service(&method.service)) {
            let name = format!("{}.{}", method.service, method.method);
            methods.entry(name).or_default().push((node, method));
        }
    }
    methods
}
