//! What a finding is about. Root cause analysis relates findings by their subjects.

use nebula::extend::diagnostics::{FailureCause, WorkKind};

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
pub(super) enum Layer {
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

    pub(super) fn is_delay(&self) -> bool {
        matches!(self, Self::Overloaded { .. } | Self::Timeouts | Self::Stuck | Self::Slow)
    }

    pub(super) fn is_error(&self) -> bool {
        matches!(self, Self::Outlier | Self::Failing)
    }
}

impl UnhealthyWork {
    /// The method that the work runs. The route `POST /Doc/put` runs `Doc.put`.
    pub(super) fn method(&self) -> String {
        match self.name.strip_prefix("POST /") {
            Some(path) if self.kind == WorkKind::Http => path.replace('/', "."),
            _ => self.name.clone(),
        }
    }

    pub(super) fn service(&self) -> String {
        service_of(&self.method()).to_owned()
    }

    pub(super) fn is_only_on(&self, nodes: &[String]) -> bool {
        !self.nodes.is_empty() && self.nodes.iter().all(|node| nodes.contains(node))
    }

    /// Whether this work is overloaded because `other` holds the slots.
    pub(super) fn is_overloaded_by(&self, other: &Self) -> bool {
        matches!(&self.trouble, Trouble::Overloaded { culprit: Some(name) } if *name == other.name)
    }

    pub(super) fn layer(&self) -> Layer {
        match self.kind {
            WorkKind::Multicast => Layer::Multicast,
            WorkKind::Job | WorkKind::Http => Layer::JobOrRequest,
            _ => Layer::Call,
        }
    }

    /// Whether the trouble is what a lack of providers would cause: calls that find no node, or
    /// failures of the work that consists of such calls.
    pub(super) fn may_lack_providers(&self) -> bool {
        let finds_no_node = self.trouble == Trouble::Unreachable && self.nodes.is_empty();
        finds_no_node || (self.trouble == Trouble::Failing && self.layer() > Layer::Call)
    }
}

pub(super) fn service_of(method: &str) -> &str {
    method.rsplit_once('.').map_or(method, |(service, _)| service)
}
