//! Distinguishes methods that return a plain value from methods that return a `Result`.
//!
//! Each method names a marker type as its `Method::Shape`: `Shape<false>` for `-> u32`, and
//! `Shape<true>` for `-> Result<u32, E>`. Generic code handles the reply through that marker's
//! `ShapeOf` implementation. Streaming replies implement it in `call/streams/streaming.rs`.
//!
//! The function `ShapeOf::shape` uses the word in another sense: the structure of a type, that is,
//! the names, order and kinds of its fields and variants.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::Any;
use std::convert::Infallible;
use std::marker::PhantomData;

use nebula_codec::Format;
use nebula_codec::shape::{ShapeError, samples_of, shape_of};
use nebula_codec::wire::{self, Malformed, Unencodable, Wire};
#[cfg(feature = "json")]
use nebula_schema::read_value;
use nebula_util::fnv::fnv1a;

use super::error_codec::{ErrorCodec, PlainError};
#[cfg(feature = "json")]
use crate::contract::payload::json::schemas::{ReplyTypes, read_error};
#[cfg(feature = "json")]
use crate::contract::payload::method::Method;
#[cfg(feature = "testing")]
use crate::contract::payload::sampled::SampledType;
use crate::contract::status::Status;

/// The shape of a reply that is a `Result` (`true`) or a plain value (`false`). `C` is the
/// `ErrorCodec` of a `Result`.
#[derive(Debug)]
pub struct Shape<const RESULT: bool, C = PlainError>(PhantomData<fn() -> C>);

/// Encodes and decodes a reply of type `R`, and splits it into value and error.
#[diagnostic::on_unimplemented(
    message = "`{R}` cannot be the reply of a service method",
    label = "not serializable",
    note = "derive `Serialize` and `Deserialize` for the value and for the error"
)]
pub trait ShapeOf<R>: Send + Sync + 'static {
    /// The value that a successful call returns.
    type Value: Send + 'static;
    /// The error type of the method.
    type Error: Send + 'static;

    /// Whether an encoded reply starts with `Ok` or `Err`.
    const IS_RESULT: bool = true;

    /// Appends the reply to `out`.
    fn encode(reply: &R, format: Format, out: &mut Vec<u8>) -> Result<(), Unencodable>;
    /// Appends the reply as JSON: `{"Ok": value}` or `{"Err": error}`.
    #[cfg(feature = "json")]
    fn encode_json(reply: &R, out: &mut Vec<u8>) -> Result<(), Unencodable>;
    /// Decodes a reply, which must consume all of `bytes`.
    fn decode(bytes: &[u8], format: Format) -> Result<R, Malformed>;
    /// Returns a hash of the shape of the reply, or the reason why it cannot be computed.
    fn shape() -> Result<u64, ShapeError>;
    /// Returns all example replies that can be generated, encoded with field names (CBOR).
    fn samples() -> Vec<Vec<u8>>;
    /// Returns the types of the value and of the errors.
    #[cfg(feature = "testing")]
    fn sampled_types() -> Vec<SampledType>;
    /// Returns the functions used to infer the schemas of `R`, which is either the reply of `M` or
    /// an item of its stream.
    #[cfg(feature = "json")]
    fn schema_types<M: Method>() -> ReplyTypes;
    /// Splits the reply into value and error.
    fn split(reply: R) -> Result<Self::Value, Self::Error>;
    /// Creates the reply of a successful call.
    fn whole(value: Self::Value) -> R;
    /// Returns the value in the reply, if the call was successful.
    fn value(reply: &mut R) -> Option<&mut Self::Value>;
    /// Creates a streaming reply by taking the value out of `stream`, an `Option` of the caller's
    /// stream type.
    fn open(stream: &mut dyn Any) -> Option<R> {
        let _ = stream;
        None
    }
    /// The public status of a reply, if it is an error that has one.
    fn error_status(reply: &R) -> Option<Status> {
        let _ = reply;
        None
    }
    /// The whole status of a reply, if it is an error to which the application has given one.
    fn declared_status(reply: &R) -> Option<Status> {
        let _ = reply;
        None
    }

    /// See [`ErrorCodec::may_decline`].
    fn may_decline() -> bool {
        false
    }
    /// See [`ErrorCodec::decline_reason`].
    fn decline_reason(reply: &R) -> Option<String> {
        let _ = reply;
        None
    }

    /// Like `error_status`, for an item of a streaming reply.
    fn item_status(item: &dyn Any) -> Option<Status> {
        let _ = item;
        None
    }
}

