//! Multicast calls that return after enough successes: a quorum, or the first success.

use std::fmt;

use futures_util::future::BoxFuture;

use super::{FanoutCall, SuccessPredicate};
use crate::client::call_spec::UnsentCall;
use crate::client::not_a_future::not_a_future;
use crate::client::reply::fanout_error::{FirstError, QuorumError};
use crate::client::reply::{Reply, Votes};
use crate::client::strategy::threshold::sealed::Required;
use crate::payload::method::{Error, Method, Value};

/// An unsent multicast call that needs a quorum of successes.
///
/// # Cancel safety
///
/// Dropping the future cancels the calls in flight. The method may have run on some nodes.
#[must_use = "a call does nothing until it is awaited"]
pub struct Quorum<'a, M: Method> {
    call: UnsentCall<'a, M>,
    threshold: Box<dyn Required + Send>,
    success: Option<SuccessPredicate<'a, Value<M>>>,
}

impl<'a, M: Method> Quorum<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>, threshold: impl Required + Send + 'static) -> Self {
        Self { call, threshold: Box::new(threshold), success: None }
    }

    /// Counts only values for which `success` returns true. Failures never count, and neither does
    /// a value on which `success` panics.
    pub fn success(mut self, success: impl Fn(&Value<M>) -> bool + Send + 'a) -> Self {
        self.success = Some(Box::new(success));
        self
    }
}

not_a_future!([M: Method] Quorum<'a, M>);

impl<'a, M: Method> IntoFuture for Quorum<'a, M> {
    type Output = Result<Votes<Value<M>, Error<M>>, QuorumError<Value<M>, Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.call.multicast().with_success(self.success).quorum_of(self.threshold)
    }
}

impl FanoutCall {
    /// Returns the number of successes that are needed. Removes all targets if that number cannot
    /// be determined.
    pub(super) fn required<T, E>(
        &mut self,
        threshold: &dyn Required,
    ) -> Result<usize, QuorumError<T, E>> {
        if self.why.is_final() {
            return Err(QuorumError::NoTarget(self.why.clone()));
        }
        let (service, method) = (self.why.service(), self.why.method());
        if threshold.counts_configured()
            && let Some(disagreement) = self.disagreement.take()
        {
            tracing::info!(
                target: "nebula::client::fanout::quorum",
                service,
                method,
                "{disagreement}"
            );
            return Err(disagreement.into());
        }
        let required = threshold.required(self.configured, self.targets.len());
        if threshold.counts_configured() && !self.is_certain {
            tracing::warn!(
                target: "nebula::client::fanout::quorum",
                service,
                method,
                "cannot compute a majority: without a topology, this node must have joined \
                 its cluster and know the services of every live node"
            );
            self.targets.clear();
        }
        let live = self.targets.len();
        if live < required {
            // Omit a report without per-node reasons, which would wrongly claim that no node is
            // known.
            let why = (self.why.nodes().len() > 0 || live == 0).then(|| self.why.to_string());
            tracing::info!(
                target: "nebula::client::fanout::quorum",
                live,
                required,
                why,
                "quorum rejected before any call was sent"
            );
        }
        Ok(required)
    }
}

impl<M: Method> fmt::Debug for Quorum<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Quorum").field(&self.call).finish()
    }
}

/// An unsent multicast call that returns the first success.
///
/// # Cancel safety
///
/// Dropping the future cancels the calls in flight. The method may have run on some nodes.
#[must_use = "a call does nothing until it is awaited"]
pub struct First<'a, M: Method> {
    call: UnsentCall<'a, M>,
    success: Option<SuccessPredicate<'a, Value<M>>>,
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

not_a_future!([M: Method] First<'a, M>);

impl<'a, M: Method> IntoFuture for First<'a, M> {
    type Output = Result<Reply<Value<M>>, FirstError<Value<M>, Error<M>>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.call.multicast().with_success(self.success).first()
    }
}

impl<M: Method> fmt::Debug for First<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("First").field(&self.call).finish()
    }
}
