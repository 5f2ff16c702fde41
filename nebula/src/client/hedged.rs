use std::fmt;
use std::time::Duration;

use crate::client::call_spec::UnsentCall;
use crate::client::error::CallError;
use crate::client::future::Unicast;
use crate::client::with_metadata::CallWithMetadata;
use crate::service::method::{Error, Method, Value};

/// A call that asks a second node when the first is slow, and has not been made yet: see
/// [`Call::hedge`](crate::Call::hedge).
#[must_use = "a call does nothing until it is awaited"]
pub struct Hedged<'a, M: Method>(pub(super) UnsentCall<'a, M>);

impl<'a, M: Method> Hedged<'a, M> {
    /// See [`Call::timeout`](crate::Call::timeout).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.spec.options = self.0.spec.options.timeout(timeout);
        self
    }

    /// See [`Call::reply`](crate::Call::reply). It returns the node that replied, first or second, and its reply
    /// headers.
    pub fn reply(self) -> CallWithMetadata<'a, M> {
        CallWithMetadata(self.0)
    }
}

impl<'a, M: Method> IntoFuture for Hedged<'a, M> {
    type Output = Result<Value<M>, CallError<Error<M>>>;
    type IntoFuture = Unicast<'a, M>;

    fn into_future(self) -> Unicast<'a, M> {
        Unicast::new(self.0)
    }
}

impl<M: Method> fmt::Debug for Hedged<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Hedged").field(&self.0).finish()
    }
}
