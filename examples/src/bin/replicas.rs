//! Three replicas of an inventory, one of which restarts during writes:
//! `cargo run -p examples --bin replicas`.
//!
//! A restarted replica has missed writes. It first accepts new writes, then copies the entries of
//! the other replicas, and only then serves reads. docs/features/shared-state.md explains why no
//! write is lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nebula::BehaviorVersion::V0_1_4;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// Orders the writes to an item identically on all replicas.
type Version = (u64, String);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Entry {
    item: String,
    count: u32,
    version: Version,
}

/// The internal replication service.
#[service(global)]
trait Replica {
    /// Stores the entries that are newer than the existing entries. Merging is commutative and
    /// idempotent.
    #[api(idempotent)]
    async fn merge(&self, entries: Vec<Entry>);
    #[api(idempotent)]
    async fn entries(&self) -> Vec<Entry>;
}

/// The client-facing service.
#[service(global)]
trait Stock {
    #[api(idempotent)]
    async fn count(&self, item: String) -> u32;
    #[api(idempotent)]
    async fn set(&self, item: String, count: u32);
}

#[derive(Clone, Default)]
struct Table(Arc<Mutex<BTreeMap<String, Entry>>>);

impl Replica for Table {
    async fn merge(&self, entries: Vec<Entry>) {
        let mut table = self.0.lock().unwrap();
        for entry in entries {
            let is_known = |known: &Entry| known.version >= entry.version;
            if !table.get(&entry.item).is_some_and(is_known) {
                table.insert(entry.item.clone(), entry);
            }
        }
    }

    async fn entries(&self) -> Vec<Entry> {
        self.0.lock().unwrap().values().cloned().collect()
    }
}

struct Shelf {
    node: Node,
    table: Table,
}

impl Stock for Shelf {
    async fn count(&self, item: String) -> u32 {
        self.table.0.lock().unwrap().get(&item).map_or(0, |entry| entry.count)
    }

    async fn set(&self, item: String, count: u32) {
        let now =
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let known = self.table.0.lock().unwrap().get(&item).map_or(0, |entry| entry.version.0);
        // Newer than the replaced entry, even if the clock of this machine is behind.
        let version = (now.max(known + 1), self.node.name().to_owned());
        // `all()` also calls this node. Unreachable replicas copy the entry later.
        let _ =
            ReplicaClient::new(&self.node).merge(vec![Entry { item, count, version }]).all().await;
    }
}

/// Copies the entries of the other replicas.
async fn copy(own: &Node, table: &Table) {
    let replicas = ReplicaClient::new(own);
    // Without other replicas there is nothing to copy.
    let Ok(replies) = replicas.entries().on(!node(own.name())).all().await else { return };
    for entries in replies.ok() {
        table.merge(entries.clone()).await;
    }
}

async fn replica(name: &str) -> nebula::Result<(Node, Table)> {
    let table = Table::default();
    let node = Node::builder(name)
        .behavior_version(V0_1_4)
        .realm("replicas")
        .serve(table.clone())
        .start()
        .await?;
    // This replica receives new writes from here on, and the copy contains all earlier ones.
    copy(&node, &table).await;
    node.serve(Shelf { node: node.clone(), table: table.clone() }).await?;
    // Anti-entropy: periodic copies pick up any write that started before this node was discovered,
    // and therefore missed it.
    tokio::spawn({
        let (node, table) = (node.clone(), table.clone());
        async move {
            loop {
                sleep(Duration::from_secs(1)).await;
                copy(&node, &table).await;
            }
        }
    });
    Ok((node, table))
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let mut replicas = Vec::new();
    for name in ["r1", "r2", "r3"] {
        replicas.push(replica(name).await?);
    }
    let shop = Node::builder("shop").behavior_version(V0_1_4).realm("replicas").start().await?;
    shop.wait_for_nodes(4, Duration::from_secs(10)).await?;
    let stock = StockClient::new(&shop);

    let writes = tokio::spawn(async move {
        for count in 0..1000 {
            stock.set(format!("item {}", count % 100), count).await?;
        }
        Ok::<_, CallError>(())
    });
    let (first, _) = replicas.remove(0);
    first.shutdown().await?;
    println!("r1 has shut down; writes continue");
    replicas.push(replica("r1").await?);
    println!("r1 has restarted");
    writes.await.expect("the write task panicked")?;

    loop {
        let tables: Vec<_> =
            replicas.iter().map(|(_, table)| table.0.lock().unwrap().clone()).collect();
        if tables.windows(2).all(|pair| pair[0] == pair[1]) {
            println!("all three replicas have the same {} items", tables[0].len());
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    for (node, _) in replicas {
        node.shutdown().await?;
    }
    shop.shutdown().await
}
