//! Cancellation safety for operations with several steps: [`SpawnOnDrop`].

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;

/// A future that continues in a task if it is dropped before it completes.
///
/// Await it to run an operation that must not stop halfway. Until it is dropped, the operation runs
/// in the caller's task, at no extra cost. Or hold it as a guard whose future cleans up, and
/// [disarm](Self::disarm) it on success.
#[must_use = "the future is spawned as soon as this is dropped"]
pub struct SpawnOnDrop<T: 'static> {
    runtime: Handle,
    future: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    on_detached_output: fn(T),
}

impl<T> SpawnOnDrop<T> {
    /// Wraps a future, which is spawned on `runtime` if it is dropped.
    pub fn new(runtime: &Handle, future: impl Future<Output = T> + Send + 'static) -> Self {
        Self { runtime: runtime.clone(), future: Some(Box::pin(future)), on_detached_output: drop }
    }

    /// Sets the function that gets the output if the future was spawned, so that it can log errors.
    pub fn or_report(mut self, on_detached_output: fn(T)) -> Self {
        self.on_detached_output = on_detached_output;
        self
    }

    /// Drops the future without spawning it.
    pub fn disarm(mut self) {
        self.future = None;
    }
}

impl<T> Future for SpawnOnDrop<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // Taken out, so that a future that panics is not spawned.
        let mut future = self.future.take().expect("polled after completion");
        let polled = future.as_mut().poll(cx);
        if polled.is_pending() {
            self.future = Some(future);
        }
        polled
    }
}

impl<T> Drop for SpawnOnDrop<T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            let on_detached_output = self.on_detached_output;
            let task: Pin<Box<dyn Future<Output = ()> + Send>> =
                Box::pin(async move { on_detached_output(future.await) });
            drop(self.runtime.spawn(task));
        }
    }
}

impl<T> fmt::Debug for SpawnOnDrop<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpawnOnDrop").finish_non_exhaustive()
    }
}
