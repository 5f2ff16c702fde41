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

pub use nebula_supervisor::children::{Children, Outcome, Restart, Strategy};
pub use nebula_supervisor::lifecycle::{
    DesiredState, Failure, LifecycleError, NotReady, ServiceState, ServiceStatus, UnknownStatus,
};

pub use crate::bootstrap::serve::Servable;
pub use crate::context::Caller;
pub use crate::context::errors::{ExtendError, ReplyHeaderError};
pub use crate::contract::BadServiceName;
#[cfg(feature = "actors")]
pub use crate::features::keyed::node::ServeKeyed;
pub use crate::service::events::ServiceEvent;
pub use crate::service::instance::ServiceError;
pub use crate::service::plugin::host::Extensions;
pub use crate::service::serve::{InArc, Serve};
