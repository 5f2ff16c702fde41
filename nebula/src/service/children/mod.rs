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
//! Limits: at most [`MOST`](spec::MOST) children, and 1000 recorded restarts.

mod driver;
mod intensity;
mod spec;
mod supervisor;

pub(crate) use driver::ChildrenHandle;
pub use spec::{Children, Outcome, Restart, Strategy};
