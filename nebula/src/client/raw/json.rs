//! The payload of a call in JSON.

use std::any::Any;
use std::cell::Cell;

use crate::client::error::CallError;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::streams::source::OpenedStream;
use crate::service::codec::CallCodec;
use crate::service::description::ServiceDescription;
use crate::service::payload::{CallPayload, TypedPayload};
use crate::service::types::TypesKey;
use crate::service::values::{Format, drop_deep};
use crate::service::wire::{Malformed, Unencodable, Wire, decode, encode_json};

/// The arguments and the reply of a call by name, each a `V`: JSON as a value or as its text.
pub(super) struct JsonPayload<V: Wire> {
    args: Option<V>,
    reply: Option<Result<V, V>>,
    /// The stream that the method has opened, if it has.
    pub(super) stream: Option<OpenedStream>,
    /// The description of the service, if the node has sent it.
    pub(super) description: Option<ServiceDescription>,
    /// The arguments are nested too deeply for the usual recursive drop.
    is_deep: Cell<bool>,
}

impl<V: Wire> Drop for JsonPayload<V> {
    fn drop(&mut self) {
        if self.is_deep.get() {
            drop_deep(Box::new(self.args.take()));
        }
    }
}

impl<V: Wire> JsonPayload<V> {
    pub(super) fn new(args: V) -> Self {
        Self {
            args: Some(args),
            reply: None,
            stream: None,
            description: None,
            is_deep: Cell::new(false),
        }
    }

    /// Returns the value that the method returned, or its own error.
    pub(super) fn into_reply(mut self) -> Result<V, CallError<V>> {
        let reply = self.reply.take().or_else(|| serde_json::from_str("null").ok().map(Ok));
        reply.ok_or_else(|| CallError::Protocol(AttemptLog::default()))?.map_err(CallError::App)
    }
}

impl<V: Wire> CallPayload for JsonPayload<V> {
    fn args(&mut self) -> Option<&mut dyn Any> {
        self.args.as_mut().map(|args| args as &mut dyn Any)
    }

    fn write_args(&self, _: CallCodec, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        let args = self.args.as_ref().ok_or_else(Unencodable::taken)?;
        encode_json(args, out).inspect_err(|error| self.is_deep.set(error.is_too_deep()))
    }

    fn types(&self) -> TypesKey {
        TypesKey::Json
    }

    fn read_reply(&mut self, codec: CallCodec, bytes: &[u8]) -> Result<(), Malformed> {
        if codec == CallCodec::Cbor {
            // Results are JSON, as the arguments.
            self.description = Some(decode(bytes, Format::Cbor)?);
            return Ok(());
        }
        self.reply = Some(serde_json::from_slice(bytes).map_err(Malformed::of)?);
        Ok(())
    }

    fn is_error(&mut self) -> bool {
        matches!(self.reply, Some(Err(_)))
    }

    fn values(&mut self) -> Option<&mut dyn TypedPayload> {
        None
    }

    fn open(&mut self, stream: &mut dyn Any) {
        self.stream = stream.downcast_mut::<Option<OpenedStream>>().and_then(Option::take);
    }
}
