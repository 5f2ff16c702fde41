//! One attempt of a call on one node: the node, the phase it reached, and whether the method may
//! have run.
//!
//! Also the attempt log of a failed call.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::STREAMING_CALLS;
use macula::text::Safe;

use crate::client::method::CalledMethod;
use crate::client::reply::NodeRef;
use crate::cluster::logic::snapshot::Path;
use crate::status::Status;

/// One attempt of a call on one node.
///
/// `Display` is one line: the node, the path, the phase, the time taken and the outcome.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Attempt {
    /// The target node, or `None` if no node was involved (an in-process service without a node, or
    /// an unresolved name).
    pub node: Option<NodeId>,
    /// The node's name, for display.
    pub name: Arc<str>,
    /// The path over which the bytes travelled, or would have travelled.
    pub path: Path,
    /// The phase that the attempt reached.
    pub phase: Phase,
    /// The time from the start of this attempt to its end.
    pub elapsed: Duration,
    /// The result of the attempt.
    pub outcome: Outcome,
    /// Whether the method ran in this attempt.
    pub executed: Executed,
}

impl Attempt {
    /// Creates a finished attempt on `node`.
    pub(crate) fn ended(
        node: &NodeRef,
        path: Path,
        elapsed: Duration,
        (phase, outcome, executed): (Phase, Outcome, Executed),
    ) -> Self {
        let (node, name) = (node.node(), Arc::clone(&node.name));
        Self { node, name, path, phase, elapsed, outcome, executed }
    }

    /// Creates an attempt that sent nothing. `by` is the calling node, if any.
    pub(crate) fn unsent(by: Option<&NodeRef>, elapsed: Duration, outcome: Outcome) -> Self {
        Self {
            node: by.and_then(NodeRef::node),
            name: by.map_or_else(|| "".into(), |by| Arc::clone(&by.name)),
            path: Path::Local,
            phase: Phase::Resolve,
            elapsed,
            outcome,
            executed: Executed::No,
        }
    }

    /// Whether the attempt timed out while queued on the node.
    pub(crate) fn was_queued(&self) -> bool {
        (self.phase, &self.outcome, self.executed)
            == (Phase::Queue, &Outcome::TimedOut, Executed::No)
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, phase, elapsed, outcome, executed, .. } = self;
        let name = Safe(&self.name);
        write!(f, "{name} ({path}), {phase} phase, after {elapsed:.1?}: {outcome}; {executed}")
    }
}

/// The phase that an attempt reached, in chronological order.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Phase {
    /// Finding the node's address.
    Resolve,
    /// Connecting, and authenticating in the realm.
    Dial,
    /// Waiting in a local send queue, or for admission on the target node.
    Queue,
    /// The method was admitted and may be running.
    Run,
    /// A reply was in transit.
    Reply,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Resolve => "resolve",
            Self::Dial => "dial",
            Self::Queue => "queue",
            Self::Run => "run",
            Self::Reply => "reply",
        })
    }
}

