//! The arguments and the reply of one call, with their types erased.
//!
//! The calls of all methods share one compiled code path. Only the functions of [`CallValues`] are
//! compiled for each method: they encode arguments, decode replies, and restore the types when a
//! handler is started.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::Any;
use std::cell::Cell;
#[cfg(feature = "json")]
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use macula::rpc::{Answer, CallControl};
use nebula_codec::drop_deep;
#[cfg(feature = "json")]
use nebula_codec::wire::encode_json;
use nebula_codec::wire::{Malformed, Unencodable};
#[cfg(feature = "json")]
use nebula_util::panics::catch_panic;

#[cfg(feature = "json")]
use super::json::schemas::MethodTypes;
use super::method::{Method, Value};
use super::types::{TypesKey, types_key_of};
use crate::contract::context::Context;
#[cfg(any(feature = "json", feature = "testing"))]
use crate::contract::info::is_internal_service;
use crate::contract::payload::args::Args as _;
#[cfg(feature = "testing")]
use crate::contract::payload::args::join_samples;
use crate::contract::payload::codec::CallCodec;
#[cfg(feature = "json")]
use crate::contract::payload::codec::STATUS_KEY;
#[cfg(feature = "testing")]
use crate::contract::payload::sampled::SampledType;
use crate::contract::payload::shape::ShapeOf as _;
use crate::contract::payload::streams::input::{InputSlot, MethodInput};
use crate::contract::payload::streams::item::ItemDecoder;
#[cfg(feature = "json")]
use crate::contract::payload::streams::item_errors::WriteStatus;
use crate::contract::status::Status;
#[cfg(feature = "json")]
use crate::contract::status::withheld::with_public_reply;

/// The arguments and the reply of one call, on the client side.
pub(crate) trait CallPayload: Any + Send {
    /// Returns the arguments as a tuple or a JSON value, or `None` once a handler has taken them.
    fn args(&mut self) -> Option<&mut dyn Any>;
    /// Encodes the arguments, and appends them to `out`. Arguments that are given as JSON are
    /// always written as JSON.
    fn write_args(&self, codec: CallCodec, out: &mut Vec<u8>) -> Result<(), Unencodable>;
    /// Decodes a reply, and stores it.
    fn read_reply(&mut self, codec: CallCodec, bytes: &[u8]) -> Result<(), Malformed>;
    /// Stores the reply of a forwarded call, which is not decoded.
    fn keep_answer(&mut self, _: Answer) {}

    /// Returns the hash of the method's types, if known: see [`types`](super::types).
    fn types_key(&self) -> TypesKey;
    /// Whether the reply is an application error.
    fn is_error(&mut self) -> bool;
    /// Returns the typed values, or `None` if the values are JSON.
    fn values(&mut self) -> Option<&mut dyn TypedPayload>;
    /// Returns the method's input stream, if it has one.
    fn input(&self) -> Option<Arc<dyn InputSlot>> {
        None
    }
    /// Stores a stream as the reply: see [`ShapeOf::open`].
    fn open(&mut self, stream: &mut dyn Any);
}

/// The typed arguments and reply of one call, on the server side.
pub(crate) trait TypedPayload: CallPayload {
    /// Decodes the arguments, and stores them.
    fn read_args(&mut self, codec: CallCodec, bytes: &[u8]) -> Result<(), Malformed>;
    /// Starts receiving the method's input stream from a remote caller.
    fn receive_input(&mut self, call: &CallControl, decoder: ItemDecoder);
    /// Encodes the reply, and appends it to `out`.
    fn write_reply(&self, codec: CallCodec, out: &mut Vec<u8>) -> Result<(), Unencodable>;
    /// Returns the service name, and the function that encodes a stream item's public status.
    #[cfg(feature = "json")]
    fn item_status(&self) -> (&'static str, WriteStatus);
    /// Returns the [declared status](ShapeOf::declared_status) of the reply.
    fn declared_status(&self) -> Option<Status>;

    /// Returns samples of the reply, encoded with field names.
    fn reply_samples(&self) -> Vec<Vec<u8>>;
    /// Returns the functions used to infer the method's schemas; `None` for nebula's internal
    /// methods.
    #[cfg(feature = "json")]
    fn schema_types(&self) -> Option<MethodTypes>;
    /// Returns samples of all arguments, encoded with field names.
    #[cfg(feature = "testing")]
    fn arg_samples(&self) -> Vec<Vec<u8>>;
    /// Returns sample items of the method's input stream, if it has one.
    #[cfg(feature = "testing")]
    fn input_samples(&self) -> Option<(Vec<Vec<u8>>, SampledType)>;
    /// Returns the types of the arguments and of the reply.
    #[cfg(feature = "testing")]
    fn sampled_types(&self) -> [Vec<SampledType>; 2];
    /// Returns the whole return value of the method.
    fn reply(&mut self) -> Option<&mut dyn Any>;
    /// Returns the content of `Ok`, or the whole reply if it is not a `Result`.
    fn value(&mut self) -> Option<&mut dyn Any>;
    /// Moves the reply out of `value`, an `Option<T>`. A no-op unless `T` is the reply type or its
    /// `Ok` type.
    fn set_reply_from_any(&mut self, value: &mut dyn Any);
    /// Creates an empty container for the values of the same method.
    fn empty(&self) -> Box<dyn TypedPayload>;

    /// Drops the values, so that the container can serve another call.
    fn clear(&mut self);
    /// Swaps all values with those of another call of the same method.
    fn swap(&mut self, other: &mut dyn Any);
}

/// The arguments and the reply of one call of the method `M`.
pub struct CallValues<M: Method> {
    args: Option<M::Args>,
    input: <M::Input as MethodInput>::Slot,
    reply: Option<M::Reply>,
    /// Whether the values are nested so deeply that dropping them needs a larger stack.
    is_deeply_nested: Cell<bool>,
}

impl<M: Method> CallValues<M> {
    /// Creates the values of a new call.
    #[inline]
    pub(crate) fn new(args: M::Args, input: M::Input) -> Self {
        let input = input.into_slot();
        Self { args: Some(args), input, reply: None, is_deeply_nested: Cell::new(false) }
    }

