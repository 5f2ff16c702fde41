//! Root cause analysis: which finding can explain which other.
//!
//! Each finding has a [`Subject`]. `verdict.rs` calls [`Dependencies::explains`] for each pair of
//! subjects, and lists the explained findings under their cause. For example, a lost node
//! (`Absent`) explains that its service has no provider (`Unserved`), which in turn explains the
//! errors of the services that call it (`Work`).
//!
//! *Work* is anything that nodes keep statistics of, such as a method, a job or an HTTP route. A
//! *roster* lists the members that count towards the quorum of a service.
//!
//! Limit: nodes record the calling service, but not its method. Two unrelated failures of one
//! service may therefore look like cause and consequence, unless the second is a defect of its own.

use std::collections::{BTreeMap, BTreeSet};

use nebula::extend::diagnostics::WorkKind;

use super::subject::{Layer, Subject, Trouble, UnhealthyWork, service_of};
use crate::rows::{ServiceCause, edges};
use crate::survey::ClusterSnapshot;

/// What depends on what in one cluster.
#[derive(Debug, Default)]
pub(super) struct Dependencies {
    /// The services of each node, including a node that is gone or drained.
    pub(super) served: BTreeMap<String, BTreeSet<String>>,
    /// The methods and services that each service calls, including indirect calls that are delayed.
    pub(super) callees: BTreeMap<String, BTreeSet<String>>,
    pub(super) voters: BTreeSet<String>,
    /// The services that wait for a lock.
    pub(super) singletons: BTreeSet<String>,
}

impl Dependencies {
    pub(super) fn new(snapshot: &ClusterSnapshot) -> Self {
        let reports = snapshot.reports();
        let mut all = Self::default();

        let mut serve = |node: &str, service: &str| {
            all.served.entry(node.to_owned()).or_default().insert(service.to_owned());
        };
        for node in &snapshot.nodes {
            node.services.iter().for_each(|service| serve(&node.name, service));
        }
        for gone in &snapshot.departures {
            gone.services.iter().for_each(|service| serve(&gone.name, service));
        }
        for roster in &snapshot.rosters {
            roster.members.iter().for_each(|(node, ..)| serve(node, &roster.service));
        }
        for (node, report) in &reports {
            report.services.iter().for_each(|service| serve(node, &service.name));
        }

        // The direct calls, as pairs of a calling service and a method. `delayed` has those of each
        // service that time out or are rejected as overloaded.
        let mut delayed = BTreeMap::<_, BTreeSet<_>>::new();
        let mut calls = BTreeSet::new();
        for edge in edges(&reports) {
            let Some(caller) = edge.calls.caller.as_deref() else { continue };
            calls.insert((caller, edge.method()));
            if edge.failure().is_some_and(|last| Trouble::from_cause(last.cause).is_delay()) {
                delayed.entry(caller).or_default().insert(edge.method());
            }
        }

        // Waiting for a lock leaves no edge, and neither does a multicast call without a target.
        // Their callers are known only as the `sources` of that work.
        for work in reports.iter().flat_map(|(_, report)| report.work.iter()) {
            let is_awaited = matches!(work.kind, WorkKind::Multicast | WorkKind::Lock);
            let sources = work.sources.iter().flatten().filter(|_| is_awaited);
            calls.extend(sources.map(|source| (&**source, work.name.clone())));
        }

        // If A calls B, and B's calls to C are delayed, then C also counts as a callee of A. The
        // delay reaches A even if B has no finding to link the two, or one that only counts errors.
        for (caller, method) in &calls {
            let callees = all.callees.entry((*caller).to_owned()).or_default();
            let mut pending = vec![method];
            while let Some(method) = pending.pop() {
                let service = service_of(method);
                callees.insert(method.clone());
                let is_new_service = callees.insert(service.to_owned());
                if is_new_service {
                    pending.extend(delayed.get(service).into_iter().flatten());
                }
            }
        }

        all.voters.extend(snapshot.voters.iter().map(|voter| voter.name.clone()));
        let standbys =
            snapshot.services.iter().filter(|row| row.causes.contains(&ServiceCause::Standby));
        all.singletons.extend(standbys.map(|row| row.service.clone()));
        all
    }

