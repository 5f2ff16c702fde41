//! The wire features that are new in c0a4ff2c, between two processes: `fleet [CONTACT]`.
//!
//! Without an argument, this is the server: it prints its contact and runs until ctrl-c. With that
//! contact, it is the client. `tests/released/mixed` runs each role with each release.

mod client;
mod server;

use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula::shared::{Counter, Key};
use nebula_federation::{Bridge, BridgeBuilder};
use released_c0a4ff2c::{Samples, stored};
use serde::{Deserialize, Serialize};

/// The realm of the main cluster.
const HQ: &str = "released-hq";
const HITS: Key<Counter> = Key::new("hits");

/// A seed for each of the server's clusters, and its database.
#[derive(Deserialize, Serialize)]
struct Contact {
    hq: String,
    certified: String,
    shop: String,
    world: String,
    database: String,
}

#[service(global, timeout = "60s")]
trait Control {
    #[api]
    async fn publish(&self, litres: u32);
    #[api]
    async fn make_failing_call(&self);
    #[api]
    async fn stop_importer(&self);
}

fn secrets() -> [String; 2] {
    let read = |suffix| std::fs::read_to_string(stored(&format!("{HQ}.{suffix}"))).unwrap();
    ["cookie", "accepted-cookie"].map(|suffix| read(suffix).trim().to_owned())
}

fn builder(realm: &str, name: &str) -> NodeBuilder {
    Node::builder(name).realm(realm).listen(([127, 0, 0, 1], 0).into()).local_discovery(false)
}

fn shop_member(name: &str) -> NodeBuilder {
    builder("released-shop", name).cookie("the secret of the shop")
}

fn importer(samples: &Samples, name: &str, contact: Option<&Contact>) -> BridgeBuilder {
    let mut inner = shop_member(name);
    let mut outer = samples.node(name, "shop");
    if let Some(contact) = contact {
        inner = inner.seed(&contact.shop);
        outer = outer.seed(&contact.world);
    }
    Bridge::builder("shop", inner, outer).import(["Fleet@*"]).import_events(["Level@hq"])
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    match std::env::args().nth(1) {
        Some(contact) => client::run(&serde_json::from_str(&contact).unwrap()).await,
        None => server::run().await,
    }
}
