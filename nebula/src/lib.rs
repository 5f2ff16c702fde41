//! A clustered RPC framework: annotate a trait, serve it, and call it from any node of a cluster.
//! It also provides pub/sub events, CRDTs and leader election, without a broker or a database.
//!
//! The package is `nebula-rpc`. Until it is published, add `git` or `path` to its line:
//!
//! ```toml
//! [dependencies]
//! nebula-rpc = { version = "0.2", features = ["json"] }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! This program starts two nodes, which find each other, and one calls the other:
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
//!     let server = Node::builder("server").realm("doc-front").serve(English).start().await?;
//!     let client = Node::builder("client").realm("doc-front").start().await?;
//!     let greeting = GreeterClient::new(&client).hello("Ada".into()).await?;
//!     assert_eq!(greeting, "Hello, Ada!");
//!     client.shutdown().await?;
//!     server.shutdown().await
//! }
//! ```
//!
//! The macro generates `GreeterClient`. `global` exposes the service to other nodes, and the realm
//! is the name of the cluster. Continue with the [tutorial](guide::first_call), or with the pages
//! for users of [tonic](guide::from_tonic) and [tarpc](guide::from_tarpc). The manual is in the
//! [`guide`] module.
//!
//! # I want to …
//!
//! | | with | page of the guide |
//! |---|---|---|
//! | serve a trait | [`#[service]`](macro@service), [`Node::builder`], [`Service`], [`Context`] | [Services](guide::services) |
//! | serve a trait that I already have | [`#[service(transparent)]`](macro@service), [`RemoteError`] | [Bring your own trait](guide::your_own_trait) |
//! | call one node, all, or a quorum | [`Call`], [`Selector`], [`call::Replies`] | [Calls](guide::calls) |
//! | roll out a change, or route by my own metrics | [`crate::call::Rolling`], [`crate::call::scatter`], [`Node::gauge`], [`nodes::Routing`] | [Multicast](guide::multicast), [Routing](guide::routing) |
//! | stay up under load | [`Priority`], [`nodes::Policy`] | [Overload](guide::overload) |
//! | handle a failure | [`CallError`], [`call::Executed`], [`Status`] | [Errors](guide::errors) |
//! | send many items or a file | [`stream`] | [Streams](guide::streams) |
//! | publish and subscribe | [`#[event]`](macro@event), [`pubsub`] | [Events](guide::events) |
//! | share state between nodes | [`shared`] | [Shared state](guide::shared_state) |
//! | find the nodes that have a key | [`dht`] | [Distributed hash table](guide::dht) |
//! | do something on one node at a time | [`lock`], [`Node::every`] | [Locks](guide::locks) |
//! | keep a call in Postgres until it has run | the crate `nebula-jobs`, [`crate::call::StoredCall`] | [Background jobs](guide::jobs) |
//! | have one actor for each user, room or order | [`Service::keyed`], [`keyed`] | [Actors](guide::actors) |
//! | cache a database on every node, without stale reads | [`Node::cache`], [`cache`] | [Caches](guide::caches) |
//! | add middleware | [`plugins`], [`plugin`](mod@plugin), [`intercept`] | [Plugins](guide::plugins) |
//! | change the settings of a running service | [`config`] | [Service settings](guide::configuration#service-settings) |
//! | test without a network | `testing`, with the feature of that name | [Testing](guide::testing) |
//! | run on several machines | [`NodeBuilder`], [`Node::run_until_signal`] | [Deployment](guide::deployment) |
//! | see what the cluster does | [`Node::nodes`], [`Node::events`], [`Node::cluster`] | [Monitoring](guide::monitoring) |
//! | offer services over HTTP | the crate `nebula-gateway` | [Gateway](guide::gateway) |
//! | call services of other clusters | the crate `nebula-federation` | [Bridges](guide::bridges) |
//!
//! This page lists the types that most programs need. The others are in the modules, mainly
//! [`call`], [`server`] and [`nodes`].
//!
//! # Guarantees
//!
//! [Guarantees](guide::guarantees) says what you can rely on when nodes crash or the network is
//! partitioned, who can call a service, and which connections are encrypted.
//!
//! # Cargo features
//!
//! The default is the core: calls, multicast and streams. `events`, `shared-state`, `locks`, `actors`,
//! `cache`, `dht`, `fleets`, `bridges` and `plugins` each add a part, and `full` adds all. [Cargo
//! features](guide::cargo_features) also lists the integrations and the TLS providers.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Many internal items serve only some features. The full build finds those that serve none.
#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, unused_imports, unused_macros)
)]
#![cfg_attr(not(feature = "full"), allow(rustdoc::broken_intra_doc_links))]

