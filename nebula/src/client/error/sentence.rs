//! The error message of a failed call, including advice.

use std::fmt;

use macula::rpc::STREAMING_CALLS;
use macula::text::Safe;

use super::CallError;
use super::attempt::{Attempt, Executed, Outcome};
use super::attempt_log::AttemptLog;

impl<E: fmt::Display> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, E::fmt)
    }
}

impl<E> CallError<E> {
    /// Formats the message of a call failure. Writes nothing for the method's own error.
    pub(crate) fn sentence(&self) -> impl fmt::Display {
        fmt::from_fn(|f| self.write(f, |_, _| Ok(())))
    }

    fn write(
        &self,
        f: &mut fmt::Formatter<'_>,
        own: impl FnOnce(&E, &mut fmt::Formatter<'_>) -> fmt::Result,
    ) -> fmt::Result {
        let log = match self {
            Self::App(error) => return own(error, f),
            Self::NoProvider(why) => return fmt::Display::fmt(why, f),
            _ => self.log(),
        };
        if let Some(summary) = log.and_then(AttemptLog::summary) {
            return fmt::Display::fmt(&Safe(summary), f);
        }
        if let Some(method) = log.and_then(AttemptLog::method) {
            write!(f, "`{}`: ", Safe(method))?;
        }
        let node = Safe(log.and_then(AttemptLog::last_name).unwrap_or("the node asked"));
        let ran = self.executed();
        match self {
            Self::App(_) | Self::NoProvider(_) => {}
            Self::Deadline(log) if log.ends_with(&Outcome::Overran) => write!(
                f,
                "the method took longer on {node} than the service there allows, and was stopped{}",
                advice(ran)
            )?,
            Self::Deadline(log) if log.ends_with(&Outcome::Idle) => write!(
                f,
                "nothing has moved on the stream to or from {node} for as long as its `idle` limit \
                 or the default allows, so it has ended{}",
                advice(ran)
            )?,
            Self::Deadline(log) if log.attempts().last().is_some_and(Attempt::was_queued) => {
                write!(
                    f,
                    "the time was over while the call waited on {node}, and the method {ran}: if all places \
                 there are taken, perhaps by calls that wait for this one, raise `max_concurrent` or \
                 add nodes{}",
                    advice(ran)
                )?
            }
            Self::Deadline(_) => match log.and_then(AttemptLog::last_name) {
                Some(_) => write!(
                    f,
                    "no answer from {node} before the deadline, and the method {ran}: give it \
                     more time with `.timeout(..)`{}",
                    advice(ran)
                )?,
                None => f.write_str(
                    "the deadline passed before anything was sent, so the method did not run: \
                     give it more time with `.timeout(..)`",
                )?,
            },
            Self::Cancelled(_) => write!(
                f,
                "the call was cancelled before an answer came, and the method {ran}{}",
                advice(ran)
            )?,
            Self::Disconnected(log) if log.ends_with(&Outcome::Stopped) => write!(
                f,
                "the method was stopped on {node} before it returned, since its service ended there \
                 or moved to another node{}",
                advice(ran)
            )?,
            Self::Disconnected(log) => match log.attempts().last() {
                Some(Attempt { outcome: Outcome::LostBeyond(why), .. }) => write!(
                    f,
                    "{node} passed the call on and got no reply ({}), and the method {ran}{}",
                    Safe(why),
                    advice(ran)
                )?,
                _ => write!(
                    f,
                    "the connection to {node} failed, and the method {ran}{}",
                    advice(ran)
                )?,
            },
            Self::Overloaded { log, .. } if log.ends_with(&Outcome::TooManyStreams) => write!(
                f,
                "this node has {STREAMING_CALLS} calls with streams open to {node}, the most between \
                 two nodes, and the method {ran}: end some of them, or serve it on more nodes{}",
                advice(ran)
            )?,
            Self::Overloaded { retry_after, .. } => write!(
                f,
                "{node} is overloaded, and the method {ran}: try again in {retry_after:?}{}",
                advice(ran)
            )?,
            Self::Incompatible { ours, theirs, log } => match log.attempts().last() {
                Some(Attempt { outcome: Outcome::Unreadable(why), .. }) => write!(
                    f,
                    "{node} has other types for this method, which cannot take these arguments, and \
                     it {ran}: {}{}",
                    Safe(why),
                    type_advice(why)
                )?,
                Some(Attempt { outcome: Outcome::UnreadableReply(why), .. }) => write!(
                    f,
                    "{node} replies to this method with other types, which cannot be read here, and \
                     it {ran}: {}{}",
                    Safe(why),
                    type_advice(why)
                )?,
                _ => write!(
                    f,
                    "{node} serves another shape of this method (ours {ours}, theirs {theirs}), and \
                     it {ran}: build both sides from the same contract"
                )?,
            },
            Self::Denied(log) => match self.denial() {
                Some(status) if log.last_name() == Some("") => write!(
                    f,
                    "the call is refused before it is sent, and the method {ran}: {status}"
                )?,
                Some(status) => {
                    write!(f, "{node} refuses the call, and the method {ran}: {status}")?
                }
                None => write!(
                    f,
                    "{node} does not let this caller in, and the method {ran}: ask whoever runs \
                     it for permission"
                )?,
            },
            Self::TooLarge { limit, .. } => write!(
                f,
                "the {} more than {limit} bytes, and the method {ran}: split the data, or raise \
                 the limit on both sides",
                if self.reply_is_too_large() { "reply is" } else { "arguments are" },
            )?,
            Self::Panicked { message, .. } => write!(
                f,
                "the method panicked on {node}: {}; mend it there, and check what it had changed by \
                 then",
                Safe(message)
            )?,
            Self::Protocol(log) => match log.attempts().last().map(|attempt| &attempt.outcome) {
                Some(Outcome::Unwritable(why)) => {
                    write!(f, "the call cannot be sent, and the method {ran}: {}", Safe(why))?
                }
                Some(Outcome::InputFailed(why)) => write!(
                    f,
                    "the stream that the method takes has failed, and the method {ran} in part: {}",
                    Safe(why)
                )?,
                Some(Outcome::Unreadable(why)) => write!(
                    f,
                    "{node} could not read the arguments, and the method {ran}: {}; run the \
                     same release on both sides{}",
                    Safe(why),
                    advice(ran)
                )?,
                Some(Outcome::Untaken(why)) => write!(
                    f,
                    "{node} does not take these arguments, and the method {ran}: {}",
                    Safe(why)
                )?,
                Some(Outcome::ReplyUnwritable(why)) => write!(
                    f,
                    "{node} could not write the reply, and the method {ran}: {}; mend its \
                     `Serialize` or its headers{}",
                    Safe(why),
                    advice(ran)
                )?,
                Some(Outcome::Malformed(why)) => write!(
                    f,
                    "the answer of {node} could not be understood, and the method {ran}: {}{}{}",
                    Safe(why),
                    type_advice(why),
                    advice(ran)
                )?,
                _ => write!(
                    f,
                    "the answer of {node} could not be understood, and the method {ran}{}",
                    advice(ran)
                )?,
            },
        }
        if log.is_some_and(AttemptLog::lacks_budget) {
            f.write_str("; it was not tried again, since this node has spent its retry budget")?;
        }
        match log {
            Some(log) if f.alternate() => fmt::Display::fmt(log, f),
            _ => Ok(()),
        }
    }
}

/// Returns advice for types that differ for this reason.
fn type_advice(why: &str) -> &'static str {
    let table = [
        ("missing field", "; give what is new in a type a default (`#[serde(default)]`)"),
        ("unknown variant", "; use a new variant once all nodes have the new release"),
        (
            "unknown field",
            "; the other side has `deny_unknown_fields`: take that away before a field is added",
        ),
        ("does not know the argument", "; leave it `None` until all nodes have the new release"),
    ];
    let known = table.iter().find(|(reason, _)| why.contains(reason));
    known.map_or("", |(_, advice)| advice)
}

/// Returns advice on retrying the call.
fn advice(ran: Executed) -> &'static str {
    match ran {
        Executed::No => "; calling again is safe",
        Executed::Yes => "; check what it did before calling again",
        Executed::Unknown => "; calling again is safe only if running twice is harmless",
    }
}