    /// Creates a container without values, into which a server decodes the arguments.
    pub(crate) fn boxed() -> Box<dyn TypedPayload> {
        Box::new(Self::without_values())
    }

    #[inline]
    fn without_values() -> Self {
        Self {
            args: None,
            input: Default::default(),
            reply: None,
            is_deeply_nested: Cell::new(false),
        }
    }

    #[inline]
    pub(crate) fn take_args(&mut self) -> Option<M::Args> {
        self.args.take()
    }

    /// Takes the input stream for the handler with this context.
    pub(crate) fn take_input(&self, cx: &Context) -> Option<M::Input> {
        M::Input::take(&self.input, cx)
    }

    #[inline]
    pub(crate) fn set_reply(&mut self, reply: M::Reply) {
        self.reply = Some(reply);
    }

    /// Returns `written` unchanged, and notes for `drop` if it failed because of deep nesting.
    fn record_depth_error(&self, written: Result<(), Unencodable>) -> Result<(), Unencodable> {
        written.inspect_err(|error| {
            if error.is_too_deep() {
                self.is_deeply_nested.set(true);
            }
        })
    }

    /// Takes the return value of the method.
    #[inline]
    pub(crate) fn take_reply(&mut self) -> Option<M::Reply> {
        self.reply.take()
    }
}

impl<M: Method> Drop for CallValues<M> {
    #[inline]
    fn drop(&mut self) {
        if self.is_deeply_nested.get() {
            drop_deep(Box::new((self.args.take(), self.reply.take())));
        }
    }
}

impl<M: Method> CallPayload for CallValues<M> {
    fn args(&mut self) -> Option<&mut dyn Any> {
        match &mut self.args {
            Some(args) => Some(args),
            None => None,
        }
    }

    fn write_args(&self, codec: CallCodec, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        let Some(args) = &self.args else { return Err(Unencodable::taken()) };
        self.record_depth_error(args.encode(codec.format(), M::INFO.arguments(), out))
    }

    fn read_reply(&mut self, codec: CallCodec, bytes: &[u8]) -> Result<(), Malformed> {
        self.reply = Some(M::Shape::decode(bytes, codec.format())?);
        Ok(())
    }

    fn types_key(&self) -> TypesKey {
        types_key_of::<M>()
    }

    fn is_error(&mut self) -> bool {
        match &mut self.reply {
            Some(reply) => M::Shape::value(reply).is_none(),
            None => false,
        }
    }

    fn values(&mut self) -> Option<&mut dyn TypedPayload> {
        Some(self)
    }

    fn input(&self) -> Option<Arc<dyn InputSlot>> {
        M::Input::erased(&self.input)
    }

    fn open(&mut self, stream: &mut dyn Any) {
        self.reply = M::Shape::open(stream);
    }
}

/// Whether a method can be called with JSON. Only typed clients call the diagnostics service, so a
/// constant condition keeps the JSON code of its large reports out of every program.
#[cfg(feature = "json")]
const fn has_json(method: &crate::contract::info::MethodInfo) -> bool {
    !matches!(method.service_name().as_bytes(), b"nebula.node")
}

impl<M: Method> TypedPayload for CallValues<M> {
    fn read_args(&mut self, codec: CallCodec, bytes: &[u8]) -> Result<(), Malformed> {
        self.args = Some(match codec {
            #[cfg(feature = "json")]
            CallCodec::Json | CallCodec::PublicJson => {
                if const { !has_json(M::INFO) } {
                    return Err(Malformed::of("the service takes no JSON"));
                }
                M::Args::decode_json(bytes, M::INFO.arguments()).map_err(Malformed::of)?
            }
            _ => M::Args::decode(bytes, codec.format(), M::INFO.arguments())?,
        });
        Ok(())
    }