// Lets modules that are built on the public API refer to this crate as `nebula`, as users do.
extern crate self as nebula;

// The core.
mod api;
mod bootstrap;
pub mod call;
mod cluster;
mod contract;
mod diagnostics;
pub mod lease;
mod node;
mod observe;
#[cfg(feature = "postgres")]
mod postgres;
mod serve;

// The optional parts.
#[cfg(feature = "actors")]
mod actors;
#[cfg(feature = "bridges")]
mod bridges;
#[cfg(feature = "cache")]
pub mod cache;
#[cfg(feature = "dht")]
pub mod dht;
#[cfg(feature = "events")]
mod events;
#[cfg(feature = "fleets")]
mod fleets;
#[cfg(any(feature = "bridges", feature = "fleets"))]
mod forward;
#[cfg(feature = "locks")]
mod locks;
#[cfg(feature = "plugins")]
pub mod plugins;
#[cfg(feature = "shared-state")]
mod state;
#[cfg(feature = "testing")]
pub mod testing;

#[doc(inline)]
pub use macula::trust;
#[cfg(feature = "events")]
pub use macula_macros::event;
/// ```
/// nebula::topology!(mod cluster = "tests/macros/accepted/cluster.toml");
///
/// let replicas = cluster::tags::DB & !cluster::nodes::DB_2;
/// assert_eq!(replicas, cluster::sel!(&db !@db-2));
/// assert_eq!(cluster::topology().configured(&replicas), ["db-1@h1"]);
/// ```
///
/// A tag that the file does not have is a compile error:
///
/// ```compile_fail
/// nebula::topology!(mod cluster = "tests/macros/accepted/cluster.toml");
///
/// let unknown = cluster::sel!(&dbb);
/// ```
pub use macula_macros::topology;
pub use macula_macros::{IntoStatus, api, on_nodes, plugin, roles, sel, service};

pub use macula::Limits;
pub use macula::rpc::Headers;
pub use macula::rpc::admission::Priority;

pub use crate::api::*;
pub use crate::bootstrap::builder::NodeBuilder;
pub use crate::call::builder::Call;
pub use crate::call::error::CallError;
pub use crate::call::intercept;
pub use crate::call::options::Options;
pub use crate::cluster::routing::{Score, Share};
pub use crate::cluster::{Selector, Topology};
pub use crate::contract::context::Context;
pub use crate::contract::error::{Error, Result};
pub use crate::contract::remote_error::RemoteError;
pub use crate::contract::status::into::IntoStatus;
pub use crate::contract::status::value::Status;
pub use crate::contract::{codec, status};
pub use crate::node::Node;
pub use crate::serve::instance::{Service, ServiceError, ServiceHandle};
pub use crate::serve::supervisor::children::{Children, Restart};
pub use crate::serve::{plugin, registry};

/// Items for generated code. Not a public or stable API.
#[doc(hidden)]
pub mod __private {
    pub use futures_util::stream::BoxStream;
    pub use macula_macros::sel_of;
    pub use nebula_codec::wire::{Malformed, Unencodable, Wire};
    #[cfg(feature = "json")]
    pub use nebula_schema::DeriveFn;
    pub use nebula_util::fnv::method_id;

