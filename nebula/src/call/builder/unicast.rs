//! The unicast forms of a call that have their own builder: hedged, and with reply metadata.

use std::fmt;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::call::builder::Call;
use crate::call::error::CallError;
use crate::call::options::not_a_future::not_a_future;
use crate::call::plan::spec::UnsentCall;
use crate::call::reply::FullReply;
use crate::call::unicast::future::Unicast;
use crate::contract::payload::method::{Error, Method, Value};

impl<'a, M: Method, Targets> Call<'a, M, Targets> {
    /// Sends the call to one node, and returns a [`FullReply`](crate::call::FullReply) instead of
    /// the bare value.
    ///
    /// The reply includes the node that replied, the call's duration, and the [reply
    /// headers](crate::Context::reply_header) set by the handler or a server-side plugin. All
    /// unicast options apply. A client without a node reports its service as `local`.
    ///
    /// Errors carry no reply headers, not even the method's own error. To [read
    /// them](crate::call::Replies::headers), use [`all`](Self::all) on a call [`to`](Call::to) one
    /// node. `reply` costs a few more allocations than a plain call.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// #[service]
    /// trait Store {
    ///     #[api(idempotent)]
    ///     async fn find(&self, cx: &Context, id: u64) -> Option<String>;
    /// }
    ///
    /// struct Empty;
    /// impl Store for Empty {
    ///     async fn find(&self, cx: &Context, _: u64) -> Option<String> {
    ///         // Fails only if the header is invalid or the caller no longer waits.
    ///         let _ = cx.reply_header("rows-read", "12");
    ///         None
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> nebula::Result<()> {
    /// let store = StoreClient::local(Empty);
    /// let reply = store.find(7).reply().await?;
    /// assert_eq!(reply.value, None);
    /// assert_eq!(reply.headers.get("rows-read"), Some("12"));
    /// assert_eq!(reply.node.to_string(), "local");
    /// # Ok(())
    /// # }
    /// ```
    pub fn reply(self) -> CallWithMetadata<'a, M> {
        CallWithMetadata(self.into_unsent())
    }
}

/// An unsent hedged call, which tries a second node if the first is slow: see
/// [`Call::hedge`](crate::Call::hedge).
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
/// started keeps running, unless it is `idempotent` or has a stream.
#[must_use = "a call does nothing until it is awaited"]
pub struct Hedged<'a, M: Method>(pub(super) UnsentCall<'a, M>);

impl<'a, M: Method> Hedged<'a, M> {
    /// See [`Call::reply`](crate::Call::reply). Returns whichever of the two nodes replied, and its
    /// reply headers.
    pub fn reply(self) -> CallWithMetadata<'a, M> {
        CallWithMetadata(self.0)
    }
}

not_a_future!([M: Method] Hedged<'a, M>);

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

/// An unsent unicast call that returns its reply together with the node and the headers: see
/// [`Call::reply`](crate::Call::reply).
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
/// started keeps running, unless it is `idempotent` or has a stream.
#[must_use = "a call does nothing until it is awaited"]
pub struct CallWithMetadata<'a, M: Method>(pub(super) UnsentCall<'a, M>);

not_a_future!([M: Method] CallWithMetadata<'a, M>);

impl<'a, M: Method> IntoFuture for CallWithMetadata<'a, M> {
    type Output = Result<FullReply<Value<M>>, CallError<Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        async move {
            let metadata = self.0.spec.options.request_metadata();
            let began = Instant::now();
            let value = Unicast::new(self.0).await?;
            Ok(metadata.reply(value, began.elapsed()))
        }
        .boxed()
    }
}

impl<M: Method> fmt::Debug for CallWithMetadata<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replying").field(&self.0).finish()
    }
}
