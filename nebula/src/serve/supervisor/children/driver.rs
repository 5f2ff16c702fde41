//! The task that supervises the children of one plugin.

use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use nebula_util::discard::Discard as _;
use nebula_util::panics::panicked;
use nebula_util::task;
use nebula_util::text::Safe;
use nebula_util::wait::{deadline_after, or_pending};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::supervisor::Supervisor;
use super::{ChildResult, ChildSpec, Children, MAX_CHILDREN};

/// How long to wait for an aborted child, which may block its thread and never exit.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

impl Children {
    /// Spawns all children of `plugin`, and the task that supervises them.
    ///
    /// `on_escalate` receives the reason if the restart limit is exceeded. Fails without starting
    /// any child if there are too many children.
    pub(crate) fn start(
        self,
        plugin: impl Into<Arc<str>>,
        on_escalate: impl FnOnce(String) + Send + 'static,
    ) -> Result<ChildrenHandle, String> {
        let Self { children, grace } = self;
        let count = children.len();
        if count > MAX_CHILDREN {
            return Err(format!(
                "too many children: the limit per plugin is {MAX_CHILDREN}, found {count}"
            ));
        }
        let names = children.iter().map(|child| (Arc::clone(&child.name), child.restart));
        let supervisor = Supervisor::new(names);
        let slots = children.into_iter().map(|child| ChildSlot { child, stop: None });
        let stop = CancellationToken::new();
        let stop_all = CancellationToken::new();
        let mut driver = SupervisorTask {
            plugin: plugin.into(),
            supervisor,
            slots: slots.collect(),
            tasks: FuturesUnordered::new(),
            grace,
            root_token: stop_all.clone(),
            shared_deadline: None,
            on_escalate: Some(Box::new(on_escalate)),
        };
        (0..count).for_each(|index| driver.start(index));
        let task = (count > 0).then(|| task::spawn(driver.run(stop.clone()).boxed()));
        Ok(ChildrenHandle { stop, stop_all, task: task.map(AbortOnDropHandle::new) })
    }
}

/// A handle to running children. Dropping it aborts them.
#[derive(Debug)]
pub(crate) struct ChildrenHandle {
    stop: CancellationToken,
    /// Cancels all remaining children simultaneously.
    stop_all: CancellationToken,
    task: Option<AbortOnDropHandle<()>>,
}

impl ChildrenHandle {
    /// Stops the children one by one in reverse order, each with its own grace period.
    ///
    /// After `limit`, the remaining children are stopped concurrently and share one grace period.
    /// Dropping the future aborts the remaining children.
    pub(crate) async fn stop(mut self, limit: Duration) {
        self.stop.cancel();
        let Some(task) = &mut self.task else { return };
        if timeout(limit, &mut *task).await.is_err() {
            self.stop_all.cancel();
            task.await.discard("the driver catches panics");
        }
    }
}

/// Starts and stops the children of one plugin, as its [`Supervisor`] decides.
struct SupervisorTask {
    /// The plugin, for the log.
    plugin: Arc<str>,
    supervisor: Supervisor,
    slots: Vec<ChildSlot>,
    /// The current runs. Dropping one aborts it.
    tasks: FuturesUnordered<BoxFuture<'static, ChildExit>>,
    grace: Duration,
    /// The parent of the tokens of all runs.
    root_token: CancellationToken,
    /// The shared deadline of the remaining children, once they are all being stopped concurrently.
    shared_deadline: Option<Instant>,
    on_escalate: Option<Box<dyn FnOnce(String) + Send>>,
}

/// A child and its current run, if there is one.
struct ChildSlot {
    child: ChildSpec,
    /// The handles that cancel and abort the current run.
    stop: Option<(CancellationToken, AbortHandle)>,
}

/// The exit of a run.
struct ChildExit {
    index: usize,
    result: ChildResult,
}

