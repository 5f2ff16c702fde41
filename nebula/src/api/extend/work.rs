//! Recording and tracing of work that is not a call, such as HTTP requests and jobs. The CLI and
//! the metrics show it alongside the node's calls.

use std::sync::Arc;

use crate::contract::context::trace::{TraceContext, new_span};
pub use crate::contract::wire_keys::{TRACEPARENT_HEADER, TRACESTATE_HEADER};
use crate::node::Node;
pub use crate::observe::guard::{WorkGuard, WorkStart};
pub use crate::observe::logic::outcome::WorkOutcome;
pub use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;

/// Returns the node's meter for the work of this name.
pub fn meter(node: &Node, kind: WorkKind, name: &str) -> Arc<WorkMeter> {
    node.work().meter(kind, name)
}

/// Returns the root span of a new trace.
pub fn new_trace() -> TraceContext {
    new_span(None)
}
