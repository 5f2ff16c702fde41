//! The lifecycle of a service: its requested state, its actual state, and the transitions between
//! them.
//!
//! The state machine in [`reconcile`] decides on transitions; see there for its guarantees. The
//! [`driver`], one task for each service, executes them through the trait in [`managed`].
//! [`handle`] contains the handle. The status is stored in a [`cell`], which is read without a
//! lock.
//!
//! Limits: all hooks have timeouts and their panics are caught. The number of waiting commands is
//! bounded. A hook that waits for its own service receives an error instead of a deadlock.

mod backoff;
pub(crate) mod cell;
mod drain;
mod driver;
mod error;
mod event;
pub(crate) mod handle;
pub(crate) mod hooks;
pub(crate) mod managed;
mod reconcile;
mod status;

pub(crate) use driver::HookRunner;
pub use error::LifecycleError;
pub use managed::NotReady;
pub use status::{DesiredState, Failure, ServiceState, ServiceStatus, UnknownStatus};