/// The reason why an attempt ended without a usable reply.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Outcome {
    /// No connection could be opened. Holds the reason.
    Unreachable(Box<str>),
    /// The node had no capacity for another call.
    Overloaded,
    /// This node has reached its limit of streaming calls to the target node, so nothing was sent.
    TooManyStreams,
    /// The service is not accepting calls: it is paused or drained, or its node is shutting down.
    Draining,
    /// The node does not serve the method (any more).
    NotServed,
    /// The node serves a different signature of the method.
    Incompatible,
    /// The node rejected this caller. Holds the reason, if the node sent one.
    Denied(Option<Status>),
    /// The arguments are over the limit.
    RequestTooLarge,
    /// The reply is over the limit.
    ReplyTooLarge,
    /// The method panicked.
    Panicked,
    /// The connection closed while the call was in flight. Holds the reason.
    Reset(Box<str>),
    /// The node is a bridge that forwarded the call and got no reply. Holds the reason.
    LostBeyond(Box<str>),
    /// The deadline passed.
    TimedOut,
    /// The method exceeded the time limit of its service, and was stopped.
    Overran,
    /// The method started but was aborted, because its service stopped on that node or moved to
    /// another node.
    Stopped,
    /// A stream made no progress for longer than its `idle` timeout.
    Idle,
    /// The caller stopped waiting for the reply.
    Cancelled,
    /// The reply could not be decoded. Holds the reason.
    Malformed(Box<str>),
    /// The arguments or a header could not be encoded locally, so nothing was sent. Holds the
    /// reason.
    Unwritable(Box<str>),
    /// The method's input stream failed. Holds the reason.
    InputFailed(Box<str>),
    /// The node could not decode the arguments. Holds the reason.
    Unreadable(Box<str>),
    /// This node cannot decode the target node's replies, so the method was not run. Holds the
    /// reason.
    UnreadableReply(Box<str>),
    /// The JSON arguments do not match the method. Holds the reason.
    Untaken(Box<str>),
    /// The method ran, but the node could not encode its reply. Holds the reason.
    ReplyUnwritable(Box<str>),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) => write!(f, "unreachable: {}", Safe(why)),
            Self::Overloaded => f.write_str("overloaded"),
            Self::TooManyStreams => write!(f, "{STREAMING_CALLS} streams to it are open"),
            Self::Draining => f.write_str("takes no calls now"),
            Self::NotServed => f.write_str("does not serve the method"),
            Self::Incompatible => f.write_str("serves another shape of the method"),
            Self::Denied(None) => f.write_str("denied"),
            Self::Denied(Some(status)) => write!(f, "denied: {status}"),
            Self::RequestTooLarge => f.write_str("the arguments are too large"),
            Self::ReplyTooLarge => f.write_str("the reply is too large"),
            Self::Panicked => f.write_str("the method panicked"),
            Self::Reset(why) => write!(f, "connection lost: {}", Safe(why)),
            Self::LostBeyond(why) => write!(f, "passed on, and lost: {}", Safe(why)),
            Self::TimedOut => f.write_str("timed out"),
            Self::Overran => f.write_str("stopped, since it took longer than the service allows"),
            Self::Stopped => f.write_str("stopped before it returned"),
            Self::Idle => f.write_str("nothing has moved on the stream for too long"),
            Self::Cancelled => f.write_str("cancelled"),
            Self::Malformed(why) => write!(f, "not understood: {}", Safe(why)),
            Self::Unwritable(why) => write!(f, "cannot be sent: {}", Safe(why)),
            Self::InputFailed(why) => write!(f, "its input has failed: {}", Safe(why)),
            Self::Unreadable(why) => write!(f, "the arguments cannot be read there: {}", Safe(why)),
            Self::UnreadableReply(why) => write!(f, "its reply cannot be read here: {}", Safe(why)),
            Self::Untaken(why) => write!(f, "does not take the arguments: {}", Safe(why)),
            Self::ReplyUnwritable(why) => {
                write!(f, "the reply cannot be written there: {}", Safe(why))
            }
        }
    }
}

/// Whether a method ran. `Yes` and `No` are proven, never guessed.
///
/// `Display` writes `did not run`, `ran` or `may have run`.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum Executed {
    /// The method did not run and will not: nothing was sent, or the node rejected the call.
    #[default]
    No,
    /// The method ran, at least in part.
    Yes,
    /// The call was sent, and no reply shows whether the method ran.
    Unknown,
}

impl Executed {
    /// Combines two attempts: `Yes` over `Unknown` over `No`.
    pub(crate) fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Yes, _) | (_, Self::Yes) => Self::Yes,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::No, Self::No) => Self::No,
        }
    }
}

impl fmt::Display for Executed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::No => "did not run",
            Self::Yes => "ran",
            Self::Unknown => "may have run",
        })
    }
}

/// The number of attempts that a log keeps: as many as a call may make, and as many hedges. Later
/// attempts are counted, and whether they ran the method is kept.
pub(crate) const MAX_KEPT: usize = 64;

/// The attempts behind a failed call, oldest first; empty when nothing was sent.
///
/// One pointer wide, no allocation while empty, at most 64 attempts. `Display` writes one line per
/// attempt, each preceded by a line break and an indent. Attempts that differ only in their duration
/// share the line of the first one.
///
/// Two logs are equal if their attempts are equal.
#[derive(Clone, Default)]
pub struct AttemptLog(Option<Box<KeptAttempts>>);

#[derive(Clone, Default)]
struct KeptAttempts {
    attempts: Vec<Attempt>,
    /// Attempts over the bound.
    left_out: usize,
    executed: Executed,
    /// No retry followed, because the node's retry budget was exhausted.
    lacks_budget: bool,
    /// The service and method that were called: `Users.find`.
    method: Option<Box<str>>,
    /// The message of an error that was deserialized, and so has lost its attempts.
    summary: Option<Box<str>>,
}