    /// Whether `effect` can be a direct consequence of `cause`.
    pub(super) fn explains(&self, cause: &Subject, effect: &Subject) -> bool {
        use Subject::{
            Absent, Cycle, Denial, Locks, Quiet, Quorum, Restarting, Signatures, Stalled, Starved,
            Unserved, Voter, Work,
        };
        match (cause, effect) {
            // Causes on a node or its machine.
            (Subject::Rejected(names), Absent(nodes)) => intersect(names, nodes),
            (Restarting(node), Absent(nodes)) => nodes.contains(node),
            (Restarting(node), _) => self.absence_explains(std::slice::from_ref(node), effect),
            (Absent(nodes), Subject::ReverseLink(from)) => intersect(from, nodes),
            (Absent(nodes), _) => self.absence_explains(nodes, effect),
            (Starved(starved), Stalled(nodes)) => nodes.iter().all(|node| starved.contains(node)),
            (Subject::Blocked(nodes), Work(work)) => {
                work.trouble.is_delay() && work.is_only_on(nodes)
            }
            (Subject::Exhausted(nodes), Work(work)) => {
                work.trouble.is_error() && work.is_only_on(nodes)
            }

            // Singletons and periodic jobs need locks, which need the voters.
            (Voter(_), Locks) => true,
            (Locks, Unserved(services)) => {
                services.iter().any(|service| self.singletons.contains(service))
            }
            (Locks, Work(work)) => work.kind == WorkKind::Periodic && work.trouble.is_error(),

            // Causes in a service or method. The text of a denial has the method in backticks.
            (Denial(action), Work(work)) => {
                work.trouble == Trouble::Denied && action.contains(&format!("`{}`", work.name))
            }
            (Signatures(method), Quorum { service, .. }) => service_of(method) == service,
            (Signatures(method), Work(work)) => work.name == *method && work.may_lack_providers(),
            (Cycle(services), Work(work)) => {
                services.contains(&work.service())
                    && (work.trouble.is_delay() || work.trouble.is_error())
            }
            (Unserved(services), Work(work)) => {
                services.iter().any(|service| self.outage_explains(service, work))
            }
            (Quorum { service, is_lost: true }, Work(work)) => self.outage_explains(service, work),
            (Work(work), Quorum { service, .. }) => {
                // A member whose calls fail adds nothing to a quorum, whereas a slow one still
                // does.
                let fails_on_members = work.trouble != Trouble::Slow && !work.nodes.is_empty();
                work.layer() == Layer::Call && fails_on_members && work.service() == *service
            }
            (Work(cause), Work(effect)) => self.work_explains(cause, effect),

            // Work no longer arrives if whatever sends it is in trouble.
            (Work(work), Quiet(names)) => {
                let (method, service) = (work.method(), work.service());
                let starves = |name: &String| *name == method || self.calls(&service, name);
                !work.is_masked && names.iter().any(starves)
            }
            (Unserved(services), Quiet(names)) => {
                names.iter().any(|name| services.iter().any(|service| self.calls(service, name)))
            }
            _ => false,
        }
    }

    /// Whether `service` calls `callee`, which is a method or a service.
    fn calls(&self, service: &str, callee: &str) -> bool {
        self.callees.get(service).is_some_and(|callees| callees.contains(callee))
    }

    /// Whether `effect` can follow from these nodes being down or unreachable.
    fn absence_explains(&self, nodes: &[String], effect: &Subject) -> bool {
        let serves = |service: &str| {
            let mut served = nodes.iter().filter_map(|node| self.served.get(node));
            served.any(|services| services.contains(service))
        };
        match effect {
            Subject::Seed(name) | Subject::Voter(name) => nodes.contains(name),
            Subject::Locks => nodes.iter().any(|node| self.voters.contains(node)),
            Subject::Unserved(services) => services.iter().any(|service| serves(service)),
            Subject::Quorum { service, .. } => serves(service),
            Subject::Work(work) => match work.trouble {
                Trouble::Unreachable | Trouble::Timeouts if !work.nodes.is_empty() => {
                    intersect(&work.nodes, nodes)
                }
                Trouble::Unreachable => serves(&work.service()),
                Trouble::Failing => work.kind == WorkKind::Multicast && serves(&work.service()),
                _ => false,
            },
            _ => false,
        }
    }

    /// Whether `work` suffers if `service` has no provider or no quorum.
    fn outage_explains(&self, service: &str, work: &UnhealthyWork) -> bool {
        if work.service() == service {
            return work.may_lack_providers();
        }
        (work.trouble.is_delay() || work.trouble.is_error()) && self.calls(&work.service(), service)
    }

    fn work_explains(&self, cause: &UnhealthyWork, effect: &UnhealthyWork) -> bool {
        use Trouble::{Failing, Overloaded, Slow, Stuck, Timeouts, Unreachable};

        // Calls that hang keep their slots, and so overload the methods that need those slots.
        if effect.is_overloaded_by(cause) && matches!(cause.trouble, Timeouts | Stuck) {
            return true;
        }

        // Of two findings about one method, the lower layer or the more specific trouble is the
        // cause.
        if cause.method() == effect.method() {
            return match (&cause.trouble, &effect.trouble) {
                (one, other) if one == other => cause.layer() < effect.layer(),
                (trouble, Failing) => *trouble != Slow && cause.layer() <= effect.layer(),
                (Overloaded { .. }, Timeouts | Stuck | Slow) => !cause.is_overloaded_by(effect),
                (Timeouts, Stuck | Slow) | (Stuck, Slow) => true,
                _ => false,
            };
        }

        // Otherwise trouble spreads from a method to its callers: delays as delays, and errors as
        // errors. Masked trouble only slows them down.
        let spreads = match cause.trouble {
            _ if cause.is_masked => effect.trouble == Slow,
            Slow | Stuck => effect.trouble.is_delay(),
            Timeouts | Unreachable | Overloaded { .. } => {
                effect.trouble.is_delay() || effect.trouble.is_error()
            }
            _ => effect.trouble.is_error(),
        };
        spreads && cause.layer() < Layer::JobOrRequest && self.calls(&effect.service(), &cause.name)
    }
}

fn intersect(some: &[String], others: &[String]) -> bool {
    some.iter().any(|name| others.contains(name))
}
