//! The plugin view of a call, before its method runs and after it completes.

use std::any::TypeId;
use std::any::type_name;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::discard::Discard as _;

use super::host::Host;
use super::refusal::Refusal;
use crate::contract::context::{Caller, Context};
use crate::contract::info::MethodInfo;
use crate::contract::payload::args::Args;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::streams::output::HandlerOutput;
use crate::contract::payload::values::TypedPayload;

/// An incoming call, which plugins can inspect and modify before it reaches the method.
///
/// The arguments are a tuple of the method's parameters after `&self` and `cx`: those of
/// `put(&self, user: User)` are a `(User,)`.
pub struct Inbound<'c> {
    pub(super) method: &'static MethodInfo,
    pub(in crate::serve) cx: &'c mut Context,
    pub(super) host: &'c Host,
    pub(super) values: &'c mut dyn TypedPayload,
    pub(super) progress: &'c mut HookProgress,
}

impl Inbound<'_> {
    /// The description of the method.
    #[cfg(feature = "metrics")]
    pub(crate) fn info(&self) -> &'static MethodInfo {
        self.method
    }

    /// The wire name of the service.
    pub fn service(&self) -> &'static str {
        self.method.service_name()
    }

    /// The wire name of the method.
    pub fn method(&self) -> &'static str {
        self.method.method_name()
    }

    /// Whether the method takes or returns a stream. The `around` hook of such a call runs until
    /// the last item.
    pub fn has_streams(&self) -> bool {
        self.method.has_streams()
    }

    /// Whether the call goes to an actor of a keyed service.
    pub(crate) fn is_keyed(&self) -> bool {
        self.host.is_keyed()
    }

    /// Whether the method is idempotent.
    pub fn is_idempotent(&self) -> bool {
        self.method.is_idempotent()
    }

    /// The authenticated calling node; `None` if the client has no node.
    pub fn caller(&self) -> Option<&Caller> {
        self.cx.caller()
    }

    /// The header with this key, which must be in lower case. Headers are set by the caller, and
    /// are not verified.
    pub fn header(&self, key: &str) -> Option<&str> {
        self.cx.header(key)
    }

    /// The context of the call.
    pub fn context(&self) -> &Context {
        self.cx
    }

    /// Adds a value to the context, and replaces the previous value of its type. Inner plugins, the
    /// method and the `after` hooks find it with [`Context::extension`]. A caller cannot forge such
    /// values, and they are not forwarded with calls to other nodes.
    pub fn insert_extension<T: Send + Sync + 'static>(&mut self, value: T) {
        self.cx.insert_extension(value);
    }

    /// This plugin's view of the service.
    pub fn host(&self) -> &Host {
        self.host
    }

    /// The arguments, if they are the tuple `T`, such as `(String,)`, and the method has not taken them
    /// yet.
    ///
    /// # Panics
    ///
    /// If no method of the service takes `T`, which fails the call. Otherwise a mistake in `T` would
    /// skip the plugin's check. `()` is always allowed.
    #[track_caller]
    pub fn args<T: Args>(&mut self) -> Option<&mut T> {
        let (wanted, methods) = (TypeId::of::<T>(), || self.host.methods());
        assert!(
            wanted == TypeId::of::<()>()
                || self.method.may_take(wanted)
                || methods().is_empty()
                || methods().iter().any(|method| method.may_take(wanted)),
            "no method of `{}` takes the arguments `{}`",
            self.host.service(),
            type_name::<T>()
        );

        self.progress.save_args(self.values);
        self.values.args()?.downcast_mut()
    }

    /// The arguments in their wire encoding, for example for cache keys and logs. `None` if the
    /// method has taken them, or if they cannot be encoded.
    pub fn encoded_args(&self) -> Option<Bytes> {
        CallCodec::for_types(self.values.types_key())
            .write_args(self.values)
            .ok()
            .map(|(_, args)| args)
    }

    /// Whether there is a reply, from the method or from a plugin.
    pub(super) fn is_answered(&mut self) -> bool {
        self.values.reply().is_some()
    }

    /// The reply, if it has the type `T`: either the whole return value of the method, or the
    /// content of its `Ok`.
    pub fn reply<T: 'static>(&mut self) -> Option<&mut T> {
        reply(&mut *self.values)
    }

    /// The reply in its wire encoding. `None` if there is no reply yet, or if it cannot be encoded.
    pub fn encoded_reply(&self) -> Option<Bytes> {
        encoded_reply(&*self.values)
    }

    /// Whether the method returned `Err`.
    pub fn is_error(&mut self) -> bool {
        self.values.is_error()
    }

    /// Sets the reply, either to the whole return value of the method, or to the content of its
    /// `Ok`. If the method has not run yet, it is skipped. If it has run, its reply is replaced.
    ///
    /// # Errors
    ///
    /// Returns the value if the method has a different return type.
    pub fn answer<T: 'static>(&mut self, value: T) -> Result<(), WrongType<T>> {
        // The payload takes the value out of the `Option` only if its type matches.
        let mut value = Some(value);
        self.values.set_reply_from_any(&mut value);
        value.map_or(Ok(()), |value| Err(WrongType(value)))
    }

    /// Like [`answer`](Self::answer), with an encoded reply.
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes do not decode as this method's reply type.
    pub(crate) fn answer_encoded(&mut self, reply: &[u8]) -> Result<(), String> {
        let values = &mut *self.values;
        let bytes = Bytes::copy_from_slice(reply);
        // A postcard reply may begin with the same bytes as the tag, so postcard is also tried if
        // the rest is not valid CBOR.
        if let Some(cbor) = reply.strip_prefix(SELF_DESCRIBED_CBOR_TAG)
            && CallCodec::Cbor.read_reply(&bytes.slice_ref(cbor), values).is_ok()
        {
            return Ok(());
        }
        CallCodec::Postcard.read_reply(&bytes, values)
    }
}

