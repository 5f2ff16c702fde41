//! Runs the store of `src/store` in one process, while a replica loses its volume and another is
//! removed: `cargo run -p examples --bin replicas`.
//!
//! It takes over half a minute, because catching up and repair each wait for one write timeout.

use anyhow::ensure;
use examples::store::{Replica, Store, StoreAdminClient, TAG, Volume};
use futures_util::future::try_join_all;
use nebula::prelude::*;

const NAMES: [&str; 4] = ["r1", "r2", "r3", "r4"];

fn topology(names: &[&str]) -> anyhow::Result<Topology> {
    Ok(names.iter().try_fold(Topology::new(), |topology, name| topology.node(*name, [TAG]))?)
}

/// Starts a replica with an empty volume, and waits until it is ready.
async fn start(name: &str) -> anyhow::Result<Node> {
    let node = Node::builder(name).realm("replicas");
    let node = node.tag(TAG).topology(topology(&NAMES)?).start().await?;
    Replica::start(&node, Volume::in_memory()?).await?.catch_up().await;
    Ok(node)
}

async fn write(store: &Store, items: std::ops::Range<u32>) -> anyhow::Result<()> {
    for item in items {
        store.put(&format!("item {item}"), "in stock").await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut replicas = try_join_all(NAMES.map(start)).await?;
    let shop = Node::builder("shop").realm("replicas").start().await?;
    let store = Store::new(&shop);
    write(&store, 0..50).await?;
    println!("four replicas have founded the store");

    replicas[0].shutdown().await?;
    println!("r1 has lost its volume; writes continue");
    (replicas[0], ()) = tokio::try_join!(start("r1"), write(&store, 50..100))?;
    println!("r1 has caught up");

    let removed = replicas.remove(3);
    for node in &replicas {
        node.reload_topology(topology(&NAMES[..3])?)?;
    }
    removed.shutdown().await?;
    let copied = StoreAdminClient::new(&shop).repair(3).await?;
    println!("r4 is removed, and the repair has copied {copied} items");

    let scan = store.scan().await?;
    ensure!(scan.value.len() == 100, "only {} items are left", scan.value.len());
    println!("{} of {} replicas return all 100 items", scan.nodes.len(), scan.total);
    for node in replicas.into_iter().chain([shop]) {
        node.shutdown().await?;
    }
    Ok(())
}
