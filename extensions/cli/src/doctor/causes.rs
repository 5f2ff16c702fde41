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

use nebula::diagnostics::{FailureCause, WorkKind};

use crate::rows::{ServiceCause, edges};
use crate::survey::{ClusterSnapshot, reports};

/// What a finding is about.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) enum Subject {
    /// Neither a cause nor a consequence of other findings.
    #[default]
    Other,
    /// Like `Other`, but work is left undone.
    Unfinished,
    /// Nodes that are lost, drained, or unreachable for some callers.
    Absent(Vec<String>),
    /// Nodes that cannot reach their caller, which is the same fault as the other direction.
    ReverseLink(Vec<String>),
    /// Departed members whose certificate or cluster secret is rejected.
    Rejected(Vec<String>),
    /// A node in a crash loop.
    Restarting(String),
    /// An unresponsive seed, by the name of its node.
    Seed(String),
    /// An unhealthy Raft voter, by the name of its node.
    Voter(String),
    /// The voters cannot grant locks.
    Locks,
    /// Services without a provider.
    Unserved(Vec<String>),
    /// A quorum that lacks members.
    Quorum {
        service: String,
        /// Too few members remain to reach the quorum.
        is_lost: bool,
    },
    /// A method that is served with several signatures.
    Signatures(String),
    /// The services of a deadlock.
    Cycle(Vec<String>),
    /// The description of an action that the policy has denied.
    Denial(String),
    /// Work that fails or is delayed.
    Work(UnhealthyWork),
    /// Work that no longer arrives.
    Quiet(Vec<String>),
    /// Nodes on machines whose CPU is saturated.
    Starved(Vec<String>),
    /// Nodes on which a thread has stalled.
    Stalled(Vec<String>),
    /// Nodes on which a handler has just blocked its thread, for longer than a busy CPU explains.
    Blocked(Vec<String>),
    /// Nodes that have run out of file descriptors.
    Exhausted(Vec<String>),
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct UnhealthyWork {
    pub(super) name: String,
    pub(super) kind: WorkKind,
    pub(super) trouble: Trouble,
    /// The nodes on which the trouble occurs. Empty if it is not tied to any.
    pub(super) nodes: Vec<String>,
    /// Whether retries or a quorum hide it from the callers.
    pub(super) is_masked: bool,
}

/// How work is unhealthy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Trouble {
    /// A panic, or a message that is too large or cannot be decoded.
    Defect,
    Denied,
    Unreachable,
    /// `culprit` is the method that holds the slots, unless the cause is just the call rate.
    Overloaded {
        culprit: Option<String>,
    },
    Timeouts,
    Stuck,
    Slow,
    /// Errors that stand out on one node.
    Outlier,
    /// Failures or errors of any cause.
    Failing,
}

/// How far work is from a single call. Work of a higher layer consists of calls, and fails with
/// them.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Layer {
    /// A single call, or any kind of work that is not listed below.
    Call,
    Multicast,
    JobOrRequest,
}

impl Subject {
    pub(super) fn work(
        kind: WorkKind,
        name: &str,
        trouble: Trouble,
        nodes: &[impl AsRef<str>],
    ) -> Self {
        let nodes = nodes.iter().map(|node| node.as_ref().to_owned()).collect();
        Self::Work(UnhealthyWork { name: name.to_owned(), kind, trouble, nodes, is_masked: false })
    }

    /// Whether the application has less capacity or redundancy than intended, or fails.
    pub(super) fn is_impairment(&self) -> bool {
        !matches!(
            self,
            Self::Other
                | Self::Rejected(_)
                | Self::Seed(_)
                | Self::Signatures(_)
                | Self::Denial(_)
                | Self::Quiet(_)
                | Self::Starved(_)
                | Self::Stalled(_)
                | Self::Blocked(_)
        )
    }
}