    #[cfg(feature = "actors")]
    pub use crate::actors::client::HasKey;
    #[cfg(feature = "actors")]
    pub use crate::actors::node::ProvidesKeyed;
    #[cfg(feature = "actors")]
    pub use crate::actors::turn::Turn;
    pub use crate::call::client::declared::arguments::{IsContext, IsIncoming, ok_items};
    pub use crate::call::client::declared::borrowed::{BorrowProbe, Lends};
    pub use crate::call::client::declared::checked::{
        IfOk, check_declared, check_reply, check_request, check_value,
    };
    pub use crate::call::client::declared::probe::{Code, ItemProbe, Probe, code};
    pub use crate::call::client::declared::reply::{ReplyForm, Returns};
    #[cfg(feature = "schemars")]
    pub use crate::call::client::declared::schema_probe::SchemaProbe;
    pub use crate::call::client::declared::transparent::{IntoDeclared, deferred};
    pub use crate::call::client::handle::Handle;
    pub use crate::cluster::logic::topology::topology;
    pub use crate::contract::info::policy::Policy;
    pub use crate::contract::info::{MethodInfo, ServiceInfo, parse_selector};
    pub use crate::contract::payload::args::Args;
    #[cfg(feature = "json")]
    pub use crate::contract::payload::json::schemas::DerivedSchemas;
    pub use crate::contract::payload::method::method_info;
    pub use crate::contract::payload::method::{Error, Idempotent, Method, Service, Value};
    pub use crate::contract::payload::shape::{Shape, ShapeOf};
    pub use crate::contract::payload::streams::SentToMany;
    pub use crate::contract::payload::streams::incoming::Incoming;
    pub use crate::contract::payload::streams::input::MethodInput;
    pub use crate::contract::payload::values::CallValues;
    pub use crate::contract::status::into::worded;
    pub use crate::contract::status::value::Status;
    pub use crate::serve::dispatch::{Described, Dispatch, IntoService, Provider, Provides, Serve};
    pub use crate::serve::input::{Input, Started};
    pub use crate::{__event_schema as event_schema, __method_schemas as method_schemas};
}

#[cfg(all(doc, not(doctest)))]
macula_macros::guide!();

/// Tests the code in the manual. `nebula-gateway`, `nebula-jobs` and `nebula-voter` test their own pages.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../../README.md")]
    struct Readme;
    #[doc = include_str!("../../docs/features/actors.md")]
    struct Actors;
    #[doc = include_str!("../../docs/features/caches.md")]
    struct Caches;
    #[doc = include_str!("../../docs/features/dht.md")]
    struct Dht;
    #[doc = include_str!("../../docs/features/events.md")]
    struct Events;
    #[doc = include_str!("../../docs/features/fleets.md")]
    struct Fleets;
    #[doc = include_str!("../../docs/features/shared-state.md")]
    struct SharedState;
    #[doc = include_str!("../../docs/guarantees.md")]
    struct Guarantees;
    #[doc = include_str!("../../docs/guide/calls.md")]
    struct Calls;
    #[doc = include_str!("../../docs/guide/contracts.md")]
    struct Contracts;
    #[doc = include_str!("../../docs/guide/errors.md")]
    struct Errors;
    #[doc = include_str!("../../docs/guide/multicast.md")]
    struct Multicast;
    #[doc = include_str!("../../docs/guide/overload.md")]
    struct Overload;
    #[doc = include_str!("../../docs/guide/plugins.md")]
    struct Plugins;
    #[doc = include_str!("../../docs/guide/routing.md")]
    struct Routing;
    #[doc = include_str!("../../docs/guide/services.md")]
    struct Services;
    #[doc = include_str!("../../docs/guide/streams.md")]
    struct Streams;
    #[doc = include_str!("../../docs/guide/testing.md")]
    struct Testing;
    #[doc = include_str!("../../docs/guide/your-own-trait.md")]
    struct YourOwnTrait;
    #[doc = include_str!("../../docs/operations/certificates.md")]
    struct Certificates;
    #[doc = include_str!("../../docs/operations/leases.md")]
    struct Leases;
    #[doc = include_str!("../../docs/operations/monitoring.md")]
    struct Monitoring;
    #[doc = include_str!("../../docs/operations/networks.md")]
    struct Networks;
    #[doc = include_str!("../../docs/operations/security.md")]
    struct Security;
    #[doc = include_str!("../../docs/operations/upgrading.md")]
    struct Upgrading;
    #[doc = include_str!("../../docs/reference/configuration.md")]
    struct Configuration;
    #[doc = include_str!("../../docs/reference/limits.md")]
    struct Limits;
    #[doc = include_str!("../../docs/reference/schemas.md")]
    struct Schemas;
}
