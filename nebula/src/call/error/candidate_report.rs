//! Explains why no node was eligible for a call.

use std::fmt;

use nebula_util::text::Safe;

use crate::call::error::attempt_log::AttemptLog;

/// The label of an eligible node in [`CandidateReport::nodes`]. Programs compare it, so it is
/// stable.
const ELIGIBLE_LABEL: &str = "can be asked";

/// The message for a node that has never found a peer.
const NO_PEERS: &str = "this node has found no other node in its realm";

/// The number of nodes or addresses that a [`CandidateReport`] lists; the rest are counted.
const MAX_LISTED: usize = 256;
/// The maximum number of nodes or addresses in the one-line message.
const MAX_NAMES_IN_MESSAGE: usize = 3;

/// Explains why no node was eligible for a call: names the requested method, and why each known
/// node was excluded.
///
/// For an unsent call ([`Call::why`](crate::Call::why)), the report may also list eligible
/// nodes. `Display` is one sentence that names up to three nodes; `{:#}` adds one line per node, up
/// to 256 lines. One pointer wide.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CandidateReport(Box<CandidateReportInner>);

#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct CandidateReportInner {
    service: Box<str>,
    method: Box<str>,
    /// The known method with a similar name.
    suggestion: Option<Box<str>>,
    /// An error that prevents the call regardless of which nodes exist.
    fatal_error: Option<Box<str>>,
    /// The fatal error is a whole message, about a quorum.
    is_rejected_quorum: bool,
    /// The rejected quorum is `at_least(0)`, which is a bug of the caller and not an outage.
    is_zero_quorum: bool,
    nodes: NodeReasons,
    /// The number of eligible nodes.
    eligible_count: usize,
    tried_addresses: NodeReasons,
    /// This node has joined although some addresses failed.
    joined: bool,
    /// This node has never found a peer, although a remote node could have served the call.
    has_no_peers: bool,
    /// A message that names this node's realm, where a wrong realm may be the cause.
    realm: Option<Box<str>>,
    /// A message that says how long the call waited and which nodes are missing.
    waited: Option<Box<str>>,
    /// The message of the actor's loader, if its failure has rejected the call.
    activation_failure: Option<Box<str>>,
    /// The message of a report that was deserialized, and so has lost its other fields.
    deserialized_message: Option<Box<str>>,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct NodeReasons {
    pairs: Vec<(Box<str>, Box<str>)>,
    omitted: usize,
    /// Nodes that have the service, which a message lists before unrelated ones.
    providers: Vec<Box<str>>,
}

impl CandidateReport {
    /// Creates an explanation for `service.method`, without reasons yet.
    pub(crate) fn new(service: &str, method: &str) -> Self {
        Self(Box::new(CandidateReportInner {
            service: service.into(),
            method: method.into(),
            ..CandidateReportInner::default()
        }))
    }

    /// Creates the report of an error that was deserialized.
    pub(super) fn from_deserialized_message(message: &str) -> Self {
        let mut report = Self::new("", "");
        report.0.deserialized_message = Some(message.into());
        report
    }

    /// Adds a known node, and the reason that excluded it: `lacks the tag db`.
    pub(crate) fn node(mut self, name: &str, reason: &str) -> Self {
        self.0.nodes.add_by_name(name, reason);
        self
    }

    /// Adds an eligible node.
    pub(crate) fn eligible_node(mut self, name: &str) -> Self {
        self.0.eligible_count += 1;
        self.node(name, ELIGIBLE_LABEL)
    }

    /// Marks a node as one that has the service.
    pub(crate) fn provider(mut self, name: &str) -> Self {
        if self.0.nodes.providers.len() < MAX_LISTED {
            self.0.nodes.providers.push(name.into());
        }
        self
    }

    /// Sets an error that prevents the call on any node, such as a tag that no configured node has.
    pub(crate) fn with_fatal_error(mut self, text: &str) -> Self {
        self.0.fatal_error = Some(text.into());
        self
    }

    /// Sets the message of a quorum that is rejected although some nodes may be eligible.
    pub(crate) fn with_rejected_quorum(mut self, message: &str) -> Self {
        self.0.is_rejected_quorum = true;
        self.with_fatal_error(message)
    }