impl SupervisorTask {
    async fn run(mut self, stop: CancellationToken) {
        loop {
            let next = self.supervisor.next_restart_at();
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(exit) = self.tasks.next(), if !self.tasks.is_empty() => self.on_exit(exit),
                () = or_pending(next.map(sleep_until)) => {
                    for index in self.supervisor.take_due(Instant::now()) {
                        self.start(index);
                    }
                }
            }
        }
        for index in (0..self.slots.len()).rev() {
            self.stop(index).await;
        }
    }

    fn start(&mut self, index: usize) {
        let Some(slot) = self.slots.get_mut(index) else { return };
        let token = self.root_token.child_token();
        let future = catch_unwind(AssertUnwindSafe(|| (slot.child.factory)(token.clone())));
        let body = future.unwrap_or_else(|panic| ready(Err(panicked(panic))).boxed());
        let caught = AssertUnwindSafe(body).catch_unwind();
        let task = task::spawn(caught.map(|exit| exit.map_err(panicked).flatten()).boxed());
        slot.stop = Some((token, task.abort_handle()));
        let exit = AbortOnDropHandle::new(task).map(move |joined| {
            let result = joined.unwrap_or_else(|_| Err("task was aborted".into()));
            ChildExit { index, result }
        });
        self.tasks.push(exit.boxed());
    }

    /// Reports a child that has exited on its own to the supervisor.
    fn on_exit(&mut self, ChildExit { index, result }: ChildExit) {
        let Some(slot) = self.slots.get_mut(index) else { return };
        slot.stop = None;

        let plugin = &self.plugin;
        let name = &slot.child.name;
        match &result {
            Ok(()) => tracing::debug!(
                target: "nebula::service::children::driver",
                plugin = %plugin,
                child = %name,
                "child task exited"
            ),
            Err(reason) => {
                tracing::warn!(
                    target: "nebula::service::children::driver",
                    plugin = %plugin,
                    child = %name,
                    "child task failed: {}",
                    Safe(reason)
                );
            }
        }

        let Some(reason) = self.supervisor.on_exit(index, &result, Instant::now()) else { return };
        tracing::error!(
            target: "nebula::service::children::driver",
            plugin = %plugin,
            "restart limit exceeded; no longer restarting child tasks: {reason}"
        );
        if let Some(escalate) = self.on_escalate.take() {
            escalate(reason);
        }
    }

    /// Stops a child. Aborts it after the grace period and then waits for at most
    /// [`ABORT_TIMEOUT`].
    async fn stop(&mut self, index: usize) {
        let Some(slot) = self.slots.get_mut(index) else { return };
        let Some((token, abort)) = slot.stop.take() else { return };
        let name = Arc::clone(&slot.child.name);
        token.cancel();
        let grace = self.remaining_grace();
        if timeout(grace, self.wait_for_exit(index)).await.is_ok() {
            return;
        }
        let plugin = &self.plugin;
        tracing::warn!(
            target: "nebula::service::children::driver",
            plugin = %plugin,
            child = %name,
            "child task did not exit within its grace period of {grace:?}; aborting it"
        );
        abort.abort();
        if timeout(ABORT_TIMEOUT, self.wait_for_exit(index)).await.is_err() {
            let plugin = &self.plugin;
            tracing::error!(
                target: "nebula::service::children::driver",
                plugin = %plugin,
                child = %name,
                "aborted child task is blocking its thread; abandoning it"
            );
        }
    }

    /// Returns the grace period of a child that is stopped now.
    fn remaining_grace(&mut self) -> Duration {
        if !self.root_token.is_cancelled() {
            return self.grace;
        }
        let shared_deadline =
            *self.shared_deadline.get_or_insert_with(|| deadline_after(self.grace));
        shared_deadline.saturating_duration_since(Instant::now())
    }

    async fn wait_for_exit(&mut self, index: usize) {
        while let Some(exit) = self.tasks.next().await {
            if exit.index == index {
                return;
            }
            // That child has exited before its turn, so there is nothing left to stop.
            if let Some(slot) = self.slots.get_mut(exit.index) {
                slot.stop = None;
            }
        }
    }
}

#[cfg(test)]
mod tests;
