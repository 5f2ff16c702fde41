//! A completed call, as passed to `after` hooks.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::host::Host;
use super::inbound::{encoded_reply, reply};
use super::refusal::Refusal;
use crate::context::{Caller, Context};
use crate::service::info::MethodInfo;
use crate::service::payload::TypedPayload;
use crate::service::streams::output::HandlerOutput;

/// How a call ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Ended<'c> {
    /// The method or a plugin replied.
    Replied,
    /// The method returned its own `Err`.
    Failed,
    /// A plugin refused the call.
    Refused(&'c Refusal),
    /// The method or a plugin panicked, with this message.
    Panicked(&'c str),
    /// The caller no longer waits for the call, or its deadline has passed.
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

    /// The node of the caller, as authenticated; `None` if the client has no node.
    pub fn caller(&self) -> Option<&Caller> {
        self.cx.caller()
    }

    /// The context of the call.
    pub fn context(&self) -> &Context {
        self.cx
    }

    /// The service, from the view of this plugin.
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
        let output = self.cx.extension::<HandlerOutput>();
        output.filter(|_| self.method.returns_a_stream()).map(HandlerOutput::sent)
    }

    /// The reply, if it has the type `T`: either the whole return value of the method, or the
    /// content of its `Ok`.
    pub fn reply<T: 'static>(&mut self) -> Option<&mut T> {
        reply(&mut **self.values.as_mut()?)
    }

    /// The reply as it would be sent. `None` if there is no reply.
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
