//! A cluster for tests: many nodes in one process, with fault injection and virtual time. Needs the
//! feature `testing`.
//!
//! # Guarantee
//! The nodes run the same code as in production, with the same QUIC, TLS and membership. They use
//! an in-memory network ([`MemoryNetwork`]) and tokio's paused clock, so that an idle minute takes
//! no time. Faults take effect immediately, between any nodes.
//!
//! ```
//! use nebula::prelude::*;
//! use nebula::testing::{self, ms};
//!
//! #[service(global)]
//! pub trait Users {
//!     #[api(idempotent)]
//!     async fn find(&self, id: u64) -> Option<String>;
//! }
//!
//! struct Store;
//! impl Users for Store {
//!     async fn find(&self, id: u64) -> Option<String> {
//!         Some(format!("user {id}"))
//!     }
//! }
//!
//! testing::run(7, async |mut cluster| {
//!     let db = cluster.node("db@h1").tags(["db"]).serve(Store).start().await;
//!     let web = cluster.node("web@h2").start().await;
//!     cluster.link(&db, &web).loss(0.1).delay(ms(20));
//!     let users = UsersClient::new(&web);
//!     assert_eq!(users.find(42).await, Ok(Some("user 42".into())));
//!
//!     cluster.partition(&[&db], &[&web]);
//!     assert!(users.find(42).await.is_err());
//!     cluster.repair();
//!     cluster.settle().await;
//!     assert!(users.find(42).await.is_ok());
//! });
//! ```
//!
//! # Determinism
//! All random choices of this module come from the seed of the cluster: the keys of the nodes, the
//! random choices of calls, and the faults applied to each datagram. Under the same fault settings,
//! the n-th datagram from one node to another is treated the same in every run. The number and
//! timing of datagrams are *not* exactly reproducible: TLS and QUIC take keys and connection ids
//! from the operating system, and membership and gossip choose peers and intervals at random. A
//! test must pass for every such run. A failure prints the seed; a run with that seed is similar,
//! not identical.
//!
//! # Differences from a real cluster
//! - **A pause or a crash stops only the tasks of the library**, which include its handlers, hooks
//!   and actors. Tasks that your code has spawned itself belong to the test, and continue. So do
//!   the local calls that they make on a paused node.
//! - **Clock skew only has an effect at startup.** Calls carry the remaining time, never wall-clock
//!   time. A node reads the wall clock once, for its incarnation; [`Cluster::clock_ahead`] and
//!   [`Cluster::clock_behind`] change that number. Clock drift is not supported, since there is one
//!   virtual clock.
//! - **Computations take no virtual time.** The clock only advances when all tasks are idle, and
//!   not while `spawn_blocking` runs a closure.
//!
//! # Limits
//! All nodes of a cluster run in one thread: use tens of nodes, not thousands. At most 4096
//! datagrams are queued for a node, including those in transit.
//!
//! Fifty nodes take about 60 times as long to start as five. For large tests, set `opt-level = 2`
//! in `[profile.dev.package.NAME]` for `tokio`, `tokio-util`, `bytes`, `ring`, `blake3`, `quinn`,
//! `quinn-proto` and `quinn-udp`.
//!
//! As in production, heavy packet loss between only two nodes can get one declared dead, because no
//! third node can probe it.
//!
//! [`MemoryNetwork`]: macula::MemoryNetwork

mod cluster;
mod contract;
mod links;
mod node;
mod realm;
mod settle;

use std::time::Duration;

pub use cluster::Cluster;
pub use contract::assert_contract;
#[cfg(feature = "events")]
pub use contract::assert_event_contract;
pub use links::Links;
pub use node::{TestNode, TestNodeBuilder};
pub use realm::TestRealm;

/// A duration in milliseconds.
pub const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Runs a test with its own cluster, in its own runtime with a paused clock: like
/// `#[tokio::test(start_paused = true)]` and [`Cluster::new`] together, for a plain `#[test]`.
///
/// # Panics
/// If the test panics, or if called inside another runtime.
pub fn run<T>(seed: u64, test: impl AsyncFnOnce(Cluster) -> T) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = match builder.enable_all().start_paused(true).build() {
        Ok(runtime) => runtime,
        Err(error) => panic!("cannot build the test runtime: {error}"),
    };
    runtime.block_on(async { test(Cluster::new(seed)).await })
}
