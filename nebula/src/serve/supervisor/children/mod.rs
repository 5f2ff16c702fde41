//! Supervised tasks of a plugin, which are restarted when they fail.
//!
//! Guarantee: the children of a plugin do not outlive it. A failed child is restarted according to
//! its [`Restart`] policy. If the restart limit is exceeded, the
//! supervisor escalates, reporting the failure once. Panics count as failures. Dropping
//! [`ChildrenHandle`] aborts all children.
//!
//! Protocol: each child receives a cancellation token. To stop a child, the driver cancels the
//! token, waits for the grace period, and then aborts the task. Children are stopped one by one, in
//! reverse start order.
//!
//! This follows OTP's one-for-one supervisors (<https://www.erlang.org/doc/system/sup_princ.html>), with two
//! differences. Restarts back off, except for the first in the window. After escalating, the
//! supervisor stops restarting children but leaves the remaining children running, so that the
//! service can shut down all plugins gracefully.
//!
//! Limits: at most `MAX_CHILDREN` children.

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
/// The first restart is immediate, and further ones use exponential backoff from 0.1 s. After more
/// than 3 restarts within 5 s, across all children, the service fails: it is stopped completely and
/// restarted after a delay.
///
/// ```
/// use std::time::Duration;
/// use nebula::{Children, Restart};
///
/// let children = Children::new()
///     .child("sweeper", Restart::OnFailure, |stop| async move {
///         while stop.run_until_cancelled(tokio::time::sleep(Duration::from_secs(60))).await.is_some() {
///             // Sweep.
///         }
///         Ok::<_, std::io::Error>(())
///     });
/// # drop(children);
/// ```
pub struct Children {
    children: Vec<ChildSpec>,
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
        Self { children: Vec::new(), grace: DEFAULT_GRACE_PERIOD }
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