    fn receive_input(&mut self, call: &CallControl, decoder: ItemDecoder) {
        if let Some(input) = M::Input::receive(call, decoder) {
            self.input = input.into_slot();
        }
    }

    fn write_reply(&self, codec: CallCodec, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        let Some(reply) = &self.reply else { return Err(Unencodable::taken()) };
        self.record_depth_error(match codec {
            #[cfg(feature = "json")]
            CallCodec::Json | CallCodec::PublicJson => {
                if const { !has_json(M::INFO) } {
                    return Err(Unencodable::taken());
                }
                if codec == CallCodec::Json {
                    M::Shape::encode_json(reply, out)
                } else {
                    with_public_reply(M::INFO.service_name(), || {
                        match M::Shape::error_status(reply) {
                            Some(status) => encode_status(status, out),
                            None => M::Shape::encode_json(reply, out),
                        }
                    })
                }
            }
            _ => M::Shape::encode(reply, codec.format(), out),
        })
    }

    #[cfg(feature = "json")]
    fn item_status(&self) -> (&'static str, WriteStatus) {
        (M::INFO.service_name(), |item, out| write_item_status(M::Shape::item_status, item, out))
    }

    fn declared_status(&self) -> Option<Status> {
        M::Shape::declared_status(self.reply.as_ref()?)
    }

    fn reply_samples(&self) -> Vec<Vec<u8>> {
        M::Shape::samples()
    }

    #[cfg(feature = "json")]
    fn schema_types(&self) -> Option<MethodTypes> {
        // A constant, so that the other branch is not compiled.
        if const { is_internal_service(M::INFO.service_name()) } {
            None
        } else {
            let reply = M::Shape::schema_types::<M>();
            Some(MethodTypes {
                arguments: M::Args::schema_types(),
                reply,
                derived: M::derived_schemas(),
            })
        }
    }

    #[cfg(feature = "testing")]
    fn arg_samples(&self) -> Vec<Vec<u8>> {
        join_samples(&M::Args::samples(), M::INFO.arguments())
    }

    #[cfg(feature = "testing")]
    fn input_samples(&self) -> Option<(Vec<Vec<u8>>, SampledType)> {
        M::Input::samples()
    }

    #[cfg(feature = "testing")]
    fn sampled_types(&self) -> [Vec<SampledType>; 2] {
        // A constant, so that the other branch is not compiled.
        if const { is_internal_service(M::INFO.service_name()) } {
            Default::default()
        } else {
            [M::Args::sampled_types(), M::Shape::sampled_types()]
        }
    }

    fn reply(&mut self) -> Option<&mut dyn Any> {
        match &mut self.reply {
            Some(reply) => Some(reply),
            None => None,
        }
    }

    fn value(&mut self) -> Option<&mut dyn Any> {
        match M::Shape::value(self.reply.as_mut()?) {
            Some(value) => Some(value),
            None => None,
        }
    }

    fn set_reply_from_any(&mut self, value: &mut dyn Any) {
        if let Some(reply) = value.downcast_mut::<Option<M::Reply>>() {
            std::mem::swap(&mut self.reply, reply);
            *reply = None;
        } else if let Some(value) = value.downcast_mut::<Option<Value<M>>>()
            && let Some(value) = value.take()
        {
            self.reply = Some(M::Shape::whole(value));
        }
    }

    fn empty(&self) -> Box<dyn TypedPayload> {
        Self::boxed()
    }

    fn clear(&mut self) {
        *self = Self::without_values();
    }

    fn swap(&mut self, other: &mut dyn Any) {
        if let Some(other) = other.downcast_mut::<Self>() {
            std::mem::swap(other, self);
        }
    }
}

/// Appends the JSON error that represents a public status.
#[cfg(feature = "json")]
fn encode_status(status: Status, out: &mut Vec<u8>) -> Result<(), Unencodable> {
    encode_json(&Err::<(), _>(BTreeMap::from([(STATUS_KEY, status)])), out)
}

/// Appends the public status of a stream item as a JSON error. Returns `false`, and writes nothing,
/// if the item has no such status.
#[cfg(feature = "json")]
fn write_item_status(
    status_of: fn(&dyn Any) -> Option<Status>,
    item: &dyn Any,
    out: &mut Vec<u8>,
) -> Result<bool, String> {
    catch_panic(|| match status_of(item) {
        Some(status) => encode_status(status, out).map(|()| true),
        None => Ok(false),
    })
}

impl dyn TypedPayload + '_ {
    /// Moves all values into a new container, and leaves this one empty.
    pub(crate) fn take(&mut self) -> Box<dyn TypedPayload>
    where
        Self: 'static,
    {
        let mut taken = self.empty();
        taken.swap(self);
        taken
    }
}

impl<M: Method> fmt::Debug for CallValues<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The values are application data, so they are never printed.
        f.debug_struct("CallValues").field("method", &M::INFO.method_name()).finish_non_exhaustive()
    }
}
