//! Interceptors: client-side middleware that runs before and after each outgoing call of a node.
//!
//! For incoming calls, use [plugins](mod@crate::plugin). An interceptor handles concerns that all
//! of a node's calls share, such as adding a required header, blocking a call, or counting outgoing
//! calls.
//!
//! ```
//! use nebula::intercept::{FinishedCall, Interceptor, Outgoing};
//! use nebula::plugin::Refusal;
//! use nebula::prelude::*;
//!
//! /// Adds the region to each call, and rejects calls to the service `Reports`.
//! struct Region(&'static str);
//!
//! impl Interceptor for Region {
//!     fn before(&self, call: &mut Outgoing<'_>) -> Result<(), Refusal> {
//!         if call.service() == "Reports" {
//!             return Err(Refusal::denied("this node may not call `Reports`"));
//!         }
//!         call.set_header("region", self.0);
//!         Ok(())
//!     }
//!
//!     fn after(&self, call: &FinishedCall<'_>) {
//!         println!("{}.{}: {}", call.service(), call.method(), call.outcome());
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let node = Node::builder("web").intercept(Region("eu")).start().await?;
//! # node.shutdown().await
//! # }
//! ```

#[cfg(feature = "metrics")]
mod client_metrics;

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use nebula_util::panics::panic_message;
use tokio::time::Instant;

use crate::call::options::Options;
use crate::call::reply::ReplyMetadataSlot;
use crate::serve::plugin::Refusal;
#[cfg(feature = "metrics")]
pub use client_metrics::ClientMetrics;

/// Client-side middleware for a node's outgoing calls: see
/// [`NodeBuilder::intercept`](crate::NodeBuilder::intercept).
///
/// Every call by a client of the node is intercepted once, whether it is unicast, multicast, a cast
/// or a call by name, and even if the node serves it locally. Calls by a client without a node are
/// not intercepted. Hooks run wherever the call is polled, so they must not block. If no node in
/// the process has an interceptor, the overhead per call is one atomic load.
///
/// `before` hooks run in the order in which the interceptors were added, and `after` hooks in
/// reverse.
pub trait Interceptor: Send + Sync + 'static {
    /// Runs before the call is sent to any node, and may change its headers and arguments. A node's
    /// interceptors run in the order in which they were added.
    ///
    /// # Errors
    ///
    /// An error rejects the call. The caller gets the corresponding error, marked as not executed;
    /// a multicast call gets it for each target. Later interceptors do not see the call. A panic
    /// also rejects the call.
    fn before(&self, call: &mut Outgoing<'_>) -> Result<(), Refusal> {
        let _ = call;
        Ok(())
    }

    /// Runs when a call that this interceptor allowed has finished, even if the call was later
    /// rejected or dropped. A panic is logged.
    fn after(&self, call: &FinishedCall<'_>) {
        let _ = call;
    }
}

/// Whether any node of this process ever had an interceptor.
static ANY_INTERCEPTOR: AtomicBool = AtomicBool::new(false);

/// Whether any node of this process ever had an interceptor. It costs one atomic load.
#[inline]
pub(crate) fn any_interceptor() -> bool {
    ANY_INTERCEPTOR.load(Relaxed)
}

/// The interceptors of a node, in their order.
#[derive(Clone, Default)]
pub(crate) struct InterceptorChain(Arc<[Arc<dyn Interceptor>]>);

impl InterceptorChain {
    /// Returns a copy of the chain with `interceptor` appended.
    pub(crate) fn with(&self, interceptor: impl Interceptor) -> Self {
        ANY_INTERCEPTOR.store(true, Relaxed);
        let added: Arc<dyn Interceptor> = Arc::new(interceptor);
        Self(self.0.iter().cloned().chain([added]).collect())
    }

    /// Runs all interceptors, if any, on a call. If an interceptor rejects the call, the rejection
    /// is stored in the call's options.
    pub(crate) fn intercept(&self, mut call: Outgoing<'_>) -> Option<Box<InterceptedCall>> {
        if self.0.is_empty() {
            return None;
        }
        let began = Instant::now();

        let mut allowed_by = 0;
        for interceptor in &*self.0 {
            let result = catch_unwind(AssertUnwindSafe(|| interceptor.before(&mut call)));
            let result = result.unwrap_or_else(|panic| {
                Err(Refusal::Failed(format!("an interceptor panicked: {}", panic_message(panic))))
            });
            if let Err(refusal) = result {
                call.options.reject(refusal);
                break;
            }
            allowed_by += 1;
        }

        let names = (call.names.0.into(), call.names.1.into());
        let kind = call.kind;
        let interceptors = self.clone();
        let metadata = call.options.request_metadata();
        Some(Box::new(InterceptedCall { interceptors, allowed_by, names, kind, began, metadata }))
    }
}

