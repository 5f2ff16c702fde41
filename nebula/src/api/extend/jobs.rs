//! What a job runner needs in order to store calls, and to make them later.

use std::time::Duration;

use nebula_codec::size_limit::count_discarded;

pub use crate::call::client::stored::ConcurrencyLimits;
use crate::call::client::stored::StoredCall;
use crate::call::error::CallError;
use crate::contract::context::Context;
use crate::contract::context::errors::ReplyHeaderError;
use crate::contract::context::trace::TraceContext;
pub use crate::contract::fields::{JobAttempt, JobDecision};
use crate::node::Node;

/// Runs a conversion into a [`StoredCall`], which stops encoding arguments above `limit` bytes.
///
/// # Errors
///
/// Returns the full length of arguments that exceed the limit.
pub fn with_size_limit<T>(limit: usize, convert: impl FnOnce() -> T) -> Result<T, usize> {
    match count_discarded(limit, convert) {
        (converted, 0) => Ok(converted),
        // The buffer keeps `limit + 1` bytes, and the rest is discarded.
        (_, discarded) => Err(limit + 1 + discarded),
    }
}

/// Like [`StoredCall::make`], for an attempt of a job, whose span is `trace`. Also returns the
/// handler's decision, even with an application error.
///
/// # Cancel safety
///
/// Dropping the future cancels the call. The method may have run, completely or in part.
pub async fn make_attempt(
    node: &Node,
    call: &StoredCall,
    timeout: Duration,
    job: JobAttempt,
    trace: Option<TraceContext>,
) -> (Result<(), CallError<String>>, Option<JobDecision>) {
    call.call_via(node.calling_node(), timeout, Some(job), trace).await
}

/// The job for which a handler runs, as its caller claims. `None` for an ordinary call.
pub fn current_attempt(cx: &Context) -> Option<JobAttempt> {
    cx.job_attempt()
}

/// Adds a handler's decision to its reply, and replaces an earlier one.
///
/// # Errors
///
/// Fails if the reply can no longer carry it, like [`Context::reply_header`].
pub fn send_decision(cx: &Context, decision: JobDecision) -> Result<(), ReplyHeaderError> {
    cx.reply_field(&decision)
}

/// Like [`StoredCall::timeout`], but if neither the call nor its client set a timeout, prefers the
/// one in `node`'s version of the contract.
pub fn timeout_on(node: &Node, call: &StoredCall) -> Duration {
    call.timeout_under(node.contracts().find(call.service(), call.method()))
}

/// The method's limits in `node`'s version of the contract. If the node neither serves nor calls
/// the service, the limits at the time when the call was stored.
pub fn limits_on(node: &Node, call: &StoredCall) -> ConcurrencyLimits {
    call.limits_under(node.contracts().find(call.service(), call.method()))
}

/// What running and queued calls leave of the `max_concurrent` limits of a method that `node`
/// serves. `service` and `method` are wire names.
///
/// `None` if the node does not accept calls of the method now, or if the service is keyed.
pub fn spare_concurrency(node: &Node, service: &str, method: &str) -> Option<ConcurrencyLimits> {
    let served = node.calling_node().slots.served(service)?;
    let info = Some(served.info()).filter(|info| !served.is_closed() && !info.is_keyed())?;
    let method = info.methods().iter().find(|candidate| candidate.method_name() == method)?;

    let gate = served.gate(method.position());
    let spare = |limit: u32, load: usize| (limit as usize).saturating_sub(load) as u32;
    Some(ConcurrencyLimits {
        method: method.concurrency().map(|limit| spare(limit, gate.running() + gate.queued())),
        service: info.concurrency().map(|limit| spare(limit, served.load())),
    })
}
