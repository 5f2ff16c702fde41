//! The encodings of the arguments and the reply of a call.
//!
//! Protocol: a body without the header `nebula-codec` is encoded in postcard. The header has one of
//! these values:
//!
//! - `json`: the arguments are a JSON array, or an object keyed by argument name. The reply is a
//!   JSON object: `{"Ok": value}`, or `{"Err": error}` for an application error.
//! - `cbor`: the body is self-describing (see [`values`](nebula_codec)). The arguments are a map.
//!
//! A JSON call whose caller reads a stream has the header `nebula-stream`. With the header
//! `nebula-errors: public`, an application error that has a [status](crate::Status) is replaced by
//! its public part: `{"Err": {"nebula.status": status}}`.
//!
//! A reply uses the same encoding as its request, unless its own header specifies a different one.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::cell::Cell;

use bytes::Bytes;
use macula::rpc::{HandlerError, Headers};
use nebula_codec::vectored::{VectoredBody, encode_vectored};
use nebula_codec::wire::Unencodable;
use nebula_codec::{Format, shared_body};
use nebula_util::panics::catch_panic;
use nebula_util::text::Safe;

use crate::contract::payload::types::TypesKey;
use crate::contract::payload::values::{CallPayload, TypedPayload};
use crate::contract::wire_keys::{CODEC_HEADER, ERRORS_HEADER};

/// The value of [`ERRORS_HEADER`].
#[cfg(feature = "json")]
pub(crate) const PUBLIC: &str = "public";
/// The only key of a JSON application error that represents a status.
#[cfg(feature = "json")]
pub(crate) const STATUS_KEY: &str = "nebula.status";
/// The header value for JSON.
pub(crate) const JSON: &str = "json";
/// The header value for CBOR.
pub(crate) const CBOR: &str = "cbor";

/// The maximum length, in bytes, of an unknown encoding name in an error.
const MAX_QUOTED_NAME_BYTES: usize = 64;

/// The encoding of a call.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum CallCodec {
    /// Used by generated clients if both sides have the same types.
    #[default]
    Postcard,
    /// Used by generated clients if the types differ.
    Cbor,
    /// Used by tools, which do not know the types.
    #[cfg(feature = "json")]
    Json,
    /// Like `Json`, but an application error is replaced by its public status, if it has one.
    #[cfg(feature = "json")]
    PublicJson,
}

impl CallCodec {
    /// Returns the encoding specified in the headers.
    ///
    /// # Errors
    ///
    /// This node does not support the encoding. The method has not run.
    pub(crate) fn from_headers(headers: &Headers) -> Result<Self, HandlerError> {
        match headers.get(CODEC_HEADER) {
            None => Ok(Self::Postcard),
            Some(CBOR) => Ok(Self::Cbor),
            #[cfg(feature = "json")]
            Some(JSON) if headers.get(ERRORS_HEADER) == Some(PUBLIC) => Ok(Self::PublicJson),
            #[cfg(feature = "json")]
            Some(JSON) => Ok(Self::Json),
            Some(name) => Err(HandlerError::Malformed(unsupported_message(name))),
        }
    }

    /// Returns the encoding specified in the headers, and removes the codec headers, which are not
    /// meant for the handler.
    pub(crate) fn take_from(headers: &mut Headers) -> Result<Self, HandlerError> {
        let codec = Self::from_headers(headers)?;
        if codec != Self::Postcard {
            headers.remove(CODEC_HEADER);
            headers.remove(ERRORS_HEADER);
        }
        Ok(codec)
    }

    /// Decodes the arguments into `values`.
    pub(crate) fn read_args(
        self,
        bytes: &Bytes,
        values: &mut dyn TypedPayload,
    ) -> Result<(), String> {
        catch_panic(|| shared_body::read(bytes, |bytes| values.read_args(self, bytes)))
    }

    /// Returns an encoding that round-trips values of these types.
    pub(crate) fn for_types(types: TypesKey) -> Self {
        match types {
            TypesKey::Known(_) => Self::Postcard,
            _ => Self::Cbor,
        }
    }

