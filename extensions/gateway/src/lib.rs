//! HTTP/JSON gateway to the services of a nebula cluster, for browsers, scripts and programs in
//! other languages.
//!
//! ```no_run
//! use nebula::Node;
//! use nebula_gateway::{Gateway, serve};
//!
//! #[tokio::main]
//! async fn main() -> nebula::Result<()> {
//!     let node = Node::builder("gateway").realm("shop").start().await?;
//!     let app = Gateway::new(&node)
//!         .expose("Users", ["find"]) // POST /Users/find with {"id": 42}
//!         .expose_public_events("Message") // GET /events/Message?key=lobby
//!         .router();
//!     let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
//!     serve(listener, app, node.until_signal()).await?;
//!     node.shutdown().await
//! }
//! ```
//!
//! Guarantee: only exposed methods and events can be reached or listed. Aborting a request cancels
//! its call, but a method that has started and is not `idempotent` keeps running.
//!
//! The gateway does not need the types of the services, so it also works with services that are
//! deployed later. See `nebula::guide::gateway` in the documentation of [`nebula`] for details.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

/// Tests the code in the guide.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/features/gateway.md")]
struct Guide;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/features/mcp.md")]
struct McpGuide;

mod access;
mod call;
mod cors;
mod descriptions;
mod dialect;
mod events;
mod gateway;
mod gzip;
mod keyed;
mod login;
mod mcp;
mod openapi;
mod probes;
mod recording;
mod redaction;
mod request;
mod response;
mod scope;
mod server;
mod settings;
mod wire_keys;

pub use gateway::Gateway;
pub use login::Login;
pub use mcp::Tool;
pub use probes::probes;
pub use scope::{Keys, Scope};
pub use server::{Serve, serve};
