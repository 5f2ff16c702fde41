//! The error message of a failed call, including advice.

use std::fmt;

use macula::rpc::STREAMING_CALLS;
use nebula_util::text::Safe;

use super::CallError;
use super::attempt::{Attempt, Executed, Outcome};
use super::attempt_log::AttemptLog;

impl<E: fmt::Display> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::App(error) => error.fmt(f),
            _ => self.write_failure(f),
        }
    }
}

impl<E> CallError<E> {
    /// Formats the message of a call failure. Writes nothing for an application error.
    pub(crate) fn failure_message(&self) -> impl fmt::Display {
        fmt::from_fn(|f| self.write_failure(f))
    }

    fn write_failure(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::NoProvider(why) = self {
            return fmt::Display::fmt(why, f);
        }
        let Some(log) = self.log() else { return Ok(()) };
        let details = log.details();
        if let Some(message) = &details.deserialized_message {
            return fmt::Display::fmt(&Safe(message), f);
        }

        if let Some(method) = &details.method {
            write!(f, "`{}`: ", Safe(method))?;
        }
        f.write_str(&self.cause(log))?;
        if let Some(limit) = details.retry_limit {
            write!(f, "; not retried because {limit}")?;
        }
        if f.alternate() { fmt::Display::fmt(log, f) } else { Ok(()) }
    }