    /// Whether this is a JSON encoding, used by callers that do not know the types.
    pub(crate) fn is_json(self) -> bool {
        match self {
            #[cfg(feature = "json")]
            Self::Json | Self::PublicJson => true,
            _ => false,
        }
    }

    /// Returns the format of the values.
    pub(crate) fn format(self) -> Format {
        match self {
            Self::Postcard => Format::Postcard,
            _ => Format::Cbor,
        }
    }

    /// Decodes the reply into `payload`.
    pub(crate) fn read_reply(
        self,
        bytes: &Bytes,
        payload: &mut dyn CallPayload,
    ) -> Result<(), String> {
        catch_panic(|| shared_body::read(bytes, |bytes| payload.read_reply(self, bytes)))
    }

    /// Encodes the arguments with this codec, falling back to CBOR if they need field names.
    pub(crate) fn write_args(self, values: &dyn CallPayload) -> Result<(Self, Bytes), String> {
        self.write_args_vectored(values).map(|(codec, body)| (codec, body.into_owned()))
    }

    /// Like `write_args`, without copying large `Bytes`.
    pub(crate) fn write_args_vectored(
        self,
        values: &dyn CallPayload,
    ) -> Result<(Self, VectoredBody), String> {
        self.write(|codec, out| values.write_args(codec, out))
    }

    /// Encodes the reply with this codec, falling back to CBOR if the reply needs field names.
    pub(crate) fn write_reply(self, values: &dyn TypedPayload) -> Result<(Self, Bytes), String> {
        self.write_reply_vectored(values).map(|(codec, body)| (codec, body.into_owned()))
    }

    /// Like `write_reply`, without copying large `Bytes`.
    pub(crate) fn write_reply_vectored(
        self,
        values: &dyn TypedPayload,
    ) -> Result<(Self, VectoredBody), String> {
        self.write(|codec, out| values.write_reply(codec, out))
    }

    /// Runs `write` with this codec, and again with CBOR if the values need field names. Returns
    /// the codec that was used, and the body. A panic becomes an error.
    fn write(
        self,
        write: impl Fn(Self, &mut Vec<u8>) -> Result<(), Unencodable>,
    ) -> Result<(Self, VectoredBody), String> {
        // `catch_panic` turns the error into a string, so its kind is noted on the side.
        let needs_names = Cell::new(false);
        let encode_with = |codec| {
            encode_vectored(|out| {
                catch_panic(|| {
                    write(codec, out).inspect_err(|error| needs_names.set(error.needs_names()))
                })
            })
        };
        match encode_with(self) {
            Err(_) if needs_names.get() => encode_with(Self::Cbor).map(|bytes| (Self::Cbor, bytes)),
            written => written.map(|bytes| (self, bytes)),
        }
    }
}

/// Returns the error message for an unsupported encoding. Gateways match on the start of the
/// message for JSON.
fn unsupported_message(name: &str) -> String {
    match name {
        JSON => {
            "they are JSON, and the program of this node is built without the feature `json` of \
                 nebula: add it there"
                .to_owned()
        }
        name => {
            let name =
                name.get(..name.floor_char_boundary(MAX_QUOTED_NAME_BYTES)).unwrap_or_default();
            format!("they are in the form `{}`, which this node does not know", Safe(name))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codec_named(name: &str) -> Result<CallCodec, HandlerError> {
        let mut headers = Headers::new();
        headers.insert(CODEC_HEADER, name).unwrap();
        CallCodec::from_headers(&headers)
    }

    #[test]
    fn codec_is_chosen_by_its_header_and_rejected_when_unknown() {
        assert_eq!(CallCodec::from_headers(&Headers::new()), Ok(CallCodec::Postcard));
        #[cfg(feature = "json")]
        assert_eq!(codec_named("json"), Ok(CallCodec::Json));
        let error = codec_named(&"x\u{7}".repeat(100)).unwrap_err();
        let HandlerError::Malformed(text) = error else { panic!("{error:?}") };
        assert!(text.starts_with("they are in the form `x\\u{7}") && text.len() < 700, "{text}");
        assert!(unsupported_message("json").contains("without the feature `json`"));
    }
}
