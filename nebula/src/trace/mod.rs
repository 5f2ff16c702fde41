//! Distributed tracing of calls: the `traceparent` and `tracestate` headers, their propagation to
//! nested calls, and whether spans are enabled.
//!
//! A trace is passed on in the headers `traceparent` and `tracestate` of W3C Trace Context. A call
//! made inside a handler automatically continues the trace of the call that the handler serves.
//! Without these headers, nothing is parsed or generated.

mod context;
pub(crate) mod propagation;
mod state;

pub use context::{BadTraceContext, TraceContext};

use tracing::level_filters::LevelFilter;

/// Whether a subscriber may record spans. This is one atomic load while there is none.
#[inline]
pub(crate) fn wanted() -> bool {
    LevelFilter::current() >= LevelFilter::DEBUG
}

/// Returns new ids for a span below `parent`, or for the root of a new trace.
pub(crate) fn new_span(parent: Option<TraceContext>) -> TraceContext {
    parent.map_or_else(|| TraceContext::root(random), |parent| parent.child(random))
}

/// A random number for trace and span ids, which are not secret.
pub(crate) fn random() -> u64 {
    use rand::Rng as _;
    rand::rng().next_u64()
}
