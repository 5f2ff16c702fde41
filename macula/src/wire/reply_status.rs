use std::time::Duration;

use super::WireError;
use super::frame::{FieldReader, put_micros, put_varint};

/// The outcome of a request on the server. The reply body contains the encoded result for `Done`,
/// and a human-readable message for the statuses that have one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ReplyStatus {
    /// The handler returned; the body is its result.
    Done,
    /// Rejected before running: too many calls are running and queued.
    Overloaded { retry_after: Duration },
    /// Rejected before running: the server does not serve this method.
    UnknownMethod,
    /// Rejected before running: the method has a different signature on the server.
    Incompatible { theirs: [u8; 8] },
    /// Rejected before running: the node is shutting down, or the service is not accepting calls.
    Draining,
    /// Rejected before running: the deadline had already expired.
    Expired,
    /// Rejected before running: the caller is not authorized. The body contains the reason, in a
    /// format that the caller may understand.
    Denied,
    /// Rejected before running: the arguments could not be decoded. The body contains the reason.
    Malformed,
    /// Rejected before running: the arguments exceed the server's size limit.
    RequestTooLarge { limit: u64 },
    /// The handler ran, and its result exceeds the size limit.
    ReplyTooLarge { limit: u64 },
    /// The handler panicked; the body contains the panic message.
    Panicked,
    /// The call was cancelled, or its handler was aborted before it returned.
    Aborted,
    /// The handler ran, and its result could not be serialized; the body contains the reason.
    ReplyUnwritable,
    /// Rejected before running: the server has replaced this connection with another.
    Replaced,
    /// Rejected before running: the server has abandoned this connection because it considered the
    /// caller dead.
    CallerDeclaredDead,
    /// The handler started, and was aborted because it exceeded the server's time limit.
    Overran,
    /// The handler started, and was aborted because an input item could not be read; the body
    /// contains the reason.
    InputUnreadable,
    /// The handler started, and was aborted because a stream of the call exceeded its idle timeout:
    /// the caller did not read the output, or the handler did not read the input.
    Idle,
    /// The server forwarded the call and does not know whether it ran, or its status is unknown.
    /// The body contains the reason.
    OutcomeUnknown,
    /// The handler started, and was aborted at the call's deadline.
    TimedOut,
}

impl ReplyStatus {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done => out.push(0),
            Self::Overloaded { retry_after } => {
                out.push(1);
                put_micros(out, *retry_after);
            }
            Self::UnknownMethod => out.push(2),
            Self::Incompatible { theirs } => {
                out.push(3);
                out.extend_from_slice(theirs);
            }
            Self::Draining => out.push(4),
            Self::Expired => out.push(5),
            Self::Denied => out.push(6),
            Self::Malformed => out.push(7),
            Self::RequestTooLarge { limit } => {
                out.push(8);
                put_varint(out, *limit);
            }
            Self::ReplyTooLarge { limit } => {
                out.push(9);
                put_varint(out, *limit);
            }
            Self::Panicked => out.push(10),
            Self::Aborted => out.push(11),
            Self::ReplyUnwritable => out.push(12),
            Self::Replaced => out.push(13),
            Self::CallerDeclaredDead => out.push(14),
            Self::Overran => out.push(15),
            Self::InputUnreadable => out.push(16),
            Self::Idle => out.push(17),
            Self::OutcomeUnknown => out.push(18),
            Self::TimedOut => out.push(19),
        }
    }

    /// Reads what follows the status byte `code`. Returns `None` for an unknown status.
    pub(super) fn decode(code: u8, fields: &mut FieldReader) -> Result<Option<Self>, WireError> {
        Ok(Some(match code {
            0 => Self::Done,
            1 => Self::Overloaded { retry_after: fields.micros()? },
            2 => Self::UnknownMethod,
            3 => Self::Incompatible { theirs: fields.array()? },
            4 => Self::Draining,
            5 => Self::Expired,
            6 => Self::Denied,
            7 => Self::Malformed,
            8 => Self::RequestTooLarge { limit: fields.varint()? },
            9 => Self::ReplyTooLarge { limit: fields.varint()? },
            10 => Self::Panicked,
            11 => Self::Aborted,
            12 => Self::ReplyUnwritable,
            13 => Self::Replaced,
            14 => Self::CallerDeclaredDead,
            15 => Self::Overran,
            16 => Self::InputUnreadable,
            17 => Self::Idle,
            18 => Self::OutcomeUnknown,
            19 => Self::TimedOut,
            _ => return Ok(None),
        }))
    }
}
