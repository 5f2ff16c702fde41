//! Multicast calls that need a quorum of equal values.

use std::fmt;
use std::future::poll_fn;

use futures_util::future::BoxFuture;

use super::builder::Multicast;
use super::holds;
use super::stragglers::StragglerResults;
use crate::call::error::CallError;
use crate::call::error::attempt::Outcome;
use crate::call::options::not_a_future::not_a_future;
use crate::call::quorum::agreement::{Agreement, AgreementError, AgreementMachine};
use crate::call::quorum::fanout::{FanoutKind, QuorumRule, TargetResult};
use crate::call::quorum::threshold::sealed::Required;
use crate::call::reply::Entry;

const PANIC_WARNING: &str = "comparison of replies panicked; they count as different";

/// An unsent multicast call that needs a quorum of equal values: see
/// [`Call::agreed`](crate::Call::agreed).
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the calls in flight. The
/// method may have started on some nodes, where it keeps running unless it is `idempotent`.
#[must_use = "a call does nothing until it is awaited"]
pub struct Agreed<'a, T, E> {
    call: Multicast<'a, T, E>,
    threshold: QuorumRule,
}

impl<'a, T: Send + 'a, E: Send + 'a> Agreed<'a, T, E> {
    pub(crate) fn new(call: Multicast<'a, T, E>, threshold: impl Required) -> Self {
        Self { call, threshold: threshold.rule() }
    }

    /// Counts only values for which `success` returns true, for example only `Some`.
    pub fn success(self, success: impl Fn(&T) -> bool + Send + 'a) -> Self {
        Self { call: self.call.success(success), ..self }
    }
}

not_a_future!([T, E] Agreed<'a, T, E>);

impl<'a, T: PartialEq + Send + 'a, E: Send + 'a> IntoFuture for Agreed<'a, T, E> {
    type Output = Result<Agreement<T, E>, AgreementError<T, E>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { call, threshold } = self;
        call.run(FanoutKind::Quorum(threshold), move |mut call, classifier| async move {
            let required = call.required(threshold).map_err(AgreementError::NotSent)?;
            let mut machine = AgreementMachine::new(call.targets.nodes.to_vec(), required)
                .with_coverage(call.targets.coverage.clone());

            let batch = 1;
            while !machine.is_decided() {
                call.launch(required);
                if !poll_fn(|cx| call.poll_receive(cx, batch)).await {
                    break;
                }
                for (TargetResult { index, result, elapsed, .. }, is_success) in
                    call.take_results(&classifier)
                {
                    machine.add(index, (result, is_success), elapsed, |a, b| {
                        holds(|| a == b, PANIC_WARNING)
                    });
                }
            }

            // The closure supplies the entry of each target that has not replied.
            let result = machine.finish(|node| {
                let log = call.in_flight.unanswered_log(&node, Outcome::Cancelled);
                let result = Err(CallError::Cancelled(log));
                Entry { node, result, elapsed: call.started.elapsed() }
            });
            call.record_result(result.is_ok());
            call.finish_stragglers(StragglerResults::Discard);
            result
        })
    }
}

impl<T, E> fmt::Debug for Agreed<'_, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Agreed").finish_non_exhaustive()
    }
}
