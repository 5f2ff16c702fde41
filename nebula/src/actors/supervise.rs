//! Runs an actor's code outside any call: its loader, its timers, `on_leave`, and methods whose
//! call was dropped. Each has a deadline, stops with its service, and has its panic caught.

use std::fmt;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::{DeadlineBudget, Headers};
use nebula_util::panics::panic_message;
use nebula_util::text::Safe;
use tokio::time::{Instant, timeout_at};

use super::registry::Actors;
use crate::contract::context::HandlerScope;
use crate::contract::wire_keys::KEY_HEADER;
use crate::lease::tenure::Tenure;

/// Why an actor's code did not complete.
#[derive(Debug)]
pub(super) enum Interruption {
    TimedOut,
    Panicked(String),
    Lapsed,
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("timed out"),
            Self::Panicked(message) => write!(f, "panicked: {}", Safe(message)),
            Self::Lapsed => f.write_str("lost its lease"),
        }
    }
}

impl<T: Send + 'static> Actors<T> {
    /// Runs `work` in a task until the service stops, or drops it if the service is not running.
    /// The actor of `Handle::local_object` has no service, so its work always runs.
    pub(super) fn spawn(&self, work: BoxFuture<'static, ()>) {
        match self.host_context() {
            Some(host_context) => {
                let work = host_context.stopped.clone().run_until_cancelled_owned(work);
                host_context.unfinished.tasks.spawn_on(
                    host_context.process.own(work).map(drop).boxed(),
                    &host_context.runtime,
                );
            }
            None if self.is_single_actor => crate::call::plan::calling_node::spawn(work),
            None => drop(work),
        }
    }

    /// Creates a scope in which calls know that they come from the actor of `key`, so that a call
    /// to that actor is detected as a cycle. They inherit `deadline` and `headers`.
    pub(super) fn scope(&self, key: &str, deadline: Instant, mut headers: Headers) -> HandlerScope {
        headers.insert_optional(KEY_HEADER, key);
        let mut scope = HandlerScope::new(DeadlineBudget::fixed(deadline), None, headers);
        scope.set_service(self.host_context().map_or(self.info, |host_context| host_context.info));
        scope
    }
}

/// Runs `work` in `scope` until `deadline`, while `tenure` lasts.
pub(super) async fn supervise<R>(
    scope: HandlerScope,
    deadline: Instant,
    tenure: Option<Arc<Tenure>>,
    work: impl Future<Output = R>,
) -> Result<R, Interruption> {
    tokio::select! {
        biased;
        () = lapsed(tenure) => Err(Interruption::Lapsed),
        result = timeout_at(deadline, in_scope(scope, work)) => {
            result.unwrap_or(Err(Interruption::TimedOut))
        }
    }
}

/// Resolves when the tenure has ended, and never if there is none. Each poll reads the clock,
/// because after a stall the actor's own timers may fire first.
pub(super) async fn lapsed(tenure: Option<Arc<Tenure>>) {
    let Some(tenure) = tenure else { return pending().await };
    let mut ended = pin!(tenure.ended());
    poll_fn(|cx| if tenure.is_held() { ended.as_mut().poll(cx) } else { Poll::Ready(()) }).await;
}

/// Enters `scope` for each poll of `work`, and turns a panic into an error.
pub(super) async fn in_scope<R>(
    mut scope: HandlerScope,
    work: impl Future<Output = R>,
) -> Result<R, Interruption> {
    let mut work = pin!(work);
    poll_fn(|cx| match scope.enter(|| work.as_mut().poll(cx)) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(Interruption::Panicked(panic_message(panic)))),
    })
    .await
}
