//! The wire features that are new in 0.1.4, between two processes.
//!
//! | command | role |
//! |---|---|
//! | `branches` | the server, which prints its address, starts nodes on request, and runs until ctrl-c |
//! | `branches ADDRESS` | its client, which panics if a feature fails between those nodes and its own |
//!
//! `tests/released/mixed` runs each role with each release.

mod bridges;
mod members;
mod server;

use std::net::SocketAddr;
use std::path::PathBuf;

use nebula::prelude::*;
use nebula::{BehaviorVersion, NodeBuilder};
use nebula_federation::{Bridge, BridgeBuilder};
use released_70dcba00::{PATIENCE, SECOND};
use serde::{Deserialize, Serialize};

/// What a node of the server does.
#[derive(Deserialize, Serialize)]
enum Role {
    /// Serves `Catalog`, as one of `count` replicas of the group.
    Replica {
        group: String,
        count: u16,
    },
    Hub,
    Voter(PathBuf),
    /// Opens the counter `VISITS`.
    Reader,
}

/// Starts and stops the server's nodes and bridges, whose names are unique.
#[service(global, timeout = "60s")]
trait Control {
    /// Returns the node's address.
    #[api]
    async fn start(&self, realm: String, name: String, seeds: Vec<String>, role: Role) -> String;
    /// Starts a [`bridge`], and returns its address in the outer realm.
    #[api]
    async fn start_bridge(&self, name: String, inner: Seed, outer: Seed) -> String;
    #[api]
    async fn stop(&self, name: String);
    /// Returns the counter `VISITS` of a node, if that has synced.
    #[api]
    async fn visits(&self, name: String) -> Option<i64>;
}

const VISITS: nebula::shared::Key<nebula::shared::Counter> = nebula::shared::Key::new("visits");

/// A realm, and the address of one of its nodes unless it has none yet.
#[derive(Clone, Deserialize, Serialize)]
struct Seed {
    realm: String,
    address: Option<String>,
}

impl Seed {
    fn new(realm: &str) -> Self {
        Self { realm: realm.to_owned(), address: None }
    }

    fn of(node: &Node) -> Self {
        Self { realm: node.mesh().realm(), address: Some(node.local_addr().to_string()) }
    }

    /// Prepares a node of this realm, on loopback.
    fn node(&self, name: &str) -> NodeBuilder {
        let mut limits = nebula::Limits::default();
        // One check stalls a node on purpose, and a busy machine may stall the others.
        limits.acceptable_pause = 10 * SECOND;
        let node = Node::builder(name)
            .realm(&self.realm)
            .cookie(format!("the secret of {}", self.realm))
            .behavior_version(BehaviorVersion::V0_1_4)
            .limits(limits)
            .default_timeout(PATIENCE)
            .listen(SocketAddr::from(([127, 0, 0, 1], 0)))
            .local_discovery(false)
            .seeds_from_env(false);
        self.address.iter().fold(node, |node, seed| node.seed(seed))
    }
}

/// A bridge named `hq-…` exports `Report` and `Order`, and one named `shop-…` imports them.
fn bridge(name: &str, inner: &Seed, outer: &Seed) -> BridgeBuilder {
    let (inner, outer) = (inner.node(name), outer.node(name));
    if name.starts_with("hq-") {
        Bridge::builder("hq", inner, outer).export(["Report"]).export_events(["Order"])
    } else {
        Bridge::builder("shop", inner, outer).import(["Report@hq"]).import_events(["Order@hq"])
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> nebula::Result<()> {
    let seed = Seed { realm: "released-branches".to_owned(), address: std::env::args().nth(1) };
    if seed.address.is_none() {
        return server::run(seed.node("server")).await;
    }

    let node = seed.node("client").start().await?;
    node.wait_for_services(["Control"], PATIENCE).await?;
    let control = &ControlClient::new(&node);
    // Each check has its own realms, and mostly waits.
    let members = async {
        members::rosters(control).await;
        members::isolation(control).await;
        members::duplicate_voter(control).await;
        members::delayed_shutdown(control).await;
        members::fleet(control).await;
    };
    let calls = async {
        members::unreadable_file(control).await;
        bridges::calls(control).await;
    };
    tokio::join!(members, calls, bridges::events(control));
    node.shutdown().await
}
