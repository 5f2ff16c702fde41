//! The wire features that are new in 0.1.3, between two processes.
//!
//! | command | role |
//! |---|---|
//! | `depots` | the server, which prints its address and runs until ctrl-c |
//! | `depots ADDRESS` | its client |
//!
//! `tests/released/mixed` runs each role with each release.

mod client;
mod server;

use nebula::prelude::*;
use nebula::{BehaviorVersion, NodeBuilder};

/// Has the server's `db-1` do things.
#[service(global, timeout = "60s")]
trait Control {
    #[api]
    async fn publish(&self, product: &str, cents: u32);
    /// Returns the orders that the queue group `billing` has handled.
    #[api]
    async fn billed(&self) -> Vec<i64>;
    #[api]
    async fn stop_hub(&self);
    /// Starts a bridge that exports `Sold`, and returns its address in the outer realm.
    #[api]
    async fn start_bridge(&self) -> String;
    /// Publishes in the cluster behind that bridge.
    #[api]
    async fn sell(&self, order: i64);
}

/// Prepares a node of a bridge, in a realm that has a secret instead of certificates.
fn bridge_node(realm: &str, name: &str) -> NodeBuilder {
    Node::builder(name)
        .realm(realm)
        .cookie(format!("the secret of {realm}"))
        .behavior_version(BehaviorVersion::V0_1_3)
        .listen(([127, 0, 0, 1], 0).into())
        .local_discovery(false)
        .seeds_from_env(false)
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    match std::env::args().nth(1) {
        Some(seed) => client::run(&seed).await,
        None => server::run().await,
    }
}