/// The prefix of a reply that is encoded with field names: the self-described CBOR tag.
const SELF_DESCRIBED_CBOR_TAG: &[u8] = &[0xd9, 0xd9, 0xf7];

/// Encodes the reply in the form that [`Inbound::answer_encoded`] accepts. Returns `None` if there
/// is no reply, or if it cannot be encoded.
pub(super) fn encoded_reply(values: &dyn TypedPayload) -> Option<Bytes> {
    match CallCodec::for_types(values.types_key()).write_reply(values).ok()? {
        (CallCodec::Cbor, reply) => Some([SELF_DESCRIBED_CBOR_TAG, &reply].concat().into()),
        (_, reply) => Some(reply),
    }
}

/// Returns the reply, or the content of its `Ok`.
pub(super) fn reply<T: 'static>(values: &mut dyn TypedPayload) -> Option<&mut T> {
    if values.reply()?.is::<T>() {
        return values.reply()?.downcast_mut();
    }
    values.value()?.downcast_mut()
}

impl fmt::Debug for Inbound<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The arguments are application data, so they are never printed.
        f.debug_struct("Inbound")
            .field("service", &self.service())
            .field("method", &self.method())
            .field("context", &self.cx)
            .finish_non_exhaustive()
    }
}

/// The value does not match the method's reply type.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("`{}` is not a valid reply for this method", type_name::<T>())]
pub struct WrongType<T>(pub T);

/// How a call ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Ended<'c> {
    /// The method or a plugin replied.
    Replied,
    /// The method returned `Err`.
    Failed,
    /// A plugin rejected the call.
    Refused(&'c Refusal),
    /// The method or a plugin panicked, with this message.
    Panicked(&'c str),
    /// The handler was dropped, at its deadline or
    /// [with its caller](crate::guide::calls#cancellation).
    Cancelled,
}

/// A completed call, as passed to [`Plugin::after`](super::Plugin::after).
pub struct Finished<'c> {
    pub(super) method: &'static MethodInfo,
    pub(super) cx: &'c Context,
    pub(super) host: &'c Host,
    pub(super) elapsed: Duration,
    pub(super) ended: Ended<'c>,
    pub(super) values: Option<&'c mut dyn TypedPayload>,
}

