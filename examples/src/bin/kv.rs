//! Runs the sharded store of `src/kv.rs` on five nodes, one of which is down for some writes:
//! `cargo run -p examples --bin kv`.

use std::sync::Arc;
use std::time::Duration;

use examples::kv::{ReplicaClient, Store, Table};
use nebula::prelude::*;

const NODES: [&str; 5] = ["kv-1", "kv-2", "kv-3", "kv-4", "kv-5"];

async fn start(name: &str, table: &Arc<Table>) -> nebula::Result<Node> {
    Node::builder(name).realm("kv").serve(Arc::clone(table)).start().await
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    // The tables outlive their nodes, like disks.
    let tables = NODES.map(|_| Arc::new(Table::default()));
    let mut nodes = Vec::new();
    for (name, table) in NODES.into_iter().zip(&tables) {
        nodes.push(start(name, table).await?);
    }
    let app = Node::builder("app").realm("kv").start().await?;
    app.wait_for_nodes(NODES.len() + 1, Duration::from_secs(10)).await?;
    let store = Store::new(&app, &NODES, majority());

    store.put("tea", "green").await?;
    let replicas = store.replicas("tea");
    println!("tea is stored on {}", replicas.join(", "));

    let first = NODES.iter().position(|name| *name == replicas[0]).expect("a replica is a node");
    nodes.remove(first).shutdown().await?;
    store.put("tea", "black").await?;
    println!("with one replica down, tea is {:?}", store.get("tea").await?);

    nodes.push(start(NODES[first], &tables[first]).await?);
    let replica = ReplicaClient::new(&app).with(|options| options.wait_for_provider());
    let copy = || replica.read("tea").among([NODES[first]]);
    println!("the restarted replica has {:?}", copy().await?.value);
    println!("hints delivered: {}", store.hand_off().await);
    println!("after the handoff it has {:?}", copy().await?.value);

    for node in nodes.into_iter().chain([app]) {
        node.shutdown().await?;
    }
    Ok(())
}
