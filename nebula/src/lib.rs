//! Services, clients and calls for an encrypted cluster that forms by itself.
//!
//! A trait marked with [`#[service]`](macro@service) stays an ordinary trait, and a client is
//! generated for it. The calls of the client go to one node, to all, to the first that succeeds or
//! to a quorum. A [`Node`] serves implementations of such traits and makes the calls of clients.
//! Nodes with the same realm and cookie find each other; the crate `macula` connects them.
//!
//! | Type | Use |
//! |---|---|
//! | [`Node`] | a running node, which serves services and makes calls |
//! | [`NodeBuilder`] | the settings and services of a node before its start |
//! | [`ClusterHandle`] | what a node knows of the others, and what it can ask them |
//! | [`Service`] | a service with a configuration, plugins and a lifecycle |
//! | [`Context`] | the call that a handler serves: its caller, deadline and headers |
//! | [`Call`] | a call of a method, with its options and targets |
//! | [`CallError`] | the reason why a call failed, and whether the method has run |
//! | [`Replies`] | the replies of a call to several nodes |
//! | [`Selector`] | an expression over names and tags that chooses nodes |
//! | [`Status`] | an error in a form for other services and for HTTP |
//! | [`Error`] | any error of this crate, for `main` to return |
//!
//! ```
//! use nebula::prelude::*;
//!
//! #[service(global)]
//! pub trait Greeter {
//!     #[api(idempotent)]
//!     async fn hello(&self, name: String) -> String;
//! }
//!
//! struct English;
//! impl Greeter for English {
//!     async fn hello(&self, name: String) -> String {
//!         format!("Hello, {name}!")
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> nebula::Result<()> {
//!     // Without any node, as in a test; `GreeterClient::new(&node)` calls through a node.
//!     let greeter = GreeterClient::local(English);
//!     assert_eq!(greeter.hello("Ada".into()).await?, "Hello, Ada!");
//!     Ok(())
//! }
//! ```
//!
//! The README has an example with two nodes and lists the guarantees. `docs/guide` has a page for
//! each topic. To read the code, begin with `docs/architecture.md`, which follows one call through
//! the files.

// The folders that are built on the public API name this crate as their users do.
extern crate self as nebula;

#[cfg(feature = "fuzzing")]
#[doc(hidden)]
#[path = "fuzz.rs"]
pub mod __fuzz;
mod boot;
mod builtin;
pub mod call;
mod client;
mod cluster;
pub mod codec;
pub mod config;
mod context;
pub mod diagnostics;
mod error;
pub mod lock;
mod node;
pub mod nodes;
pub mod plugins;
pub mod prelude;
pub mod pubsub;
pub mod registry;
mod service;
pub mod shared;
#[cfg(test)]
mod sim;
pub mod status;
pub mod stream;
#[cfg(feature = "testing")]
pub mod testing;
mod trace;
mod util;

pub use boot::Roles;
pub use call::{
    Call, CallError, Entry, Executed, FirstError, FullReply, NoTarget, NodeRef, Options,
    QuorumError, Replies, Reply, Votes,
};
pub use client::intercept;
pub use client::streams::streaming::Streaming;
pub use context::errors::ExtendError;
pub use context::errors::ReplyHeaderError;
pub use context::{Caller, Context};
pub use error::{Error, Result};
pub use macula::identity::NodeId;
pub use macula::rpc::{HeaderError, Headers};
pub use macula::{Io, Limits, Reach, RelayLimits};
/// ```
/// nebula::topology!(mod cluster = "tests/pass/cluster.toml");
///
/// let replicas = cluster::tags::DB & !cluster::nodes::DB_2;
/// assert_eq!(replicas, cluster::sel!(&db !@db-2));
/// assert_eq!(cluster::topology().configured(&replicas), ["db-1@h1"]);
/// ```
///
/// A tag that the file does not have is a compile error:
///
/// ```compile_fail
/// nebula::topology!(mod cluster = "tests/pass/cluster.toml");
///
/// let unknown = cluster::sel!(&dbb);
/// ```
pub use macula_macros::topology;
pub use macula_macros::{IntoStatus, api, event, on_nodes, plugin, roles, sel, service};
pub use node::Node;
pub use node::builder::NodeBuilder;
pub use node::cluster::ClusterHandle;
pub use node::services::Servable;
pub use nodes::{
    BadVersion, MissingServices, NodeInfo, Nodes, Policy, Selector, ServiceInstance, Topology,
    VersionRequirement,
};
pub use registry::Registry;
pub use service::children::{Children, Outcome, Restart, Strategy};
pub use service::events::{Events, NodeEvent, ServiceEvent};
pub use service::info::{BadServiceName, Stragglers};
pub use service::instance::{Service, ServiceError, ServiceHandle};
pub use service::lifecycle::{
    DesiredState, Failure, LifecycleError, NotReady, ServiceState, ServiceStatus, UnknownStatus,
};
pub use service::method::Idempotent;
pub use service::plugin;
pub use service::plugin::host::Extensions;
pub use service::serve::{InArc, Serve};
pub use service::streams::incoming::Incoming;
pub use status::{IntoStatus, Status};
pub use stream::Stream;
pub use trace::{BadTraceContext, TraceContext};

/// The former name of [`ExtendError`].
#[deprecated(note = "write `ExtendError`")]
pub type Exhausted = ExtendError;
/// The former name of [`ReplyHeaderError`].
#[deprecated(note = "write `ReplyHeaderError`")]
pub type NotSaid = ReplyHeaderError;
/// The former name of [`DesiredState`].
#[deprecated(note = "write `DesiredState`")]
pub type Admin = DesiredState;
/// The former name of [`ServiceState`].
#[deprecated(note = "write `ServiceState`")]
pub type Running = ServiceState;

/// Items for generated code. Not a public or stable API.
#[doc(hidden)]
pub mod __private {
    pub use crate::client::handle::Handle;
    pub use crate::client::streams::streaming::Streaming;
    pub use crate::client::streams::streaming::{StreamShape, send_items};
    pub use crate::cluster::Policy;
    pub use crate::cluster::logic::topology::topology;
    pub use crate::service::encoding::args::Args;
    pub use crate::service::encoding::shape::{Probe, ProbeFallback, Shape, ShapeOf};
    pub use crate::service::encoding::wire::{Malformed, Unencodable, Wire, assert_wire};
    pub use crate::service::info::{MethodInfo, ServiceInfo, parse_selector};
    pub use crate::service::input::{Input, Started};
    pub use crate::service::method::{Error, Method, Service, Value};
    pub use crate::service::method::{ErrorStatus, ErrorStatusFallback};
    pub use crate::service::payload::CallValues;
    pub use crate::service::serve::{Described, Dispatch, IntoService, Provider, Provides, Serve};
    pub use crate::service::streams::SentToMany;
    pub use crate::service::streams::incoming::Incoming;
    pub use crate::service::streams::input::MethodInput;
    pub use crate::status::Status;
    pub use crate::status::into::worded;
    pub use crate::util::fnv::{method_id, signature_key};
    pub use macula_macros::sel_of;
}

/// Tests the code in the manual. `nebula-gateway` and `nebula-voter` test their own pages.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../../README.md")]
    struct Readme;
    #[doc = include_str!("../../docs/guarantees.md")]
    struct Guarantees;
    #[doc = include_str!("../../docs/guide/calls.md")]
    struct Calls;
    #[doc = include_str!("../../docs/guide/command-line.md")]
    struct CommandLine;
    #[doc = include_str!("../../docs/guide/configuration.md")]
    struct Configuration;
    #[doc = include_str!("../../docs/guide/contracts.md")]
    struct Contracts;
    #[doc = include_str!("../../docs/guide/deployment.md")]
    struct Deployment;
    #[doc = include_str!("../../docs/guide/errors.md")]
    struct Errors;
    #[doc = include_str!("../../docs/guide/events.md")]
    struct Events;
    #[doc = include_str!("../../docs/guide/limits.md")]
    struct Limits;
    #[doc = include_str!("../../docs/guide/observability.md")]
    struct Observability;
    #[doc = include_str!("../../docs/guide/plugins.md")]
    struct Plugins;
    #[doc = include_str!("../../docs/guide/service-configuration.md")]
    struct ServiceConfiguration;
    #[doc = include_str!("../../docs/guide/services.md")]
    struct Services;
    #[doc = include_str!("../../docs/guide/shared-state.md")]
    struct SharedState;
    #[doc = include_str!("../../docs/guide/streams.md")]
    struct Streams;
    #[doc = include_str!("../../docs/guide/testing.md")]
    struct Testing;
    #[doc = include_str!("../../docs/guide/troubleshooting.md")]
    struct Troubleshooting;
}
