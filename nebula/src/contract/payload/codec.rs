//! The encodings of the arguments and the reply of a call.
//!
//! Protocol: a body is encoded in postcard, unless its [`Encoding`] says otherwise:
//!
//! - JSON: the arguments are a JSON array, or an object keyed by argument name. The reply is a
//!   JSON object: `{"Ok": value}`, or `{"Err": error}` for an application error.
//! - CBOR: the body is self-describing (see [`values`](nebula_codec)). The arguments are a map.
//!
//! With [`PublicErrors`], an application error that has a [status](crate::Status) is replaced by its
//! public part: `{"Err": {"nebula.status": status}}`.
//!
//! A reply uses the same encoding as its request, unless it has an [`Encoding`] of its own.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::cell::Cell;

use bytes::Bytes;
use macula::rpc::{HandlerError, Headers};
use nebula_codec::vectored::{VectoredBody, encode_vectored};
use nebula_codec::wire::Unencodable;
use nebula_codec::{Format, shared_body};
use nebula_util::panics::catch_panic;

use crate::contract::fields::{Encoding, PublicErrors};
use crate::contract::payload::types::TypesKey;
use crate::contract::payload::values::{CallPayload, TypedPayload};

/// The only key of a JSON application error that represents a status.
#[cfg(feature = "json")]
pub(crate) const STATUS_KEY: &str = "nebula.status";
/// Why a node rejects JSON arguments. Gateways match on the start of this message.
#[cfg(not(feature = "json"))]
const NO_JSON_MESSAGE: &str = "they are JSON, and the program of this node is built without the \
                               feature `json` of nebula: add it there";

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
    /// Returns the encoding of a request, and removes its fields, so that the handler's own calls
    /// have nothing to merge.
    ///
    /// # Errors
    ///
    /// This node does not support the encoding. The method has not run.
    #[inline]
    pub(crate) fn take_from(headers: &mut Headers) -> Result<Self, HandlerError> {
        let Some(encoding) = headers.checked_field()? else { return Ok(Self::Postcard) };
        headers.take_field::<Encoding>();

        match (encoding, headers.take_field::<PublicErrors>()) {
            (Encoding::Cbor, _) => Ok(Self::Cbor),
            #[cfg(feature = "json")]
            (Encoding::Json, Some(PublicErrors)) => Ok(Self::PublicJson),
            #[cfg(feature = "json")]
            (Encoding::Json, None) => Ok(Self::Json),
            #[cfg(not(feature = "json"))]
            (Encoding::Json, _) => Err(HandlerError::Malformed(NO_JSON_MESSAGE.to_owned())),
        }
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

#[cfg(test)]
mod tests {
    use macula::rpc::Field as _;

    use super::*;
    use crate::contract::fields::tests::forged;

    fn codec_numbered(variant: u8) -> Result<CallCodec, HandlerError> {
        CallCodec::take_from(&mut forged::<{ Encoding::TAG }>(variant))
    }

    #[test]
    fn codec_is_chosen_by_its_field_and_rejected_when_unknown() {
        assert_eq!(CallCodec::take_from(&mut Headers::new()), Ok(CallCodec::Postcard));
        assert_eq!(codec_numbered(0), Ok(CallCodec::Cbor));
        #[cfg(feature = "json")]
        assert_eq!(codec_numbered(1), Ok(CallCodec::Json));
        #[cfg(not(feature = "json"))]
        assert_eq!(codec_numbered(1), Err(HandlerError::Malformed(NO_JSON_MESSAGE.into())));

        let error = codec_numbered(2).unwrap_err();
        let HandlerError::Malformed(text) = error else { panic!("{error:?}") };
        assert!(text.starts_with("invalid field 16"), "{text}");
    }
}