impl<T: Wire> ShapeOf<T> for Shape<false> {
    type Value = T;
    type Error = Infallible;
    const IS_RESULT: bool = false;

    fn encode(reply: &T, format: Format, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        wire::encode_message(reply, format, out)
    }

    #[cfg(feature = "json")]
    fn encode_json(reply: &T, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        wire::encode_json(&Ok::<_, ()>(reply), out)
    }

    fn decode(bytes: &[u8], format: Format) -> Result<T, Malformed> {
        wire::decode_message(bytes, format)
    }

    fn shape() -> Result<u64, ShapeError> {
        shape_of::<T>()
    }

    fn samples() -> Vec<Vec<u8>> {
        samples_of::<T>()
    }

    #[cfg(feature = "testing")]
    fn sampled_types() -> Vec<SampledType> {
        vec![SampledType::new::<T>()]
    }

    #[cfg(feature = "json")]
    fn schema_types<M: Method>() -> ReplyTypes {
        ReplyTypes { value: read_value::<T>, errors: [None, None] }
    }

    fn split(reply: T) -> Result<T, Infallible> {
        Ok(reply)
    }

    fn whole(value: T) -> T {
        value
    }

    fn value(reply: &mut T) -> Option<&mut T> {
        Some(reply)
    }
}

impl<T: Wire, E: Wire, C: ErrorCodec<E>> ShapeOf<Result<T, E>> for Shape<true, C> {
    type Value = T;
    type Error = C::Error;

    fn encode(reply: &Result<T, E>, format: Format, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        wire::encode_result(reply, format, out)
    }

    #[cfg(feature = "json")]
    fn encode_json(reply: &Result<T, E>, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        wire::encode_json(reply, out)
    }

    fn decode(bytes: &[u8], format: Format) -> Result<Result<T, E>, Malformed> {
        wire::decode_result(bytes, format)
    }

    fn shape() -> Result<u64, ShapeError> {
        Ok(fnv1a(shape_of::<T>()?, &C::shape()?.to_le_bytes()))
    }

    fn samples() -> Vec<Vec<u8>> {
        wire::result_samples(samples_of::<T>(), samples_of::<E>())
    }

    #[cfg(feature = "testing")]
    fn sampled_types() -> Vec<SampledType> {
        let error = C::CAN_FAIL.then(|| SampledType::new::<E>().within("Err"));
        [SampledType::new::<T>().within("Ok")].into_iter().chain(error).collect()
    }

    #[cfg(feature = "json")]
    fn schema_types<M: Method>() -> ReplyTypes {
        ReplyTypes {
            value: read_value::<T>,
            errors: [C::CAN_FAIL.then_some(read_error::<M, T, E>), None],
        }
    }

    fn split(reply: Result<T, E>) -> Result<T, C::Error> {
        reply.map_err(C::receive)
    }

    fn whole(value: T) -> Result<T, E> {
        Ok(value)
    }

    fn value(reply: &mut Result<T, E>) -> Option<&mut T> {
        reply.as_mut().ok()
    }

    fn error_status(reply: &Result<T, E>) -> Option<Status> {
        C::status(reply.as_ref().err()?)
    }

    fn declared_status(reply: &Result<T, E>) -> Option<Status> {
        C::declared_status(reply.as_ref().err()?)
    }

    fn may_decline() -> bool {
        C::may_decline()
    }

    fn decline_reason(reply: &Result<T, E>) -> Option<String> {
        C::decline_reason(reply.as_ref().err()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Reply = Result<u8, String>;

    #[test]
    fn result_replies_round_trip_in_postcard_and_cbor() {
        for reply in [Ok(7), Err("no".to_owned())] {
            let mut out = Vec::new();
            for format in [Format::Postcard, Format::Cbor] {
                out.clear();
                <Shape<true> as ShapeOf<Reply>>::encode(&reply, format, &mut out).unwrap();
                assert_eq!(<Shape<true> as ShapeOf<Reply>>::decode(&out, format).unwrap(), reply);
            }
        }
        assert!(<Shape<false> as ShapeOf<u8>>::decode(&[1, 2], Format::Postcard).is_err());
    }
}
