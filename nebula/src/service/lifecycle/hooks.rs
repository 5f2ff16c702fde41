//! Runs hooks of the application with a timeout, and catches their panics.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::timeout;

use crate::util::panics::{panic_message, panicked};

tokio::task_local! {
    /// The service whose hook the current task runs.
    static CURRENT: HookScope;
}

/// The scope in which the hooks of one service run. It is identified by the address of the status
/// cell of the service.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct HookScope(pub(crate) usize);

impl HookScope {
    /// Returns whether this is called in a hook of the service. Such a hook must not wait for other
    /// hooks. Tasks that a hook spawns are outside its scope.
    pub(crate) fn within_hook(self) -> bool {
        CURRENT.try_with(|service| *service == self).unwrap_or(false)
    }

    /// Awaits hooks that have their own timeouts. The error contains the panic message.
    pub(crate) async fn contain<T>(self, hooks: impl Future<Output = T>) -> Result<T, String> {
        let hooks = CatchPanicOnDrop(Some(Box::pin(CURRENT.scope(self, hooks))));
        AssertUnwindSafe(hooks).catch_unwind().await.map_err(panicked)
    }

    /// Awaits a hook with a timeout. The error describes the panic or the timeout.
    pub(crate) async fn call<T>(
        self,
        limit: Duration,
        hook: impl Future<Output = T>,
    ) -> Result<T, String> {
        match timeout(limit, self.contain(hook)).await {
            Ok(contained) => contained,
            Err(_) => Err(format!("it took longer than {limit:?} and was given up")),
        }
    }
}

/// A future that catches panics when it is dropped.
struct CatchPanicOnDrop<F>(Option<Pin<Box<F>>>);

impl<F: Future> Future for CatchPanicOnDrop<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<F::Output> {
        // The future is present until the drop.
        self.0.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(task))
    }
}

impl<F> Drop for CatchPanicOnDrop<F> {
    fn drop(&mut self) {
        log_panic("drop a hook", || drop(self.0.take()));
    }
}

/// Calls a function, and logs its panic.
pub(crate) fn log_panic(what: &str, work: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
        tracing::error!("to {what} panicked: {}", panic_message(panic));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn hook_panics_and_timeouts_become_errors() {
        let service = HookScope(1);
        assert_eq!(service.call(SECOND, async { 7 }).await, Ok(7));
        let panicked = service.call(SECOND, async { panic!("oh") }).await;
        assert_eq!(panicked, Err::<(), _>("it panicked: oh".into()));
        let hung = service.call(SECOND, std::future::pending::<()>()).await.unwrap_err();
        assert_eq!(hung, "it took longer than 1s and was given up");
        log_panic("test this", || panic!("oh"));
    }

    #[tokio::test(start_paused = true)]
    async fn hook_panic_on_drop_is_caught() {
        struct Bad;
        impl Drop for Bad {
            fn drop(&mut self) {
                panic!("oh")
            }
        }
        let bad = async || {
            let _bad = Bad;
            std::future::pending::<()>().await;
        };
        let service = HookScope(1);
        let hung = service.call(SECOND, bad()).await.unwrap_err();
        assert_eq!(hung, "it took longer than 1s and was given up");
        // Also if the caller drops the future before the timeout.
        assert!(timeout(SECOND, service.call(2 * SECOND, bad())).await.is_err());
        assert!(timeout(SECOND, service.contain(bad())).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn within_hook_is_true_only_in_hooks_of_the_same_service() {
        let inside = HookScope(1).call(SECOND, async {
            let spawned = tokio::spawn(async { HookScope(1).within_hook() });
            let other = HookScope(2).call(SECOND, async { HookScope(1).within_hook() }).await;
            (HookScope(1).within_hook(), HookScope(2).within_hook(), spawned.await.unwrap(), other)
        });
        assert_eq!(inside.await, Ok((true, false, false, Ok(false))));
        assert!(!HookScope(1).within_hook());
    }
}
