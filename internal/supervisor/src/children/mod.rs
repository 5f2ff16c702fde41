//! Supervised tasks of a plugin, which are restarted when they fail.
//!
//! Guarantee: the children of a plugin do not outlive it. A failed child is restarted according to
//! its [`Restart`] policy and the common [`Strategy`]. After too many restarts the supervisor gives
//! up and reports it once. Panics are failures. Dropping [`ChildrenHandle`] aborts all children.
//!
//! Protocol: a child is started with a cancellation token. To stop a child, the driver cancels the
//! token, waits for the grace period, and then aborts the task. Children are stopped one by one, in
//! reverse order of their start. Supervisors of OTP are the model
//! (<https://www.erlang.org/doc/system/sup_princ.html>), with these differences: restarts have a
//! delay, except the first one in the window; and a supervisor that gives up restarts no child and
//! leaves the others running for the service, which stops all plugins in order.
//!
//! Limits: at most [`MOST`] children, and 1000 recorded restarts.

mod driver;
mod restart_limiter;
mod supervisor;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use driver::ChildrenHandle;

/// The maximum number of children of a plugin.
pub(crate) const MOST: usize = 1024;
/// The default limit of restarts, as in OTP.
const RESTARTS: u32 = 3;
const WITHIN: Duration = Duration::from_secs(5);
/// The default grace period of a child.
const GRACE: Duration = Duration::from_secs(5);

/// The policy that decides whether a child is restarted after its end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Restart {
    /// The child runs once. A failure is logged.
    Never,
    /// The child is restarted if it returned an error or panicked.
    OnFailure,
    /// The child is always restarted.
    Always,
}

/// The other children that are restarted together with a child.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Strategy {
    /// No other children.
    #[default]
    OneForOne,
    /// All children. Those with [`Restart::Never`] are only stopped.
    OneForAll,
    /// The children that were added after it. Those with [`Restart::Never`] are only stopped.
    RestForOne,
}

/// The output of the future of a child: `()`, a `Result` whose error is a failure, or `!`.
#[diagnostic::on_unimplemented(
    message = "a child cannot return `{Self}`",
    label = "this child returns `{Self}`",
    note = "a child returns nothing, or a `Result<(), E>` whose error can be displayed"
)]
pub trait Outcome {
    /// Converts the error to text.
    #[doc(hidden)]
    fn into_end(self) -> Result<(), String>;
}

impl Outcome for () {
    fn into_end(self) -> Result<(), String> {
        Ok(())
    }
}

impl<E: fmt::Display> Outcome for Result<(), E> {
    fn into_end(self) -> Result<(), String> {
        self.map_err(|error| error.to_string())
    }
}

#[allow(private_interfaces, reason = "the type is public, though not by this name")]
impl Outcome for <fn() -> ! as FnReturnType>::Type {
    fn into_end(self) -> Result<(), String> {
        self
    }
}

/// Names the return type of a function, because `!` is not stable as a type.
trait FnReturnType {
    type Type;
}

impl<T> FnReturnType for fn() -> T {
    type Type = T;
}

/// The result of a child: success, or an error message.
type ChildResult = Result<(), String>;

/// The supervised tasks of a plugin. They are started in this order after its start hook, and
/// stopped in reverse order after its stop hook.
///
/// Each child receives a token that is cancelled when the child must stop. The grace period begins
/// then, 5 s by default. Afterwards the child is aborted at its next await. A child may end by
/// itself at any time: see [`Restart`].
///
/// ```
/// use std::time::Duration;
/// # use nebula_supervisor::children as nebula;
/// use nebula::{Children, Restart, Strategy};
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
/// assert_eq!(children.len(), 1);
/// ```
pub struct Children {
    children: Vec<ChildSpec>,
    strategy: Strategy,
    most: u32,
    within: Duration,
    grace: Duration,
}

/// A child as it was added: its name, its policy and its code.
struct ChildSpec {
    name: Arc<str>,
    restart: Restart,
    /// Creates the future of one run.
    run: Box<dyn FnMut(CancellationToken) -> BoxFuture<'static, ChildResult> + Send>,
}

impl Children {
    /// Creates an empty set of children.
    pub fn new() -> Self {
        let (children, strategy) = (Vec::new(), Strategy::default());
        Self { children, strategy, most: RESTARTS, within: WITHIN, grace: GRACE }
    }

    /// Adds a child. `run` is called for each start, with a new token. The name is used in the log
    /// and in errors. A plugin with more than 1024 children does not start.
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
        let run = Box::new(move |stop| run(stop).map(Outcome::into_end).boxed());
        self.children.push(ChildSpec { name: name.into(), restart, run });
        self
    }

    /// Sets which other children are restarted together with a child. The default is
    /// [`Strategy::OneForOne`].
    #[must_use]
    pub fn strategy(mut self, strategy: Strategy) -> Self {
        self.strategy = strategy;
        self
    }

    /// Sets the limit of restarts of all children together within a time window. The default is 3
    /// restarts within 5 s, the maximum 1000 restarts, and the shortest window 1 ms. If the limit
    /// is exceeded, the service fails: it is stopped completely and restarted after a delay.
    ///
    /// The first restart is immediate. The next one within the window is delayed by 0.1 s, and each
    /// further one by twice as much, but never so long that the limit could not be exceeded.
    #[must_use]
    pub fn intensity(mut self, most: u32, within: Duration) -> Self {
        (self.most, self.within) = (most, within);
        self
    }

    /// Sets the grace period of each child after its token is cancelled. The default is 5 s.
    /// Children are stopped one by one. After 60 s the remaining ones are cancelled at once and
    /// share one grace period.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Returns the number of children.
    pub fn len(&self) -> usize {
        self.children.len()
    }

    /// Returns whether there are no children.
    pub fn is_empty(&self) -> bool {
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