impl fmt::Debug for InterceptorChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} interceptors", self.0.len())
    }
}

/// An intercepted call that has not finished yet.
pub(crate) struct InterceptedCall {
    interceptors: InterceptorChain,
    /// The number of interceptors that allowed the call.
    allowed_by: usize,
    names: (Box<str>, Box<str>),
    kind: &'static str,
    began: Instant,
    /// The replying node and its reply headers, for a unicast call.
    metadata: ReplyMetadataSlot,
}

impl InterceptedCall {
    /// Runs the `after` hooks of the interceptors that allowed the call, in reverse order.
    pub(crate) fn run_after_hooks(&self, outcome: &str) {
        let Self { names, kind, metadata, .. } = self;
        let names = (&*names.0, &*names.1);
        let elapsed = self.began.elapsed();
        let finished = FinishedCall { names, kind, outcome, elapsed, metadata: Some(metadata) };
        for interceptor in self.interceptors.0.iter().take(self.allowed_by).rev() {
            let result = catch_unwind(AssertUnwindSafe(|| interceptor.after(&finished)));
            if let Err(panic) = result {
                let message = panic_message(panic);
                tracing::error!(
                    target: "nebula::client::intercept",
                    %message,
                    "interceptor panicked in its `after` hook"
                );
            }
        }
    }
}

/// A call that is about to be made.
pub struct Outgoing<'c> {
    pub(crate) names: (&'c str, &'c str),
    pub(crate) kind: &'static str,
    pub(crate) options: &'c mut Options,
    /// The options of the client.
    pub(crate) client_options: &'c Options,
    pub(crate) args: Option<&'c mut (dyn Any + 'static)>,
}

impl Outgoing<'_> {
    /// The wire name of the service.
    pub fn service(&self) -> &str {
        self.names.0
    }

    /// The wire name of the method.
    pub fn method(&self) -> &str {
        self.names.1
    }

    /// The kind of the call: `one`, `all`, `first`, `quorum`, `cast`, or `raw` for a call by name.
    pub fn kind(&self) -> &str {
        self.kind
    }

    /// Returns the header with this key from the call, or else from its client. Trace headers are
    /// not included yet.
    pub fn header(&self, key: &str) -> Option<&str> {
        self.options.header_or(self.client_options, key)
    }

    /// Sets a header of the call and replaces an existing one with this key, like
    /// [`Call::header`](crate::Call::header): the call fails if the header is invalid.
    pub fn set_header(&mut self, key: &str, value: &str) {
        self.options.set_header(key, value);
    }

    /// Returns the arguments as a tuple, even for one argument or none, or `None` if `A` is the
    /// wrong type. The arguments of a call by name are a `serde_json::Value`.
    pub fn args<A: crate::contract::payload::args::Args>(&mut self) -> Option<&mut A> {
        self.args.as_mut()?.downcast_mut()
    }
}

impl fmt::Debug for Outgoing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Arguments are never printed: they belong to the application.
        f.debug_struct("Outgoing")
            .field("service", &self.names.0)
            .field("method", &self.names.1)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

/// A finished call, as its caller sees it.
#[derive(Clone, Copy, Debug)]
pub struct FinishedCall<'c> {
    pub(crate) names: (&'c str, &'c str),
    pub(crate) kind: &'c str,
    pub(crate) outcome: &'c str,
    pub(crate) elapsed: Duration,
    pub(crate) metadata: Option<&'c ReplyMetadataSlot>,
}

impl FinishedCall<'_> {
    /// The wire name of the service.
    pub fn service(&self) -> &str {
        self.names.0
    }

    /// The wire name of the method.
    pub fn method(&self) -> &str {
        self.names.1
    }

    /// The kind of the call, as in [`Outgoing::kind`](Outgoing::kind).
    pub fn kind(&self) -> &str {
        self.kind
    }

    /// The call's outcome, as recorded on its span.
    ///
    /// This is `ok`, `error` for an application error, `deadline` and so on for the variants of
    /// [`CallError`](crate::CallError), `failed` if too few nodes of a multicast call succeeded, or
    /// `dropped` if the caller dropped the call. For `all` it is `ok` if every member succeeded,
    /// `failed` if none did, and otherwise `partial`. A missing member has not succeeded.
    pub fn outcome(&self) -> &str {
        self.outcome
    }

    /// Returns the reply header with this lower-case key.
    ///
    /// Replies with an application error have headers too: see
    /// [`Context::reply_header`](crate::Context::reply_header). The replying node sets the value,
    /// so it is only as trustworthy as that node. Only unicast calls (`one` or `raw`) have a value
    /// here: multicast calls have per-node headers and return `None`, and a `cast` has none.
    pub fn header(&self, key: &str) -> Option<&str> {
        self.metadata?.header(key)
    }

    /// The time from the call's first poll to its completion.
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }
}
