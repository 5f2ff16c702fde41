//! Decides which work and which calls are failing. All views ask here, so that they agree.

use std::collections::BTreeMap;

use nebula::extend::diagnostics::{FailureCause, Symptom, WorkCondition, WorkKind, WorkReport};

use super::{ClusterWork, Edge, NamedReport, cluster_work, edges};

/// The failing work of a cluster, by name.
pub(crate) struct FailingWork<'r>(BTreeMap<String, Vec<ClusterWork<'r>>>);

impl<'r> FailingWork<'r> {
    pub(crate) fn new(reports: &[NamedReport<'r>]) -> Self {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for work in cluster_work(reports).into_iter().filter(ClusterWork::is_failing) {
            by_name.entry(work.name.clone()).or_default().push(work);
        }
        Self(by_name)
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The methods whose served or multicast calls are failing.
    pub(crate) fn methods(&self) -> impl Iterator<Item = &str> {
        let all = self.0.values().flatten();
        all.filter(|work| work.is_served() || work.kind == WorkKind::Multicast)
            .map(|work| &*work.name)
    }

    /// The nodes on which this method is failing, by their own records.
    fn servers(&self, method: &str) -> impl Iterator<Item = &'r str> {
        let is_affected = |report: &WorkReport| {
            report.conditions().contains(&WorkCondition::Failing)
                || report.recent.failed() > 0
                || report.recent.succeeded == 0 && report.streak.finished() > 0
        };
        let served = self.0.get(method).into_iter().flatten().filter(|work| work.is_served());
        let nodes = served.flat_map(|work| &work.nodes);
        nodes.filter(move |(_, report)| is_affected(report)).map(|(node, _)| *node)
    }

    /// The latest method error of these calls, unless their errors are routine.
    pub(crate) fn error(&self, edge: &Edge<'r>) -> Option<&'r Symptom> {
        let is_failing = edge.calls.errors > 0
            && self.servers(&edge.method()).any(|node| edge.calls.node.as_deref() == Some(node));
        edge.ejecting_error().or(edge.calls.last_error.as_ref().filter(|_| is_failing))
    }
}

/// The nodes on which a method is failing, each with the cause. With a `caller`, the failures of
/// other callers count only if the node itself has recorded them.
pub(crate) fn failing_providers<'r>(
    reports: &[NamedReport<'r>],
    method: &str,
    caller: Option<&str>,
) -> BTreeMap<&'r str, &'static str> {
    let work = FailingWork::new(reports);
    let mut nodes = BTreeMap::from_iter(work.servers(method).map(|node| (node, "error")));
    for edge in edges(reports).into_iter().filter(|edge| edge.method() == method) {
        let Some(node) = edge.calls.node.as_deref() else { continue };
        let is_relevant =
            caller.is_none_or(|caller| caller == edge.from) || nodes.contains_key(node);
        if let Some(symptom) = edge.failure().or(edge.ejecting_error()).filter(|_| is_relevant) {
            nodes.insert(node, cause_name(symptom.cause));
        }
    }
    nodes
}

/// The name that a failed unicast call has for this cause.
pub(super) fn cause_name(cause: FailureCause) -> &'static str {
    match cause {
        FailureCause::NoProvider => "no provider",
        FailureCause::Unreachable => "disconnected",
        FailureCause::Overloaded => "overloaded",
        FailureCause::Timeout => "deadline",
        FailureCause::Panicked => "panicked",
        FailureCause::Incompatible => "incompatible",
        FailureCause::TooLarge => "too large",
        FailureCause::Denied => "denied",
        FailureCause::Cancelled => "cancelled",
        FailureCause::MethodError => "error",
        _ => "failed",
    }
}
