//! Renders a method error through its serialized form, since it need not implement `Display`.

use nebula_codec::Format;
use nebula_codec::text::{MAX_TEXT, text_of};
use nebula_codec::wire::{decode, split_result};
use nebula_util::panics::catch_panic;

use super::codec::CallCodec;
use super::values::TypedPayload;
use crate::remote_error::RemoteError;
use crate::status::Status;

/// Passes the error of a reply to `render`, if it can be encoded in CBOR.
#[cold]
pub(crate) fn render_error(
    values: &dyn TypedPayload,
    render: fn(&[u8]) -> String,
) -> Option<String> {
    let (_, reply) = catch_panic(|| CallCodec::Cbor.write_reply_vectored(values)).ok()?;
    // The text ends before a large `Bytes`, which is not worth a copy.
    split_result(&reply.first, Format::Cbor).ok()?.err().map(render)
}

/// The message of an error in CBOR, or else its fields.
pub(crate) fn error_text(error: &[u8]) -> String {
    let mut text = decode::<String>(error, Format::Cbor)
        .or_else(|_| decode::<RemoteError>(error, Format::Cbor).map(|error| format!("{error:#}")))
        .or_else(|_| decode::<Status>(error, Format::Cbor).map(|status| status.to_string()))
        .unwrap_or_else(|_| text_of(error));
    text.truncate(text.floor_char_boundary(MAX_TEXT));
    text
}
