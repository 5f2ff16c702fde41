//! The wire features that are new in 93d7a749, between two processes.
//!
//! | command | role |
//! |---|---|
//! | `stores` | the server, which prints its address and runs until ctrl-c |
//! | `stores ADDRESS` | its client |
//! | `stores tcp`, `stores tcp ADDRESS` | a server and its client, for a network without UDP |
//!
//! `tests/released/mixed` runs each role with each release.

mod client;
mod server;

use nebula::prelude::*;
use released_93d7a749::{PATIENCE, Shelf, StockClient};

/// The number of DHT keys of each side, so that both sides own some of the other's.
const KEYS: u32 = 24;

/// Has the server's `db-1` do things.
#[service(global, timeout = "60s")]
trait Control {
    #[api]
    async fn publish(&self, product: &str, cents: u32);
    /// Returns what the subscription and the queue group have received from leaves.
    #[api]
    async fn sales(&self) -> Vec<String>;
    /// Returns the caller's name as that till sees it.
    #[api]
    async fn call_till(&self, name: &str) -> String;
    /// Returns the names and the metadata of the providers.
    #[api]
    async fn lookup(&self, key: &str) -> Vec<(String, Vec<u8>)>;
    #[api]
    async fn stop_hub(&self);
}

async fn without_udp(seed: Option<&str>) -> nebula::Result<()> {
    let builder = |name| {
        let node = Node::builder(name).realm("released-tcp").local_discovery(false);
        node.listen(([0, 0, 0, 0], 7000).into()).tcp_fallback(true)
    };
    let Some(seed) = seed else {
        let node = builder("db-1").tag("db").serve(Shelf(Some(7))).start().await?;
        println!("at {}", node.local_addr());
        return node.run_until_signal().await;
    };
    let node = builder("web-1").seed(seed).start().await?;
    node.wait_for_services(["Stock"], PATIENCE).await?;
    assert_eq!(StockClient::new(&node).count().await, Ok(Some(7)));
    println!("called over TCP");
    node.shutdown().await
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("tcp") => without_udp(args.next().as_deref()).await,
        Some(seed) => client::run(seed).await,
        None => server::run().await,
    }
}
