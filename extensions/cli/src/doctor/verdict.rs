//! Turns findings into a verdict: the cluster's health, and each cause with its consequences.
//!
//! Guarantee: every finding appears exactly once, even if findings explain each other in a cycle.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};

use super::causes::Dependencies;
use super::finding::Finding;
use super::subject::Subject;
use super::tolerance::Tolerance;
use crate::output::pluralize;
use crate::survey::ClusterSnapshot;

/// The number of findings that the dashboard gets.
const MAX_JSON_FINDINGS: usize = 200;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Health {
    Healthy,
    /// No problem, but a notice says that work fails, is slow or lacks a node.
    Degraded,
    /// A problem, for which `doctor` exits with 1.
    Unhealthy,
}

#[derive(Debug)]
pub(crate) struct Verdict {
    tolerance: Option<Tolerance>,
    /// The most serious first.
    pub(super) causes: Vec<Cause>,
    pub(super) ignored: Vec<Finding>,
    pub(super) passed: Vec<Finding>,
}

#[derive(Debug)]
pub(super) struct Cause {
    /// Findings that no other explains. Several have the same id, and a consequence in common.
    pub(super) roots: Vec<Finding>,
    /// The direct consequences first.
    pub(super) consequences: Vec<Finding>,
}

impl Cause {
    pub(super) fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.roots.iter().chain(&self.consequences)
    }

    pub(super) fn health(&self) -> Health {
        if self.findings().any(|finding| finding.is_problem) {
            Health::Unhealthy
        } else if self.findings().any(|finding| finding.subject.is_impairment()) {
            Health::Degraded
        } else {
            Health::Healthy
        }
    }
}

impl Verdict {
    pub(crate) fn new(findings: Vec<Finding>, snapshot: &ClusterSnapshot) -> Self {
        Self::from_parts(findings, &Dependencies::new(snapshot), Tolerance::new(snapshot))
    }

    pub(super) fn from_parts(
        findings: Vec<Finding>,
        dependencies: &Dependencies,
        tolerance: Option<Tolerance>,
    ) -> Self {
        let (passed, findings): (_, Vec<_>) =
            findings.into_iter().partition(|finding| finding.remedy.is_none());
        let (ignored, findings): (_, Vec<_>) =
            findings.into_iter().partition(|finding| finding.is_ignored);
        let mut causes = group_by_cause(&findings, dependencies);
        causes.sort_by_key(|cause| Reverse((cause.health(), cause.findings().count())));
        Self { tolerance, causes, ignored, passed }
    }

    pub(super) fn health(&self) -> Health {
        self.causes.first().map_or(Health::Healthy, Cause::health)
    }

    pub(super) fn problem_count(&self) -> usize {
        self.causes.iter().flat_map(Cause::findings).filter(|finding| finding.is_problem).count()
    }

    /// One line, such as `unhealthy: 3 problems, 1 cause; failure tolerance: 0 nodes (Ledger)`.
    pub(super) fn headline(&self) -> String {
        let health = self.health();
        let causes = self.causes.iter().filter(|cause| cause.health() == health);
        let notices = causes.clone().flat_map(Cause::findings).count();
        let (problems, causes) = (self.problem_count(), pluralize(causes.count(), "cause"));
        let summary = match health {
            Health::Healthy if notices == 0 => "healthy".to_owned(),
            Health::Healthy => format!("healthy, with {}", pluralize(notices, "notice")),
            Health::Degraded => format!("degraded: {}, {causes}", pluralize(notices, "notice")),
            Health::Unhealthy => format!("unhealthy: {}, {causes}", pluralize(problems, "problem")),
        };
        match &self.tolerance {
            Some(tolerance) => format!("{summary}; {tolerance}"),
            None => summary,
        }
    }

    /// For the dashboard: the verdict, and the findings with each cause before its consequences.
    pub(crate) fn to_json(&self) -> (Value, Vec<Value>) {
        let findings = self.causes.iter().flat_map(|cause| {
            cause.findings().enumerate().map(|(index, finding)| {
                let mut finding = json!(finding);
                finding["is_consequence"] = (index >= cause.roots.len()).into();
                finding
            })
        });
        let verdict = json!({ "health": self.health(), "headline": self.headline() });
        (verdict, findings.take(MAX_JSON_FINDINGS).collect())
    }
}

fn group_by_cause(findings: &[Finding], dependencies: &Dependencies) -> Vec<Cause> {
    let direct = Vec::from_iter(findings.iter().map(|cause| {
        let candidates = if cause.subject == Subject::Other { 0..0 } else { 0..findings.len() };
        let is_explained =
            |effect: &usize| dependencies.explains(&cause.subject, &findings[*effect].subject);
        Vec::from_iter(candidates.filter(is_explained))
    }));

    // A cause explains more than any of its consequences, so it claims them before their turn.
    let mut by_reach = Vec::from_iter((0..findings.len()).map(|root| reachable(root, &direct)));
    by_reach.sort_by_key(|reach| Reverse(reach.len()));
    let mut owners = vec![None; findings.len()];
    let mut causes = Vec::<Cause>::new();
    for reach in by_reach {
        let root = reach[0];
        if owners[root].is_some() {
            continue;
        }

        let mut shared = reach.iter().filter_map(|index| owners[*index]);
        let sibling = shared.find(|owner: &usize| causes[*owner].roots[0].id == findings[root].id);
        let owner = sibling.unwrap_or_else(|| {
            causes.push(Cause { roots: Vec::new(), consequences: Vec::new() });
            causes.len() - 1
        });

        let Cause { roots, consequences } = &mut causes[owner];
        for index in reach {
            if owners[index].is_none() {
                owners[index] = Some(owner);
                let list = if index == root { &mut *roots } else { &mut *consequences };
                list.push(findings[index].clone());
            }
        }
    }
    causes
}

/// Breadth-first search, starting with `root`.
fn reachable(root: usize, direct: &[Vec<usize>]) -> Vec<usize> {
    let mut order = vec![root];
    let mut seen = BTreeSet::from([root]);
    let mut next = 0;
    while let Some(&index) = order.get(next) {
        order.extend(direct[index].iter().filter(|effect| seen.insert(**effect)));
        next += 1;
    }
    order
}
