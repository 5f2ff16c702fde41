//! Encodes and decodes length-prefixed frames, the messages in them, and the handshake before them.
//!
//! A **lane** is one long-lived stream of frames. A frame is a little-endian `u32` length followed
//! by that many bytes. A frame too large for the lane is sent in the same format on a dedicated
//! unidirectional stream. A **message** is the content of a frame: a kind byte and a few fixed
//! fields. Requests and replies continue with their headers, if the kind indicates any, and then
//! the encoded body, which is sliced and never copied.
//!
//! A reader skips a message of an unknown kind, and the [`optional_fields`] and
//! [fields of calls](headers::fields) that it does not know. A reply with an unknown status leaves
//! the outcome of its call unknown.
//!
//! Every decoder is total: any input gives a message or a [`WireError`], and nothing is
//! allocated before its length has been checked against a limit.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod fleet_message;
mod frame;
mod handshake;
pub(crate) mod headers;
mod link_message;
mod message;
mod reply_status;
pub(crate) mod signed_call;
mod trust_message;

pub(crate) use fleet_message::FleetMessage;
pub(crate) use frame::{FrameDecoder, put_frame, total_len};
pub(crate) use handshake::{Hello, Introduction, OLDEST_VERSION, VERSION, Welcome, common_version};
pub(crate) use headers::Headers;
pub(crate) use link_message::{ITEMS_MOVED, LinkMessage, SocketOffer};
pub(crate) use message::{ItemStreamId, Message, StreamReplyState};
pub(crate) use reply_status::ReplyStatus;
pub(crate) use trust_message::TrustMessage;

/// An error decoding data from a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum WireError {
    #[error("frame of {length} bytes exceeds the limit of {limit}")]
    FrameTooLong { length: usize, limit: usize },
    #[error("message is truncated")]
    Truncated,
    #[error("message has trailing bytes")]
    Trailing,
    #[error("field value is out of range")]
    BadField,
    #[error("not the macula protocol")]
    NotMacula,
}

/// Appends a value whose `Serialize` is derived, which cannot fail.
fn put_postcard(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    postcard::to_extend(value, out).unwrap_or_default();
}
