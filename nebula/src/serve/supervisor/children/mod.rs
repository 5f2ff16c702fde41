//! Supervised tasks of a plugin, which are restarted when they fail.
//!
//! Guarantee: the children of a plugin do not outlive it. A failed child is restarted according to
//! its [`Restart`] policy and the shared [`Strategy`]. If the restart limit is exceeded, the
//! supervisor escalates, reporting the failure once. Panics count as failures. Dropping
//! [`ChildrenHandle`] aborts all children.
//!
//! Protocol: each child receives a cancellation token. To stop a child, the driver cancels the
//! token, waits for the grace period, and then aborts the task. Children are stopped one by one, in
//! reverse start order.
//!
//! This follows OTP supervisors (<https://www.erlang.org/doc/system/sup_princ.html>), with two
//! differences. Restarts back off, except for the first in the window. After escalating, the
//! supervisor stops restarting children but leaves the remaining children running, so that the
//! service can shut down all plugins gracefully.
//!
//! Limits: at most `MAX_CHILDREN` children, and 1000 recorded restarts.

mod driver;
mod restart_limiter;
mod supervisor;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub(crate) use driver::ChildrenHandle;

/// The maximum number of children of a plugin.
pub(crate) const MAX_CHILDREN: usize = 1024;
/// The default restart intensity, as in OTP.
const DEFAULT_MAX_RESTARTS: u32 = 3;
const DEFAULT_RESTART_WINDOW: Duration = Duration::from_secs(5);
/// The default grace period of a child.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The restart policy of a child: whether it is restarted after it exits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Restart {
    /// The child runs once. A failure is logged.
    Never,
    /// The child is restarted if it returned an error or panicked.
    OnFailure,
    /// The child is always restarted.
    Always,
}

/// The restart strategy: which siblings are restarted together with a child.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Strategy {
    /// No siblings.
    #[default]
    OneForOne,
    /// All children. Those with [`Restart::Never`] are only stopped.
    OneForAll,
    /// The siblings added after the child. Those with [`Restart::Never`] are only stopped.
    RestForOne,
}

/// The output of a child's future: `()`, a `Result` whose `Err` counts as a failure, or `!`.
#[diagnostic::on_unimplemented(
    message = "a child task cannot return `{Self}`",
    label = "this child task returns `{Self}`",
    note = "a child task must return `()`, or `Result<(), E>` where `E` implements `Display`"
)]
pub trait Outcome {
    /// Converts the error to a string.
    fn into_result(self) -> Result<(), String>;
}

impl Outcome for () {
    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl<E: fmt::Display> Outcome for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| error.to_string())
    }
}

impl Outcome for ! {
    fn into_result(self) -> Result<(), String> {
        self
    }
}

/// The result of a child: success, or an error message.
type ChildResult = Result<(), String>;

/// The supervised tasks of a plugin. They start in the order added, after the plugin's start hook,
/// and stop in reverse order after its stop hook.
///
/// Each child receives a token that is cancelled when the child must stop. After a grace period, 5
/// s by default, the child is aborted at its next await point. A child may exit on its own at any
/// time: see [`Restart`].
///
/// ```
/// use std::time::Duration;
/// use nebula::server::Strategy;
/// use nebula::{Children, Restart};
///
/// let children = Children::new()
///     .child("sweeper", Restart::OnFailure, |stop| async move {
///         while stop.run_until_cancelled(tokio::time::sleep(Duration::from_secs(60))).await.is_some() {
///             // Sweep.
///         }
///         Ok::<_, std::io::Error>(())
///     })
///     .strategy(Strategy::OneForOne)
///     .intensity(3, Duration::from_secs(5));
/// # drop(children);
/// ```
pub struct Children {
    children: Vec<ChildSpec>,
    strategy: Strategy,
    max_restarts: u32,
    window: Duration,
    grace: Duration,
}

/// The specification of a child: its name, restart policy and code.
struct ChildSpec {
    name: Arc<str>,
    restart: Restart,
    /// Creates the future of one run.
    factory: Box<dyn FnMut(CancellationToken) -> BoxFuture<'static, ChildResult> + Send>,
}

impl Children {
    /// Creates an empty set of children.
    pub fn new() -> Self {
        let children = Vec::new();
        let strategy = Strategy::default();
        Self {
            children,
            strategy,
            max_restarts: DEFAULT_MAX_RESTARTS,
            window: DEFAULT_RESTART_WINDOW,
            grace: DEFAULT_GRACE_PERIOD,
        }
    }

    /// Adds a child. `run` is called on each start, with a new token. The name appears in logs and
    /// errors. A plugin with more than 1024 children fails to start.
    #[must_use]
    pub fn child<F>(
        mut self,
        name: impl Into<Arc<str>>,
        restart: Restart,
        mut run: impl FnMut(CancellationToken) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output: Outcome> + Send + 'static,
    {
        let factory = Box::new(move |stop| run(stop).map(Outcome::into_result).boxed());
        self.children.push(ChildSpec { name: name.into(), restart, factory });
        self
    }

    /// Sets which other children are restarted together with a child. The default is
    /// [`Strategy::OneForOne`].
    #[must_use]
    pub fn strategy(mut self, strategy: Strategy) -> Self {
        self.strategy = strategy;
        self
    }

    /// Sets the restart intensity: the maximum number of restarts, across all children, within a
    /// sliding window.
    ///
    /// The default is 3 restarts within 5 s. The limit is at most 1000 restarts, and the window at
    /// least 1 ms. If the limit is exceeded, the service fails: it is stopped completely and
    /// restarted after a delay.
    ///
    /// The first restart is immediate. Further restarts within the window use exponential backoff,
    /// doubling from 0.1 s. The delay is capped, so that a crash loop still exceeds the limit.
    #[must_use]
    pub fn intensity(mut self, max_restarts: u32, window: Duration) -> Self {
        self.max_restarts = max_restarts;
        self.window = window;
        self
    }

    /// Sets the grace period of each child after its token is cancelled. The default is 5 s.
    ///
    /// Children are stopped one by one. After 60 s, the remaining children are cancelled together
    /// and share one grace period.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Returns whether there are no children.
    pub(crate) fn is_empty(&self) -> bool {
        self.children.is_empty()
    }
}

impl Default for Children {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Children {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.children.iter().map(|child| (&child.name, child.restart));
        f.debug_map().entries(names).finish()
    }
}
