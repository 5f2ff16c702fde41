use std::fmt;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::client::call_spec::UnsentCall;
use crate::client::error::CallError;
use crate::client::future::Unicast;
use crate::client::reply::FullReply;
use crate::service::method::{Error, Method, Value};

/// A call to one node that returns its reply with the node and the headers, which has not been made
/// yet: see [`Call::reply`](crate::Call::reply).
#[must_use = "a call does nothing until it is awaited"]
pub struct CallWithMetadata<'a, M: Method>(pub(super) UnsentCall<'a, M>);

impl<'a, M: Method> IntoFuture for CallWithMetadata<'a, M> {
    type Output = Result<FullReply<Value<M>>, CallError<Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        async move {
            let (metadata, began) = (self.0.spec.options.ask_metadata(), Instant::now());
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