impl PartialEq for AttemptLog {
    fn eq(&self, other: &Self) -> bool {
        let left_out = |log: &Self| log.0.as_ref().map_or(0, |kept| kept.left_out);
        self.attempts() == other.attempts()
            && left_out(self) == left_out(other)
            && self.executed() == other.executed()
            && self.lacks_budget() == other.lacks_budget()
            && self.summary() == other.summary()
    }
}

impl Eq for AttemptLog {}

impl AttemptLog {
    /// The attempts kept, oldest first.
    pub fn attempts(&self) -> &[Attempt] {
        self.0.as_ref().map_or(&[], |kept| &kept.attempts)
    }

    /// Whether the method ran: `Yes` if it ran in any attempt, otherwise `Unknown` if it may have
    /// run, otherwise `No`. An empty log returns `No`.
    pub fn executed(&self) -> Executed {
        self.0.as_ref().map_or(Executed::No, |kept| kept.executed)
    }

    /// Creates the log of an error that was deserialized.
    pub(super) fn from_summary(summary: &str, executed: Executed) -> Self {
        let summary = Some(summary.into());
        Self(Some(Box::new(KeptAttempts { summary, executed, ..KeptAttempts::default() })))
    }

    pub(super) fn summary(&self) -> Option<&str> {
        self.0.as_ref()?.summary.as_deref()
    }

    /// Adds an attempt after the existing ones.
    pub(crate) fn push(&mut self, attempt: Attempt) {
        let kept = self.0.get_or_insert_default();
        kept.executed = kept.executed.or(attempt.executed);
        if kept.attempts.len() < MAX_KEPT {
            kept.attempts.push(attempt);
        } else {
            kept.left_out = kept.left_out.saturating_add(1);
        }
    }

    /// Records that no retry follows, because the node's retry budget is exhausted.
    pub(crate) fn set_lacks_budget(&mut self) {
        self.0.get_or_insert_default().lacks_budget = true;
    }

    pub(crate) fn lacks_budget(&self) -> bool {
        self.0.as_ref().is_some_and(|kept| kept.lacks_budget)
    }

    /// Takes the log of a call of this method. Errors name the method.
    #[cold]
    pub(crate) fn take(&mut self, method: &CalledMethod) -> Self {
        let (service, method) = method.names();
        let mut log = std::mem::take(self);
        log.0.get_or_insert_default().method = Some(format!("{service}.{method}").into());
        log
    }

    /// The service and method of the call, if they are known: `Users.find`.
    pub(crate) fn method(&self) -> Option<&str> {
        self.0.as_ref()?.method.as_deref()
    }

    /// Puts the attempts of `earlier` before the existing ones.
    pub(crate) fn prepend(&mut self, mut earlier: Self) {
        if let Some(later) = self.0.take() {
            let kept = earlier.0.get_or_insert_default();
            kept.executed = kept.executed.or(later.executed);
            kept.left_out = kept.left_out.saturating_add(later.left_out);
            for attempt in later.attempts {
                earlier.push(attempt);
            }
        }
        *self = earlier;
    }

    /// Whether the last attempt has this outcome.
    pub(crate) fn ends_with(&self, outcome: &Outcome) -> bool {
        self.attempts().last().is_some_and(|attempt| attempt.outcome == *outcome)
    }

    /// The name of the last node tried.
    pub(crate) fn last_name(&self) -> Option<&str> {
        self.attempts().last().map(|attempt| &*attempt.name)
    }
}

impl From<Attempt> for AttemptLog {
    fn from(attempt: Attempt) -> Self {
        let mut log = Self::default();
        log.push(attempt);
        log
    }
}

