//! Built-in plugins that most services need.
//!
//! | plugin | does | hook |
//! |---|---|---|
//! | [`RateLimit`] | limits calls per second | `before` |
//! | [`ConcurrencyLimit`] | limits concurrent calls | `around` |
//! | [`Timeout`] | cancels calls that take too long | `around` |
//! | [`Cache`] | caches replies | `around` |
//! | [`Authorize`] | allows or rejects calls by caller | `before` |
//! | [`Tracing`] | runs each call in a span | `around`, `after` |
//! | `Metrics`, with the feature `metrics` | records call counts and durations | `around`, `after` |
//! | `TowerPlugin`, with the feature `tower` | wraps calls in a `tower` layer | `around` |
//!
//! All `before` hooks of a service run before all `around` hooks; hooks of one kind run in the
//! order in which their plugins were added. So a call that is rejected by a rate limit or a rule is
//! never looked up in a cache, does not count towards the concurrency limit, and gets no span.
//!
//! A plugin's settings are a section in the configuration of its service, which may be changed while
//! the service runs. Values set in code are the defaults:
//!
//! ```
//! # use std::time::Duration;
//! # use nebula::prelude::*;
//! # use nebula::Service;
//! use nebula::plugins::{RateLimit, Timeout, Tracing};
//! # #[service]
//! # trait Greeter {
//! #     #[api]
//! #     async fn hello(&self, name: String) -> String;
//! # }
//! # struct English;
//! # impl Greeter for English {
//! #     async fn hello(&self, name: String) -> String {
//! #         format!("Hello, {name}!")
//! #     }
//! # }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! # let node = Node::builder("server").start().await?;
//! let greeter = Service::new(English)
//!     .plugin(Tracing::new())
//!     .plugin(RateLimit::per_second(500).per_caller())
//!     .plugin(Timeout::new(Duration::from_secs(5)));
//! let greeter = node.serve(greeter).await?;
//! greeter.reconfigure("plugins.rate_limit.per_second = 800").await?;
//! # node.shutdown().await
//! # }
//! ```

mod authorize;
mod cache;
mod common;
mod concurrency_limit;
#[cfg(feature = "tower")]
mod layer;
mod logic;
#[cfg(feature = "metrics")]
mod meter;
mod rate_limit;
mod timeout;
mod trace;

pub use authorize::{Authorize, AuthorizeConfig, MalformedRule, Rule, Verdict, Who};
pub use cache::{Cache, CacheConfig};
pub use concurrency_limit::{ConcurrencyLimit, ConcurrencyLimitConfig};
#[cfg(feature = "tower")]
pub use layer::{TowerCall, TowerNext, TowerPlugin, TowerReply};
#[cfg(feature = "metrics")]
pub use meter::Metrics;
pub use rate_limit::{RateLimit, RateLimitConfig};
pub use timeout::{Timeout, TimeoutConfig};
pub use trace::Tracing;