    /// Sets the message of a quorum that is rejected because it requires no success.
    pub(crate) fn with_zero_quorum(mut self) -> Self {
        self.0.is_zero_quorum = true;
        self.with_rejected_quorum(
            "quorum of 0 rejected before any call was sent: it would prove nothing; use \
             `at_least(1)` or more",
        )
    }

    pub(crate) fn is_zero_quorum(&self) -> bool {
        self.0.is_zero_quorum
    }

    /// Suggests the method `name`, which has a similar name. No known node serves the requested
    /// method.
    #[cfg(feature = "json")]
    pub(crate) fn suggestion(mut self, name: &str) -> Self {
        self.0.suggestion = Some(name.into());
        self
    }

    /// Whether no node can ever match.
    pub(crate) fn has_fatal_error(&self) -> bool {
        self.0.fatal_error.is_some()
    }

    /// Adds nodes whose attempts failed. The outcome replaces the node's earlier reason.
    pub(crate) fn with_attempts(mut self, log: &AttemptLog) -> Self {
        for attempt in log.attempts() {
            self.set_reason(&attempt.name, &attempt.outcome.to_string());
        }
        self
    }

    /// Like [`node`](Self::node), but replaces the earlier reason of the node.
    pub(crate) fn set_reason(&mut self, name: &str, reason: &str) {
        match self.0.nodes.pairs.iter_mut().find(|(known, _)| **known == *name) {
            Some((_, known)) => *known = reason.into(),
            None => self.0.nodes.add_by_name(name, reason),
        }
    }

    /// Adds an address that this node tried while it is still joining, and the result: `connection
    /// refused`.
    pub(crate) fn tried_address(mut self, address: &str, reason: &str) -> Self {
        self.0.tried_addresses.add(address, reason);
        self
    }

    /// Adds an address whose node did not become a member of this cluster, and the reason, such as
    /// a different cluster secret.
    pub(crate) fn failed_address(mut self, address: &str, reason: &str) -> Self {
        self.0.joined = true;
        self.tried_address(address, reason)
    }

    /// Records that this node has joined, but has never found a peer that might be a candidate.
    pub(crate) fn with_no_peers(mut self) -> Self {
        self.0.has_no_peers = true;
        self
    }

    /// Names the realm of this node, and the `others` that have nodes on this machine.
    pub(crate) fn with_realms(mut self, own: &str, others: &[String]) -> Self {
        let mut text = format!("this node's realm is `{own}`");
        if !others.is_empty() {
            let names = others.iter().map(|other| format!("`{other}`"));
            text += ", but nodes on this machine use ";
            text += &abridged(names, others.len(), MAX_NAMES_IN_MESSAGE);
        }
        self.0.realm = Some(text.into());
        self
    }

    /// Records that the call waited before it failed: `waited 2.0 s for a provider`.
    pub(crate) fn waited(mut self, text: &str) -> Self {
        self.0.waited = Some(text.into());
        self
    }

    pub(crate) fn with_activation_failure(mut self, cause: Option<Box<str>>) -> Self {
        self.0.activation_failure = cause;
        self
    }

    pub(super) fn activation_failure(&self) -> Option<&str> {
        self.0.activation_failure.as_deref()
    }

