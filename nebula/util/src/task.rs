//! Spawns tasks so that a simulation can freeze all those of one node, as SIGSTOP would.
//!
//! All nodes of a simulation share one runtime. So each task belongs to a [`Process`], which is that
//! of the task that has spawned it. Without the feature `testing`, all of this compiles to nothing.

use tokio::task::JoinHandle;

/// Like [`tokio::spawn`], in the current process.
#[inline]
#[track_caller]
pub fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(inherit(task))
}

/// Puts a task into the current process.
#[inline]
pub fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> + use<F> {
    Process::current().own(task)
}

/// A group of tasks that are frozen together. The default is no group, and is never frozen.
#[derive(Clone, Debug, Default)]
pub struct Process(#[cfg(feature = "testing")] Option<std::sync::Arc<simulated::Freezer>>);

#[cfg(not(feature = "testing"))]
impl Process {
    /// The process of the running task.
    #[inline]
    pub fn current() -> Self {
        Self()
    }

    /// Makes the task, and all that it spawns, part of this process.
    #[inline]
    pub fn own<F: Future>(&self, task: F) -> F {
        task
    }

    /// Makes the tasks that `work` spawns part of this process.
    #[inline]
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        work()
    }
}

#[cfg(feature = "testing")]
mod simulated {
    use std::pin::Pin;
    use std::sync::Arc;
    use std::task::{Context, Poll, Waker};

    use super::Process;
    use crate::sync::Mutex;

    tokio::task_local!(static CURRENT: Process);

    /// While the process is frozen, the tasks that have become ready.
    #[derive(Debug, Default)]
    pub(super) struct Freezer(Mutex<Option<Vec<Waker>>>);

    impl Process {
        /// Creates a process without tasks.
        pub fn simulated() -> Self {
            Self(Some(Arc::default()))
        }

        /// The process of the running task.
        pub fn current() -> Self {
            CURRENT.try_with(Clone::clone).unwrap_or_default()
        }

        /// Makes the task, and all that it spawns, part of this process.
        pub fn own<F: Future>(&self, task: F) -> Owned<F> {
            Owned { process: self.clone(), task }
        }

        /// Makes the tasks that `work` spawns part of this process.
        pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
            if self.0.is_some() { CURRENT.sync_scope(self.clone(), work) } else { work() }
        }

        /// Stops polling the tasks, until [`thaw`](Self::thaw).
        pub fn freeze(&self) {
            if let Some(freezer) = &self.0 {
                freezer.0.lock().get_or_insert_default();
            }
        }

        /// Polls the tasks again.
        pub fn thaw(&self) {
            let ready = self.0.as_ref().and_then(|freezer| freezer.0.lock().take());
            ready.into_iter().flatten().for_each(Waker::wake);
        }
    }

    pin_project_lite::pin_project! {
        /// A task of a [`Process`].
        #[derive(Debug)]
        pub struct Owned<F> {
            process: Process,
            #[pin]
            task: F,
        }
    }

    impl<F: Future> Future for Owned<F> {
        type Output = F::Output;

        fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
            let this = self.project();
            if let Some(freezer) = &this.process.0
                && let Some(ready) = &mut *freezer.0.lock()
            {
                ready.push(cx.waker().clone());
                return Poll::Pending;
            }
            this.process.enter(|| this.task.poll(cx))
        }
    }
}
