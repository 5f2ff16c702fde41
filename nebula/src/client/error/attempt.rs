#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
//! One attempt of a call on one node: the node, the phase it reached, and whether the method may
//! have run.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::STREAMING_CALLS;
use macula::text::Safe;

use crate::client::reply::NodeRef;
use crate::cluster::node_ref::Path;
use crate::status::Status;

/// One attempt of a call on one node.
///
/// `Display` is one line: the node, the path, the phase, the time taken and the outcome.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Attempt {
    /// The node that was asked, or `None` when no node was involved (a service called in process
    /// without a node, or a name that was not resolved).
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
    /// Creates an attempt on `node` that has ended.
    pub(crate) fn ended(
        node: &NodeRef,
        path: Path,
        elapsed: Duration,
        (phase, outcome, executed): (Phase, Outcome, Executed),
    ) -> Self {
        let (node, name) = (node.node(), Arc::clone(&node.name));
        Self { node, name, path, phase, elapsed, outcome, executed }
    }

    /// Creates an attempt of which nothing was sent. `by` is the node that was to send it, if there
    /// is one.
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

    /// Whether its time was over while it waited on the node.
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

/// The phase that an attempt reached, in the order of a call.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Phase {
    /// Finding the node's address.
    Resolve,
    /// Connecting, and authenticating in the realm.
    Dial,
    /// Waiting in a send queue here or for admission there.
    Queue,
    /// The method was admitted and may be running.
    Run,
    /// A reply was on its way.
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
    /// No connection could be opened; the text is the reason.
    Unreachable(Box<str>),
    /// The node had no room for one more call.
    Overloaded,
    /// This node has as many calls with streams to that one as it may, so nothing was sent.
    TooManyStreams,
    /// The service there takes no calls now: it is paused or drained, or its node is shutting down.
    Draining,
    /// The node does not serve the method (any more).
    NotServed,
    /// The node serves another shape of the method.
    Incompatible,
    /// The node refuses this caller, with its reason if it sent one.
    Denied(Option<Status>),
    /// The arguments are over the limit.
    RequestTooLarge,
    /// The reply is over the limit.
    ReplyTooLarge,
    /// The method panicked.
    Panicked,
    /// The connection ended while the call was under way; the text is the reason.
    Reset(Box<str>),
    /// The deadline passed.
    TimedOut,
    /// The method exceeded the time limit of its service, and was stopped.
    Overran,
    /// The method began, and was stopped before it returned: its service ended there, or moved to
    /// another node.
    Stopped,
    /// Nothing has moved on a stream for longer than its `idle` limit.
    Idle,
    /// The caller no longer waited for the reply.
    Cancelled,
    /// The reply could not be decoded; the text is the reason.
    Malformed(Box<str>),
    /// The arguments, or a header, could not be encoded here, so nothing was sent; the text is the
    /// reason.
    Unwritable(Box<str>),
    /// The stream that the method takes has failed; the text is the reason.
    InputFailed(Box<str>),
    /// The node could not decode the arguments; the text is the reason.
    Unreadable(Box<str>),
    /// This node cannot decode the replies of the method on that node, so it was not run; the text
    /// is the reason.
    UnreadableReply(Box<str>),
    /// The arguments, in JSON, do not fit the method; the text is the reason.
    Untaken(Box<str>),
    /// The method ran, but the node could not encode its reply; the text is the reason.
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
    /// It did not run and will not: nothing was sent, or the node refused it.
    #[default]
    No,
    /// It ran, at least in part.
    Yes,
    /// It was sent, and no reply shows whether it ran.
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