impl Trouble {
    pub(super) fn from_cause(cause: FailureCause) -> Self {
        match cause {
            FailureCause::NoProvider | FailureCause::Unreachable => Self::Unreachable,
            FailureCause::Overloaded => Self::Overloaded { culprit: None },
            FailureCause::Timeout | FailureCause::Cancelled => Self::Timeouts,
            FailureCause::Denied => Self::Denied,
            _ => Self::Defect,
        }
    }

    fn is_delay(&self) -> bool {
        matches!(self, Self::Overloaded { .. } | Self::Timeouts | Self::Stuck | Self::Slow)
    }

    fn is_error(&self) -> bool {
        matches!(self, Self::Outlier | Self::Failing)
    }
}

impl UnhealthyWork {
    /// The method that the work runs. The route `POST /Doc/put` runs `Doc.put`.
    fn method(&self) -> String {
        match self.name.strip_prefix("POST /") {
            Some(path) if self.kind == WorkKind::Http => path.replace('/', "."),
            _ => self.name.clone(),
        }
    }

    fn service(&self) -> String {
        service_of(&self.method()).to_owned()
    }

    fn is_only_on(&self, nodes: &[String]) -> bool {
        !self.nodes.is_empty() && self.nodes.iter().all(|node| nodes.contains(node))
    }

    /// Whether this work is overloaded because `other` holds the slots.
    fn is_overloaded_by(&self, other: &Self) -> bool {
        matches!(&self.trouble, Trouble::Overloaded { culprit: Some(name) } if *name == other.name)
    }

    fn layer(&self) -> Layer {
        match self.kind {
            WorkKind::Multicast => Layer::Multicast,
            WorkKind::Job | WorkKind::Http => Layer::JobOrRequest,
            _ => Layer::Call,
        }
    }

    /// Whether the trouble is what a lack of providers would cause: calls that find no node, or
    /// failures of the work that consists of such calls.
    fn may_lack_providers(&self) -> bool {
        let finds_no_node = self.trouble == Trouble::Unreachable && self.nodes.is_empty();
        finds_no_node || (self.trouble == Trouble::Failing && self.layer() > Layer::Call)
    }
}

fn service_of(method: &str) -> &str {
    method.rsplit_once('.').map_or(method, |(service, _)| service)
}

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
        let reports = reports(&snapshot.responses);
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
            if edge.failure().is_some_and(|it| Trouble::from_cause(it.cause).is_delay()) {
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
            snapshot.services.iter().filter(|it| it.causes.contains(&ServiceCause::Standby));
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
            (Subject::Rejected(names), Absent(nodes)) => names.iter().any(|it| nodes.contains(it)),
            (Restarting(node), Absent(nodes)) => nodes.contains(node),
            (Restarting(node), _) => self.absence_explains(std::slice::from_ref(node), effect),
            (Absent(nodes), Subject::ReverseLink(from)) => from.iter().any(|it| nodes.contains(it)),
            (Absent(nodes), _) => self.absence_explains(nodes, effect),
            (Starved(starved), Stalled(nodes)) => nodes.iter().all(|it| starved.contains(it)),
            (Subject::Blocked(nodes), Work(work)) => {
                work.trouble.is_delay() && work.is_only_on(nodes)
            }
            (Subject::Exhausted(nodes), Work(work)) => {
                work.trouble.is_error() && work.is_only_on(nodes)
            }

            // Singletons and periodic jobs need locks, which need the voters.
            (Voter(_), Locks) => true,
            (Locks, Unserved(services)) => services.iter().any(|it| self.singletons.contains(it)),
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
            nodes.iter().filter_map(|node| self.served.get(node)).any(|it| it.contains(service))
        };
        match effect {
            Subject::Seed(name) | Subject::Voter(name) => nodes.contains(name),
            Subject::Locks => nodes.iter().any(|node| self.voters.contains(node)),
            Subject::Unserved(services) => services.iter().any(|service| serves(service)),
            Subject::Quorum { service, .. } => serves(service),
            Subject::Work(work) => match work.trouble {
                Trouble::Unreachable | Trouble::Timeouts if !work.nodes.is_empty() => {
                    work.nodes.iter().any(|node| nodes.contains(node))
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