    /// Known nodes (at most 256): first the eligible nodes, labelled `can be asked`, then the
    /// others, each with the reason for its exclusion. Both groups are sorted by name.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.nodes.iter()
    }

    /// The number of known eligible nodes. Zero if the report explains a failure.
    pub fn askable(&self) -> usize {
        if self.0.fatal_error.is_some() { 0 } else { self.0.eligible_count }
    }

    /// Addresses (at most 256) that this node tried without success while joining the cluster or
    /// discovering more nodes, each with the reason.
    #[cfg(any(test, feature = "testing"))]
    pub fn tried(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.tried_addresses.iter()
    }

    fn write_reasons(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CandidateReportInner { service, method, suggestion, fatal_error, nodes, .. } = &*self.0;
        let CandidateReportInner { eligible_count, tried_addresses, joined, has_no_peers, .. } =
            &*self.0;
        let dot = if method.is_empty() { "" } else { "." };
        let requested = fmt::from_fn(|f| match suggestion {
            None => write!(f, "`{service}{dot}{method}`"),
            Some(name) => write!(f, "`{service}{dot}{method}` (did you mean `{}`?)", Safe(name)),
        });
        if let Some(error) = fatal_error {
            if !self.0.is_rejected_quorum {
                write!(f, "no eligible node for {requested}: ")?;
            }
            f.write_str(error)?;
            return if f.alternate() { nodes.write_lines(f) } else { Ok(()) };
        }
        if *eligible_count > 0 {
            match nodes.total() {
                1 => f.write_str("the only known node is")?,
                known => write!(f, "{eligible_count} of {known} known nodes")?,
            }
            write!(f, " eligible for {requested}: ")?;
            return nodes.write(f);
        }
        if tried_addresses.total() > 0 && !joined {
            write!(
                f,
                "no eligible node for {requested}: this node is still joining the cluster; \
                 check the seeds and the cluster secret (`cookie`); tried "
            )?;
            tried_addresses.write(f)?;
            return if f.alternate() { nodes.write_lines(f) } else { Ok(()) };
        }

        match nodes.total() {
            0 => write!(
                f,
                "no eligible node for {requested}: no node is known; serve `{service}` \
                 locally, or add a seed to join a cluster"
            )?,
            1 => write!(f, "the only known node is not eligible for {requested}: ")?,
            known => write!(f, "none of the {known} known nodes is eligible for {requested}: ")?,
        }
        nodes.write(f)?;

        if !*has_no_peers && tried_addresses.total() == 0 {
            return Ok(());
        }
        f.write_str(if f.alternate() { "\n  " } else { "; " })?;
        match (has_no_peers, tried_addresses.total()) {
            (true, 0) => return f.write_str(NO_PEERS),
            (true, _) => write!(f, "{NO_PEERS}, tried: ")?,
            (false, _) => f.write_str("tried without success: ")?,
        }
        tried_addresses.write(f)
    }
}

impl fmt::Display for CandidateReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(deserialized_message) = &self.0.deserialized_message {
            return Safe(deserialized_message).fmt(f);
        }
        self.write_reasons(f)?;
        let separator = if f.alternate() { "\n  " } else { "; " };
        let mut remarks = self.0.realm.iter().chain(&self.0.waited);
        remarks.try_for_each(|remark| write!(f, "{separator}{remark}"))
    }
}

impl NodeReasons {
    fn add(&mut self, name: &str, reason: &str) {
        if self.pairs.len() < MAX_LISTED {
            self.pairs.push((name.into(), reason.into()));
        } else {
            self.omitted = self.omitted.saturating_add(1);
        }
    }

    /// Inserts a node in name order, so that truncation keeps the alphabetically first names.
    /// Eligible nodes come before all others.
    fn add_by_name(&mut self, name: &str, reason: &str) {
        let sort_key = (reason != ELIGIBLE_LABEL, name);
        let before = |(name, reason): &(Box<str>, Box<str>)| {
            (**reason != *ELIGIBLE_LABEL, &**name) <= sort_key
        };
        let at = self.pairs.partition_point(before);
        self.pairs.insert(at, (name.into(), reason.into()));
        if self.pairs.len() > MAX_LISTED {
            self.pairs.truncate(MAX_LISTED);
            self.omitted = self.omitted.saturating_add(1);
        }
    }

    fn total(&self) -> usize {
        self.pairs.len().saturating_add(self.omitted)
    }

    fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, reason)| (&**name, &**reason))
    }

    /// Like `iter`, but with the reasons as `Display` shows them.
    fn displayed(&self) -> impl Iterator<Item = (&str, &str)> {
        self.iter().map(|(name, reason)| match reason {
            ELIGIBLE_LABEL => (name, "eligible"),
            _ => (name, reason),
        })
    }

    /// Writes the first few nodes on one line; with `{:#}`, also one line per node below it.
    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut nodes = Vec::from_iter(self.displayed());
        nodes.sort_by_key(|(name, reason)| {
            *reason != "eligible" && !self.providers.iter().any(|provider| **provider == **name)
        });
        let nodes = nodes.iter().map(|(name, reason)| format!("{} ({})", Safe(name), Safe(reason)));
        f.write_str(&abridged(nodes, self.total(), MAX_NAMES_IN_MESSAGE))?;
        if f.alternate() { self.write_lines(f) } else { Ok(()) }
    }

    fn write_lines(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, reason) in self.displayed() {
            write!(f, "\n  {}: {}", Safe(name), Safe(reason))?;
        }
        match self.omitted {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

/// Lists at most `limit` of `total` items, and counts the rest: `a, b, c and 2 more`.
pub(crate) fn abridged(items: impl Iterator<Item = String>, total: usize, limit: usize) -> String {
    let listed = Vec::from_iter(items.take(limit)).join(", ");
    if total > limit { format!("{listed} and {} more", total - limit) } else { listed }
}

/// A multicast call had no target, so nothing was sent. Contains the reason.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NoTarget(pub CandidateReport);

impl fmt::Display for NoTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for NoTarget {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidate_report_suggests_a_seed_when_no_node_is_known() {
        assert_eq!(
            CandidateReport::new("Users", "find").to_string(),
            "no eligible node for `Users.find`: no node is known; serve `Users` locally, or add \
             a seed to join a cluster"
        );
    }

    #[test]
    fn candidate_report_names_three_nodes_and_lists_all_in_the_long_form() {
        let mut why = CandidateReport::new("Users", "find").node("a@h", "lacks the tag db");
        assert_eq!(
            why.to_string(),
            "the only known node is not eligible for `Users.find`: a@h (lacks the tag db)"
        );
        for name in ["b@h", "c@h", "d@h"] {
            why = why.node(name, "does not serve it");
        }
        let sentence = "none of the 4 known nodes is eligible for `Users.find`: a@h (lacks the \
            tag db), b@h (does not serve it), c@h (does not serve it) and 1 more";
        assert_eq!(NoTarget(why.clone()).to_string(), sentence);
        assert_eq!(
            format!("{:#}", NoTarget(why.clone())),
            format!(
                "{sentence}\n  a@h: lacks the tag db\n  b@h: does not serve it\
                 \n  c@h: does not serve it\n  d@h: does not serve it"
            )
        );
        assert_eq!(why.nodes().len(), 4);
    }

    #[test]
    fn candidate_report_sentence_names_only_the_fault_when_there_is_one() {
        let why = CandidateReport::new("Users", "find")
            .node("a@h", "lacks &db")
            .with_fatal_error("no such tag");
        assert_eq!(why.to_string(), "no eligible node for `Users.find`: no such tag");
        assert!(format!("{why:#}").ends_with("\n  a@h: lacks &db"));
    }

    #[test]
    fn attempt_outcome_replaces_the_earlier_reason_of_its_node() {
        use crate::call::error::attempt::Executed;
        use crate::call::error::attempt::tests::attempt;
        let mut log = AttemptLog::from(attempt("a@h", Executed::No));
        log.push(attempt("b@h", Executed::No));
        let why = CandidateReport::new("Users", "find")
            .node("b@h", "is shutting down")
            .with_attempts(&log);
        let reason = "unreachable: no route to host";
        assert_eq!(why.nodes().collect::<Vec<_>>(), [("a@h", reason), ("b@h", reason)]);
    }

    #[test]
    fn candidate_report_sorts_nodes_by_name() {
        let names = |why: &CandidateReport| {
            why.nodes().map(|(name, _)| name.to_owned()).collect::<Vec<_>>()
        };
        let why = ["c@h", "a@h", "d@h", "b@h"]
            .into_iter()
            .fold(CandidateReport::new("S", "m"), |why, name| why.node(name, "down"));
        assert_eq!(names(&why), ["a@h", "b@h", "c@h", "d@h"]);
        assert!(why.to_string().contains(": a@h (down), b@h (down), c@h (down) and 1 more"));
        // The list keeps the first nodes in name order, regardless of insertion order.
        let why = (0..300)
            .rev()
            .fold(CandidateReport::new("S", "m"), |why, i| why.node(&format!("n{i:03}"), "down"));
        assert_eq!((why.nodes().next(), why.nodes().len()), (Some(("n000", "down")), MAX_LISTED));
    }

    #[test]
    fn candidate_report_names_the_tried_seeds_instead_of_nodes_while_joining() {
        let why = CandidateReport::new("Users", "find")
            .node("web@h", "does not serve it")
            .tried_address("10.0.0.1:9443", "connection refused");
        let sentence = "no eligible node for `Users.find`: this node is still joining the \
            cluster; check the seeds and the cluster secret (`cookie`); tried 10.0.0.1:9443 \
            (connection refused)";
        assert_eq!(why.to_string(), sentence);
        assert_eq!(
            format!("{why:#}"),
            format!("{sentence}\n  10.0.0.1:9443: connection refused\n  web@h: does not serve it")
        );
        assert_eq!(why.tried().next(), Some(("10.0.0.1:9443", "connection refused")));
    }

    #[test]
    fn candidate_report_ends_with_the_addresses_whose_nodes_did_not_join() {
        let why = CandidateReport::new("Users", "find")
            .node("web@h", "does not serve it")
            .failed_address("127.0.0.1:9443 on this machine", "it has another cookie");
        let sentence = "the only known node is not eligible for `Users.find`: web@h (does not \
            serve it)";
        let unmet = "tried without success: 127.0.0.1:9443 on this machine (it has another cookie)";
        assert_eq!(why.to_string(), format!("{sentence}; {unmet}"));
        let long = format!("{why:#}");
        assert!(long.starts_with(sentence) && long.contains(&format!("\n  {unmet}")), "{long}");
    }

    #[test]
    fn candidate_report_says_that_a_joined_node_has_met_no_other() {
        let why = CandidateReport::new("Users", "find")
            .node("web@h", "does not serve it")
            .with_no_peers();
        let sentence = "the only known node is not eligible for `Users.find`: web@h (does not \
            serve it); this node has found no other node in its realm";
        assert_eq!(why.to_string(), sentence);
        let why = why.failed_address("10.0.0.1:9443", "timed out after 3s");
        let tried = "tried: 10.0.0.1:9443 (timed out after 3s)";
        assert_eq!(why.to_string(), format!("{sentence}, {tried}"));
        let long = format!("{why:#}");
        assert!(
            long.contains(&format!("\n  this node has found no other node in its realm, {tried}"))
        );
        // While the node is joining, no other reason is added.
        let why =
            CandidateReport::new("Users", "find").tried_address("10.0.0.1:9443", "no answer yet");
        assert_eq!(why.clone().with_no_peers().to_string(), why.to_string());
    }

    #[test]
    fn candidate_report_ends_with_the_time_waited() {
        let why = CandidateReport::new("Users", "find").node("web@h", "does not serve it");
        let why = why.waited("waited 2.0 s for a provider");
        assert_eq!(
            why.to_string(),
            "the only known node is not eligible for `Users.find`: web@h (does not serve it); \
             waited 2.0 s for a provider"
        );
        assert!(format!("{why:#}").ends_with("\n  waited 2.0 s for a provider"));
    }

    #[test]
    fn candidate_report_lists_eligible_nodes_first() {
        let why = CandidateReport::new("Users", "find").eligible_node("b@h");
        assert_eq!(
            why.to_string(),
            "the only known node is eligible for `Users.find`: b@h (eligible)"
        );
        let why = why.node("a@h", "lacks &db");
        let sentence = "1 of 2 known nodes eligible for `Users.find`: b@h (eligible), a@h (lacks \
            &db)";
        assert_eq!(why.to_string(), sentence);
        assert_eq!(format!("{why:#}"), format!("{sentence}\n  b@h: eligible\n  a@h: lacks &db"));
        assert_eq!((why.askable(), why.with_fatal_error("no such tag").askable()), (1, 0));
    }

    #[cfg(feature = "json")]
    #[test]
    fn candidate_report_shows_the_suggested_method_name() {
        let why = CandidateReport::new("Users", "fnd")
            .suggestion("Users.find")
            .node("a@h", "does not serve it");
        assert_eq!(
            why.to_string(),
            "the only known node is not eligible for `Users.fnd` (did you mean `Users.find`?): \
             a@h (does not serve it)"
        );
    }

    #[test]
    fn candidate_report_lists_256_nodes_and_counts_the_rest() {
        let why = (0..300)
            .fold(CandidateReport::new("S", "m"), |why, i| why.node(&format!("n{i}"), "down"));
        assert_eq!(why.nodes().len(), MAX_LISTED);
        assert!(why.to_string().contains("300 known nodes"), "{why}");
        assert!(format!("{why:#}").ends_with("\n  and 44 more"), "{why:#}");
        assert_eq!(size_of::<CandidateReport>(), size_of::<usize>());
    }
}