    /// Returns the cause and the remedy, which depend on the variant and on the last attempt.
    fn cause(&self, log: &AttemptLog) -> String {
        let details = log.details();
        let node = Safe(log.last_node_name().unwrap_or("the target node"));
        let executed = self.executed();
        let retry = retry_advice(executed, details.is_idempotent);
        let is_upload = details.is_input_awaited.is_some();
        let last = log.attempts().last();
        let was_queued = last.is_some_and(Attempt::was_queued);

        match (self, last.map(|attempt| &attempt.outcome)) {
            (Self::App(_) | Self::NoProvider(_), _) => String::new(),

            (Self::Deadline(_), Some(Outcome::Overran)) => format!(
                "the method exceeded the service's time limit on {node} and was aborted{retry}"
            ),
            (Self::Deadline(_), _) if details.is_input_awaited == Some(true) => format!(
                "the stream to {node} timed out: the caller's stream made no progress while the \
                 method waited for an item; set or raise the `idle` timeout{retry}"
            ),
            (Self::Deadline(_), Some(Outcome::Idle)) if is_upload => format!(
                "the stream to {node} timed out: it made no progress within its `idle` timeout (or \
                 the default), because the method read no further item{retry}"
            ),
            (Self::Deadline(_), Some(Outcome::Idle)) => format!(
                "the stream to or from {node} timed out: it made no progress within its `idle` \
                 timeout (or the default){retry}"
            ),
            (Self::Deadline(_), _) if was_queued && details.is_keyed => format!(
                "the call timed out waiting for its actor on {node}, and the method {executed}; \
                 the actor is slow to activate, is busy with other calls, or is itself waiting for \
                 this call{retry}"
            ),
            (Self::Deadline(_), _) if was_queued => format!(
                "the call timed out while queued on {node}, and the method {executed}; if all \
                 concurrency slots there are in use, possibly by calls that wait for this call, \
                 raise `max_concurrent` or add nodes{retry}"
            ),
            (Self::Deadline(_), Some(_)) => format!(
                "timed out waiting for a reply from {node}, and the method {executed}; allow more \
                 time with `.timeout(..)`{retry}"
            ),
            (Self::Deadline(_), None) => String::from(
                "the call timed out before it was sent, so the method did not run; allow more time \
                 with `.timeout(..)`",
            ),

            (Self::Cancelled(_), _) => format!(
                "the call was cancelled before a reply arrived, and the method {executed}{retry}"
            ),

            (Self::Disconnected(_), Some(Outcome::Stopped)) => format!(
                "the method was aborted on {node} before it returned, because its service stopped \
                 or moved to another node{retry}"
            ),
            (Self::Disconnected(_), Some(Outcome::Declined)) => format!(
                "the reply of {node} matched `failover_if`, and not all other nodes have replied; \
                 retry when they are available"
            ),
            (Self::Disconnected(_), Some(Outcome::LostBeyond(why))) => format!(
                "the call to {node} was forwarded but got no reply ({}), and the method \
                 {executed}{retry}",
                Safe(why)
            ),
            (Self::Disconnected(_), _) => {
                let path = if details.is_proxied { " through a hub" } else { "" };
                format!("the connection to {node}{path} failed, and the method {executed}{retry}")
            }

            (Self::Overloaded { .. }, Some(Outcome::TooManyStreams)) => format!(
                "this node has reached the limit of {STREAMING_CALLS} streaming calls to {node}, \
                 and the method {executed}; close some streams, add providers, or declare a higher \
                 `max_concurrent` in the contract{retry}"
            ),
            (Self::Overloaded { retry_after, .. }, _) if details.is_proxied => format!(
                "{node} or a hub is overloaded, or a calling leaf exceeds its hub's \
                 `leaf_calls_per_second`, and the method {executed}; retry after \
                 {retry_after:?}{retry}"
            ),
            (Self::Overloaded { retry_after, .. }, _) => format!(
                "{node} is overloaded, and the method {executed}; retry after {retry_after:?}{retry}"
            ),

            (Self::Incompatible { .. }, Some(Outcome::Unreadable(why))) => {
                let why = with_type_advice(why);
                format!("{node} has incompatible argument types, and the method {executed}: {why}")
            }
            (Self::Incompatible { .. }, Some(Outcome::UnreadableReply(why))) => {
                let why = with_type_advice(why);
                format!("{node} has an incompatible reply type, and the method {executed}: {why}")
            }
            (Self::Incompatible { ours, theirs, .. }, _) => {
                let change =
                    details.signature_change.as_ref().map(|change| format!(": {}", Safe(change)));
                format!(
                    "{node} serves a different signature (local {ours}, remote {theirs}), and the \
                     method {executed}{}; build both sides from the same contract",
                    change.unwrap_or_default()
                )
            }

            (Self::Denied(_), _) => match self.denial() {
                Some(status) if log.last_node_name() == Some("") => format!(
                    "the call was rejected before it was sent, and the method {executed}: {status}"
                ),
                Some(status) => {
                    format!("{node} rejected the call, and the method {executed}: {status}")
                }
                None => format!(
                    "{node} denied access to this caller, and the method {executed}; ask the \
                     node's operator for permission"
                ),
            },
            (Self::TooLarge { limit, .. }, _) => format!(
                "the {} larger than the limit of {limit} bytes, and the method {executed}; split the \
                 data, or raise the limit on both sides",
                if self.reply_is_too_large() { "reply is" } else { "arguments are" },
            ),
            (Self::Panicked { message, .. }, _) => format!(
                "the method panicked on {node}: {}; fix the handler, and check what it changed \
                 before the panic",
                Safe(message)
            ),

            (Self::Protocol(_), Some(Outcome::Unwritable(why))) => {
                format!("cannot send the call, and the method {executed}: {}", Safe(why))
            }
            (Self::Protocol(_), Some(Outcome::InputFailed(why))) => {
                format!("the input stream failed, and the method {executed} in part: {}", Safe(why))
            }
            (Self::Protocol(_), Some(Outcome::Unreadable(why))) => format!(
                "{node} cannot decode the arguments, and the method {executed}: {}; run the same \
                 release on both sides{retry}",
                Safe(why)
            ),
            (Self::Protocol(_), Some(Outcome::Untaken(why))) => format!(
                "{node} rejected the arguments as invalid, and the method {executed}: {}",
                Safe(why)
            ),
            (Self::Protocol(_), Some(Outcome::ReplyUnwritable(why))) => format!(
                "{node} cannot encode the reply, and the method {executed}: {}; fix the reply's \
                 `Serialize` impl or its headers{retry}",
                Safe(why)
            ),
            (Self::Protocol(_), Some(Outcome::Malformed(why))) => format!(
                "cannot decode the reply from {node}, and the method {executed}: {}{retry}",
                with_type_advice(why)
            ),
            (Self::Protocol(_), _) => {
                format!("invalid reply from {node}, and the method {executed}{retry}")
            }
        }
    }
}

/// Returns a decoding error, followed by the remedy if it is a known type mismatch.
fn with_type_advice(why: &str) -> String {
    let table = [
        ("missing field", "; add `#[serde(default)]` to new fields"),
        ("unknown variant", "; use a new variant only after all nodes are upgraded"),
        (
            "unknown field",
            "; the other side uses `deny_unknown_fields`: remove it before adding a field",
        ),
        ("unknown argument `", "; pass `None` until all nodes are upgraded"),
    ];
    let known = table.iter().find(|(reason, _)| why.contains(reason));
    format!("{}{}", Safe(why), known.map_or("", |(_, remedy)| remedy))
}

/// Returns advice on retrying the call.
fn retry_advice(executed: Executed, is_idempotent: bool) -> &'static str {
    match executed {
        Executed::No => "; retrying is safe",
        _ if is_idempotent => "; retrying is safe because the method is idempotent",
        Executed::Yes => "; check its side effects before retrying",
        Executed::Unknown => "; retrying is safe only if the method is idempotent",
    }
}
