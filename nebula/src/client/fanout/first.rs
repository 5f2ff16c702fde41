use std::fmt;

use futures_util::future::BoxFuture;

use super::{SuccessPredicate, fan_out};
use crate::client::call_spec::UnsentCall;
use crate::client::error::fanout_error::FirstError;
use crate::client::reply::Reply;
use crate::client::span::success;
use crate::client::strategy::fanout::FanoutMachine;
use crate::service::method::{Error, Method, Value};

/// A call to every target that returns the first success, which has not been made yet.
#[must_use = "a call does nothing until it is awaited"]
pub struct First<'a, M: Method> {
    call: UnsentCall<'a, M>,
    success: Option<SuccessPredicate<'a, M>>,
}

impl<'a, M: Method> First<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>) -> Self {
        Self { call, success: None }
    }

    /// Counts only values for which `success` returns true. Failures never count, and neither does
    /// a value on which `success` panics.
    pub fn success(mut self, success: impl Fn(&Value<M>) -> bool + Send + 'a) -> Self {
        self.success = Some(Box::new(success));
        self
    }
}

impl<'a, M: Method> IntoFuture for First<'a, M> {
    type Output = Result<Reply<Value<M>>, FirstError<Value<M>, Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        fan_out(self.call, "first", success, move |call| async move {
            let machine = FanoutMachine::first(call.targets.clone(), || call.why.clone())?;
            call.run::<M, _>(machine, self.success, |first, elapsed, log| {
                first.into_first(elapsed, log)
            })
            .await
        })
    }
}

impl<M: Method> fmt::Debug for First<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("First").field(&self.call).finish()
    }
}
