use std::fmt;

use futures_util::future::{BoxFuture, FutureExt};

use super::{FanoutCall, SuccessPredicate};
use crate::client::call_spec::{CallSpec, UnsentCall};
use crate::client::error::fanout_error::FirstError;
use crate::client::outside::in_runtime;
use crate::client::reply::Reply;
use crate::client::span::{observed, span_of, success};
use crate::client::strategy::fanout::FanoutMachine;
use crate::service::method::{Error, Method, Value};
use crate::service::payload::CallValues;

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

    fn into_future(mut self) -> Self::IntoFuture {
        let node = self.call.spec.node();
        let made = async move {
            let mut values = CallValues::<M>::new(self.call.args, self.call.input);
            let span = span_of(&mut self.call.spec, &mut values, "first");
            observed(span, make(self.call.spec, values, self.success), success).await
        };
        in_runtime(node, made).boxed()
    }
}

async fn make<M: Method>(
    spec: CallSpec<'_>,
    values: CallValues<M>,
    success: Option<SuccessPredicate<'_, M>>,
) -> Result<Reply<Value<M>>, FirstError<Value<M>, Error<M>>> {
    let call = FanoutCall::begin(spec, Box::new(values), false).await;
    let machine = FanoutMachine::first(call.targets.clone(), || call.why.clone())?;
    call.run::<M, _>(machine, success, |first, elapsed, log| first.into_first(elapsed, log)).await
}

impl<M: Method> fmt::Debug for First<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("First").field(&self.call).finish()
    }
}