impl<'c> Finished<'c> {
    /// The description of the method.
    #[cfg(feature = "metrics")]
    pub(crate) fn info(&self) -> &'static MethodInfo {
        self.method
    }

    /// The wire name of the service.
    pub fn service(&self) -> &'static str {
        self.method.service_name()
    }

    /// The wire name of the method.
    pub fn method(&self) -> &'static str {
        self.method.method_name()
    }

    /// The authenticated calling node; `None` if the client has no node.
    pub fn caller(&self) -> Option<&Caller> {
        self.cx.caller()
    }

    /// The context of the call.
    pub fn context(&self) -> &Context {
        self.cx
    }

    /// This plugin's view of the service.
    pub fn host(&self) -> &Host {
        self.host
    }

    /// How the call ended.
    pub fn ended(&self) -> Ended<'c> {
        self.ended
    }

    /// The time since the first hook of the call.
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// The number of items that the method has sent, if it returns a stream.
    pub fn items(&self) -> Option<u64> {
        let output = self.cx.unrecorded_extension::<HandlerOutput>();
        output.filter(|_| self.method.returns_a_stream()).map(HandlerOutput::sent)
    }

    /// The reply, if it has the type `T`: either the whole return value of the method, or the
    /// content of its `Ok`.
    pub fn reply<T: 'static>(&mut self) -> Option<&mut T> {
        reply(&mut **self.values.as_mut()?)
    }

    /// The reply in its wire encoding. `None` if there is no reply.
    pub fn encoded_reply(&self) -> Option<Bytes> {
        encoded_reply(&**self.values.as_ref()?)
    }
}

impl fmt::Debug for Finished<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Finished")
            .field("service", &self.service())
            .field("method", &self.method())
            .field("ended", &self.ended)
            .field("elapsed", &self.elapsed)
            .finish_non_exhaustive()
    }
}

/// The progress of a call through the plugin chain.
///
/// A local call passes its arguments by value, and hooks may change them in place. If a hook then
/// rejects the call, the caller needs the original arguments for a retry on another node. They are
/// therefore encoded when a hook first accesses them.
pub(super) struct HookProgress {
    /// Whether the original arguments still have to be saved, for a retry on another node.
    must_save_args: bool,
    /// The original arguments, saved before a plugin could change them, if they could be encoded.
    original_args: Option<(CallCodec, Bytes)>,
    /// Whether the method has been started.
    pub(super) method_started: bool,
}

impl HookProgress {
    /// Creates the progress of a call that has not run. If `may_retry` is set, the original
    /// arguments are preserved, so that the call can be retried on another node.
    pub(super) fn new(may_retry: bool) -> Self {
        Self { must_save_args: may_retry, original_args: None, method_started: false }
    }

    /// Saves the original arguments before the first plugin may change them.
    pub(super) fn save_args(&mut self, values: &dyn TypedPayload) {
        if std::mem::take(&mut self.must_save_args) {
            self.original_args = CallCodec::Cbor.write_args(values).ok();
        }
    }

    /// Restores the original arguments, if a plugin has accessed them.
    pub(super) fn restore_args(&mut self, values: &mut dyn TypedPayload) {
        if let Some((codec, bytes)) = self.original_args.take() {
            codec.read_args(&bytes, values).discard("this node encoded the bytes");
        }
    }
}

/// An extension that limits how long the method of a keyed call may run, excluding the wait for its
/// actor.
pub(crate) struct MethodTimeLimit(pub(crate) Duration);
