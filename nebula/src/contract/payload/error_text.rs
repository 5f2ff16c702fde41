//! Renders a method error through its serialized form, since it need not implement `Display`.

use std::convert::Infallible;

use nebula_codec::Format;
use nebula_codec::size_limit::with_size_limit;
use nebula_codec::text::{MAX_TEXT, text_of};
use nebula_codec::wire::{decode, split_result};
use nebula_util::panics::catch_panic;

use super::codec::CallCodec;
use super::shape::ShapeOf;
use super::values::TypedPayload;
use crate::contract::remote_error::RemoteError;
use crate::contract::status::Status;

/// Only the start of a longer error is encoded for its text.
const MAX_ENCODED_BYTES: usize = 1 << 20;

/// The HTTP status that the application has given an error, and its message.
pub(crate) type ErrorSummary = (Option<u16>, String);

/// Replaces the status 429 if it comes from a call that the handler itself has made.
pub(crate) const DEPENDENCY_OVERLOADED: u16 = 529;

/// The HTTP status by which an error is classified.
///
/// A 429 normally blames the client. But a handler may also forward the 429 of an overloaded
/// dependency, which is no fault of its client. The field `executed` tells the two apart, because
/// only a status that was made from a failed call has it.
pub(crate) fn blamed_status(status: &Status) -> u16 {
    match status.http() {
        429 if status.get("executed").is_some() => DEPENDENCY_OVERLOADED,
        http => http,
    }
}

/// Summarizes a reply that is an error.
pub(crate) fn summarize_reply(values: &dyn TypedPayload) -> ErrorSummary {
    summarize(&|| values.declared_status(), &|| render_error(values))
}

/// Summarizes a stream's item that is an error.
#[cold]
pub(crate) fn summarize_item<S: ShapeOf<R>, R>(item: &R) -> ErrorSummary {
    summarize(&|| S::declared_status(item), &|| {
        let mut encoded = Vec::new();
        let encode = || catch_panic(|| S::encode(item, Format::Cbor, &mut encoded));
        with_size_limit(MAX_ENCODED_BYTES, encode).ok()?;
        split_result(&encoded, Format::Cbor).ok()?.err().map(error_text)
    })
}

/// Uses the error's declared `status`. Falls back to `text` if there is none, or `status` panics.
fn summarize(
    status: &dyn Fn() -> Option<Status>,
    text: &dyn Fn() -> Option<String>,
) -> ErrorSummary {
    match catch_panic(|| Ok::<_, Infallible>(status())) {
        Ok(Some(status)) => (Some(blamed_status(&status)), status.to_string()),
        _ => (None, text().unwrap_or_default()),
    }
}

/// The text of the error of a reply, if it can be encoded in CBOR.
#[cold]
fn render_error(values: &dyn TypedPayload) -> Option<String> {
    let encode = || catch_panic(|| CallCodec::Cbor.write_reply_vectored(values));
    let (_, reply) = with_size_limit(MAX_ENCODED_BYTES, encode).ok()?;
    // `first` is the encoding up to the first large `Bytes`. The rest is not worth a copy.
    split_result(&reply.first, Format::Cbor).ok()?.err().map(error_text)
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
