//! The services whose contracts or calls are in the samples of several formats, and test clusters.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use macula::MemoryNetwork;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, TestRealm};
use nebula::{NodeBuilder, Service, event};
use nebula_jobs::CurrentJob;
use serde::{Deserialize, Serialize};
use stored::shop::Replica;
use stored::{Log, shop_releases};

/// These folders, and those that `write-samples` has written.
pub fn with_shop_releases(folders: &[&str]) -> Vec<String> {
    folders.iter().map(ToString::to_string).chain(shop_releases()).collect()
}

/// Prepares a node that cannot reach the addresses in its stored files.
pub fn lone_node(name: &str) -> NodeBuilder {
    TestRealm::new().node(name).memory(MemoryNetwork::new(1), ([10, 0, 0, 1], 7000).into())
}

/// Starts replicas of `Catalog`. Each has the tag `db`, and the first letter of its name as a tag.
pub async fn start_replicas(
    cluster: &mut Cluster,
    names: &[&str],
    configure: impl Fn(NodeBuilder) -> NodeBuilder,
) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for name in names {
        let node = cluster.node(*name).tags(["db", &name[..1]]).with(&configure);
        nodes.push(node.serve(Replica(name.to_string())).start().await);
    }
    cluster.settle().await;
    nodes
}

#[service(global, max_concurrent = 8)]
pub trait Tasks {
    #[api(idempotent, max_concurrent = 4)]
    async fn run(&self, cx: &Context, task: &str) -> Result<(), String>;
    #[api(idempotent, timeout = "2h")]
    async fn export(&self);
}

/// Logs each task with its attempt.
pub struct Worker(pub Log);

impl Tasks for Worker {
    async fn run(&self, cx: &Context, task: &str) -> Result<(), String> {
        let job = CurrentJob::from_context(cx).ok_or("not a job")?;
        self.0.add(format!("{task} {}/{}", job.attempt(), job.max_attempts()));
        Ok(())
    }

    async fn export(&self) {
        self.0.add("export");
    }
}

#[service(global, keyed, timeout = "60s")]
pub trait Ledger {
    #[api(idempotent)]
    async fn book(&self, cx: &Context, entry: &str);
}

struct Account(Key, Log);

impl Ledger for Account {
    async fn book(&self, cx: &Context, entry: &str) {
        let tenant = cx.header("tenant").unwrap_or("-");
        self.1.add(format!("{} {entry} {tenant}", self.0));
    }
}

/// Logs each entry with its actor's key and its tenant.
pub fn ledgers(log: &Log) -> Service {
    let log = log.clone();
    Service::keyed(move |key: Key| std::future::ready(Ok::<_, Status>(Account(key, log.clone()))))
}

#[service(global, on = "&db", timeout = "60s")]
pub trait Stock {
    #[api(idempotent)]
    async fn count(&self) -> u32 {
        7
    }
    #[api(idempotent)]
    async fn tenant(&self, cx: &Context) -> Option<String> {
        cx.header("tenant").map(str::to_owned)
    }
    #[api(idempotent)]
    async fn reorder(&self) -> Result<(), String> {
        Err("no supplier".into())
    }
    #[api(idempotent)]
    async fn purge(&self) {}
}

pub struct Shelf;

impl Stock for Shelf {}

#[service(global, timeout = "60s")]
pub trait Files {
    #[api(idempotent)]
    async fn sync(&self);
    #[api]
    async fn download(&self, length: usize) -> impl Stream<Item = Bytes>;
    #[api]
    async fn upload(&self, chunks: Incoming<Bytes>) -> Option<u64>;
    #[api(idle = "3s")]
    async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize>;
    #[api(max_concurrent = 600)]
    async fn follow(&self) -> impl Stream<Item = u32>;
}

pub struct Disk;

impl Files for Disk {
    async fn sync(&self) {}

    async fn download(&self, length: usize) -> impl Stream<Item = Bytes> {
        stream::iter([Bytes::from(vec![7; length])])
    }

    async fn upload(&self, _: Incoming<Bytes>) -> Option<u64> {
        None
    }

    async fn tally(&self, items: Incoming<u32>) -> impl Stream<Item = usize> {
        stream::once(items.count())
    }

    async fn follow(&self) -> impl Stream<Item = u32> {
        stream::empty()
    }
}

#[service(leaves, timeout = "60s")]
pub trait Till {
    #[api(idempotent)]
    async fn number(&self) -> u32;
    #[api(idempotent)]
    async fn caller(&self, cx: &Context) -> String;
    #[api]
    async fn update(&self, broken: u32) -> Result<(), String>;
    #[api(idempotent)]
    async fn is_healthy(&self) -> bool;
    #[api]
    async fn receipts(&self, count: u32) -> impl Stream<Item = u32>;
}

/// A till with its number.
pub struct Device(pub u32);

impl Till for Device {
    async fn number(&self) -> u32 {
        self.0
    }

    async fn caller(&self, cx: &Context) -> String {
        cx.caller().unwrap().name.to_string()
    }

    async fn update(&self, _: u32) -> Result<(), String> {
        Ok(())
    }

    async fn is_healthy(&self) -> bool {
        true
    }

    async fn receipts(&self, count: u32) -> impl Stream<Item = u32> {
        stream::iter(0..count)
    }
}

#[event(key = product, to_leaves, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
pub struct Price {
    pub product: String,
    pub cents: u32,
}
