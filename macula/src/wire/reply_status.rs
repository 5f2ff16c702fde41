use std::time::Duration;

use bytes::BufMut;

use super::WireError;
use super::frame::{FieldReader, put_micros, put_varint};

/// The outcome of a request on the node that received it. The body of the reply contains the
/// encoded result for `Done`, and a readable text for the statuses that have one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ReplyStatus {
    /// The handler returned; the body is what it returned.
    Done,
    /// Refused before it ran: too many calls are running and waiting.
    Overloaded { retry_after: Duration },
    /// Refused before it ran: the node does not serve this method.
    UnknownMethod,
    /// Refused before it ran: the method has another shape here.
    Incompatible { theirs: [u8; 8] },
    /// Refused before it ran: the node is about to stop, or the service takes no calls now.
    Draining,
    /// Refused before it ran: there was no time left.
    Expired,
    /// Refused before it ran: the caller may not call it; the body contains the reason, in a form
    /// that the caller may know.
    Denied,
    /// Refused before it ran: the arguments do not decode; the body contains the reason.
    Malformed,
    /// Refused before it ran: the arguments are longer than the limit here.
    RequestTooLarge { limit: u64 },
    /// It ran, and its result is longer than the limit there.
    ReplyTooLarge { limit: u64 },
    /// It ran and panicked; the body contains the panic message.
    Panicked,
    /// It began and was stopped before it returned.
    Aborted,
    /// It ran, and its result cannot be serialized; the body contains the reason.
    ReplyUnwritable,
    /// Refused before it ran: the node has given up the connection for another one.
    Replaced,
    /// Refused before it ran: the node has given up the connection, since it held the caller for
    /// dead.
    HeldForDead,
    /// It began and was stopped, since it took longer than it may there.
    Overran,
    /// It began and was stopped, since an item of its input cannot be read; the body contains the
    /// reason.
    InputUnreadable,
    /// It began and was stopped, since its caller has not read its items for too long.
    Idle,
    /// The node passed it on, and does not know whether it ran; the body contains the reason.
    OutcomeUnknown,
}

impl ReplyStatus {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done => out.put_u8(0),
            Self::Overloaded { retry_after } => {
                out.put_u8(1);
                put_micros(out, *retry_after);
            }
            Self::UnknownMethod => out.put_u8(2),
            Self::Incompatible { theirs } => {
                out.put_u8(3);
                out.extend_from_slice(theirs);
            }
            Self::Draining => out.put_u8(4),
            Self::Expired => out.put_u8(5),
            Self::Denied => out.put_u8(6),
            Self::Malformed => out.put_u8(7),
            Self::RequestTooLarge { limit } => {
                out.put_u8(8);
                put_varint(out, *limit);
            }
            Self::ReplyTooLarge { limit } => {
                out.put_u8(9);
                put_varint(out, *limit);
            }
            Self::Panicked => out.put_u8(10),
            Self::Aborted => out.put_u8(11),
            Self::ReplyUnwritable => out.put_u8(12),
            Self::Replaced => out.put_u8(13),
            Self::HeldForDead => out.put_u8(14),
            Self::Overran => out.put_u8(15),
            Self::InputUnreadable => out.put_u8(16),
            Self::Idle => out.put_u8(17),
            Self::OutcomeUnknown => out.put_u8(18),
        }
    }

    pub(super) fn decode(fields: &mut FieldReader) -> Result<Self, WireError> {
        Ok(match fields.u8()? {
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
            14 => Self::HeldForDead,
            15 => Self::Overran,
            16 => Self::InputUnreadable,
            17 => Self::Idle,
            18 => Self::OutcomeUnknown,
            _ => return Err(WireError::BadField),
        })
    }
}