impl fmt::Display for AttemptLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(kept) = &self.0 else { return Ok(()) };
        for (index, attempt) in kept.attempts.iter().enumerate() {
            let is_alike =
                |other: &&Attempt| **other == Attempt { elapsed: other.elapsed, ..attempt.clone() };
            if kept.attempts.iter().take(index).any(|earlier| is_alike(&earlier)) {
                continue;
            }
            write!(f, "\n  {}. {attempt}", index + 1)?;
            if let times @ 2.. = kept.attempts.iter().filter(is_alike).count() {
                write!(f, " ({times} times)")?;
            }
        }
        match kept.left_out {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

impl fmt::Debug for AttemptLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.summary()).entries(self.attempts()).finish()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use macula::identity::NodeId;

    use super::*;
    use crate::client::error::attempt::{Outcome, Phase};
    use crate::cluster::logic::snapshot::Path;

    pub(crate) fn attempt(name: &str, executed: Executed) -> Attempt {
        Attempt {
            node: Some(NodeId::from_bytes([7; 32])),
            name: name.into(),
            path: Path::Direct,
            phase: if executed == Executed::No { Phase::Dial } else { Phase::Run },
            elapsed: Duration::from_millis(12),
            outcome: match executed {
                Executed::No => Outcome::Unreachable("no route to host".into()),
                Executed::Yes => Outcome::Panicked,
                Executed::Unknown => Outcome::TimedOut,
            },
            executed,
        }
    }

    #[test]
    fn log_is_one_pointer_wide() {
        assert_eq!(size_of::<AttemptLog>(), size_of::<usize>());
    }

    #[test]
    fn log_combines_the_execution_of_all_attempts() {
        use Executed::{No, Unknown, Yes};
        let table: [(&[Executed], Executed); 7] = [
            (&[], No),
            (&[No, No], No),
            (&[No, Unknown], Unknown),
            (&[Unknown, No], Unknown),
            (&[Unknown, Yes, No], Yes),
            (&[Yes, Unknown], Yes),
            (&[Unknown, Unknown], Unknown),
        ];
        for (attempts, expected) in table {
            let mut log = AttemptLog::default();
            for executed in attempts {
                log.push(attempt("a", *executed));
            }
            assert_eq!(log.executed(), expected, "{attempts:?}");
        }
    }

    #[test]
    fn log_counts_attempts_over_its_bound() {
        let mut log = AttemptLog::default();
        for _ in 0..MAX_KEPT {
            log.push(attempt("a", Executed::No));
        }
        log.push(attempt("late", Executed::Unknown));
        assert_eq!(log.attempts().len(), MAX_KEPT);
        assert_eq!(log.executed(), Executed::Unknown);
        assert!(log.to_string().ends_with("\n  and 1 more"), "{log}");

        let mut last = AttemptLog::from(attempt("b", Executed::Yes));
        last.prepend(log);
        assert_eq!(last.executed(), Executed::Yes);
        assert!(last.to_string().ends_with("\n  and 2 more"), "{last}");
    }

    #[test]
    fn prepend_to_a_full_log_adds_to_the_count_of_attempts_left_out() {
        let mut log = AttemptLog::default();
        for _ in 0..MAX_KEPT {
            log.push(attempt("a", Executed::No));
        }
        log.push(attempt("left out", Executed::Yes));
        log.prepend(AttemptLog::from(attempt("first", Executed::No)));
        assert_eq!(log.executed(), Executed::Yes);
        assert!(log.to_string().ends_with("\n  and 2 more"), "{log}");
    }

    #[test]
    fn earlier_attempts_come_first() {
        let mut log = AttemptLog::from(attempt("second", Executed::No));
        log.prepend(AttemptLog::from(attempt("first", Executed::Unknown)));
        assert_eq!(
            log.to_string(),
            "\n  1. first (direct), run phase, after 12.0ms: timed out; may have run\
             \n  2. second (direct), dial phase, after 12.0ms: unreachable: no route to host; \
             did not run"
        );
        let mut empty = AttemptLog::default();
        empty.prepend(log.clone());
        assert_eq!(empty, log);
        log.prepend(AttemptLog::default());
        assert_eq!(empty, log);
    }

    #[test]
    fn log_prints_attempts_once_when_they_differ_only_in_duration() {
        let mut log = AttemptLog::default();
        for (millis, name) in (1..).zip(["a", "b", "a", "a", "b"]) {
            let elapsed = Duration::from_millis(millis);
            log.push(Attempt { elapsed, ..attempt(name, Executed::No) });
        }
        log.push(attempt("a", Executed::Unknown));
        assert_eq!(
            log.to_string(),
            "\n  1. a (direct), dial phase, after 1.0ms: unreachable: no route to host; did not run \
             (3 times)\
             \n  2. b (direct), dial phase, after 2.0ms: unreachable: no route to host; did not run \
             (2 times)\
             \n  6. a (direct), run phase, after 12.0ms: timed out; may have run"
        );
        assert_eq!(log.attempts().len(), 6);
    }
}
