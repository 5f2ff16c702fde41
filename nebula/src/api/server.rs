//! Types for serving: what a node accepts as a service, the lifecycle of a service, and the details
//! of a handler's [`Context`](crate::Context).
//!
//! Start with [`Service`](crate::Service), which configures a service, and
//! [`ServiceHandle`](crate::ServiceHandle), which controls a running one.
//!
//! ```
//! use nebula::server::ServiceState;
//!
//! fn has_failed_service(node: &nebula::Node) -> bool {
//!     node.local_services().iter().any(|service| service.running() == ServiceState::Failed)
//! }
//! ```

pub use crate::serve::supervisor::children::Outcome;
pub use crate::serve::supervisor::lifecycle::{
    DesiredState, Failure, LifecycleError, NotReady, ServiceState, ServiceStatus,
};

#[cfg(feature = "actors")]
pub use crate::actors::node::ServeKeyed;
pub use crate::bootstrap::serve::Servable;
pub use crate::contract::context::Caller;
pub use crate::contract::context::errors::{ExtendError, ReplyHeaderError};
pub use crate::contract::info::BadServiceName;
pub use crate::serve::dispatch::{InArc, Serve};
pub use crate::serve::events::ServiceEvent;
pub use crate::serve::plugin::host::Extensions;
