//! One attempt of a call on one node: the node, the phase it reached, and whether the method may
//! have run.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::STREAMING_CALLS;
use nebula_util::text::Safe;

use crate::cluster::logic::snapshot::{NodeRef, Path};
use crate::contract::status::Status;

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

/// How an attempt has ended.
pub(crate) struct Ending {
    pub(crate) phase: Phase,
    pub(crate) outcome: Outcome,
    pub(crate) executed: Executed,
}

impl Attempt {
    /// Creates a finished attempt on `node`.
    pub(crate) fn finished(node: &NodeRef, path: Path, elapsed: Duration, ending: Ending) -> Self {
        let Ending { phase, outcome, executed } = ending;
        let name = Arc::clone(&node.name);
        Self { node: node.known_id(), name, path, phase, elapsed, outcome, executed }
    }

    /// Creates an attempt that sent nothing. `caller` is the calling node, if any.
    pub(crate) fn unsent(caller: Option<&NodeRef>, elapsed: Duration, outcome: Outcome) -> Self {
        Self {
            node: caller.and_then(NodeRef::known_id),
            name: caller.map_or_else(|| "".into(), |caller| Arc::clone(&caller.name)),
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
    /// The handler [declined](crate::guide::routing#declining-a-call) the call. Holds the message of
    /// its error.
    HandlerDeclined(Box<str>),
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
    /// A bridge or a hub forwarded the call and got no reply. Holds the reason.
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
    /// The caller cancelled the call.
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
    /// The method's reply matched [`failover_if`](crate::Call::failover_if).
    Declined,
    /// The attempt was cancelled because it exceeded the
    /// [straggler budget](crate::Options::straggler_budget).
    OverBudget,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) => write!(f, "unreachable: {}", Safe(why)),
            Self::Overloaded => f.write_str("overloaded"),
            Self::TooManyStreams => write!(f, "limit of {STREAMING_CALLS} open streams reached"),
            Self::Draining => f.write_str("is not accepting calls"),
            Self::HandlerDeclined(why) => write!(f, "declined the call: {}", Safe(why)),
            Self::NotServed => f.write_str("does not serve the method"),
            Self::Incompatible => f.write_str("serves a different signature of the method"),
            Self::Denied(None) => f.write_str("denied"),
            Self::Denied(Some(status)) => write!(f, "denied: {status}"),
            Self::RequestTooLarge => f.write_str("the arguments are too large"),
            Self::ReplyTooLarge => f.write_str("the reply is too large"),
            Self::Panicked => f.write_str("the method panicked"),
            Self::Reset(why) => write!(f, "connection lost: {}", Safe(why)),
            Self::LostBeyond(why) => write!(f, "forwarded, but got no reply: {}", Safe(why)),
            Self::TimedOut => f.write_str("timed out"),
            Self::Overran => f.write_str("aborted at the service's time limit"),
            Self::Stopped => f.write_str("aborted before it returned"),
            Self::Idle => f.write_str("stream idle timeout expired"),
            Self::Cancelled => f.write_str("cancelled"),
            Self::Declined => f.write_str("the reply matched `failover_if`"),
            Self::OverBudget => f.write_str("cancelled: the straggler budget is exhausted"),
            Self::Malformed(why) => write!(f, "cannot decode the reply: {}", Safe(why)),
            Self::Unwritable(why) => write!(f, "cannot send the call: {}", Safe(why)),
            Self::InputFailed(why) => write!(f, "input stream failed: {}", Safe(why)),
            Self::Unreadable(why) => write!(f, "cannot decode the arguments: {}", Safe(why)),
            Self::UnreadableReply(why) => write!(f, "incompatible reply type: {}", Safe(why)),
            Self::Untaken(why) => write!(f, "invalid arguments: {}", Safe(why)),
            Self::ReplyUnwritable(why) => write!(f, "cannot encode the reply: {}", Safe(why)),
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
    /// Combines two attempts, with the precedence `Yes` > `Unknown` > `No`.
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

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use macula::identity::NodeId;

    use super::*;
    use crate::call::error::attempt::{Outcome, Phase};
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
}
