//! A fleet of tills, whose runs are counted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, TestNodeBuilder};
use nebula::{NodeBuilder, Service};
use tempfile::TempDir;
use test_support::TestCa;
use tokio::time::{Instant, sleep};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

#[service(leaves)]
pub(crate) trait Till {
    #[api(idempotent)]
    async fn name(&self) -> String;
    #[api]
    async fn run(&self, duration: Duration);
    #[api(max_extensions = 2)]
    async fn extend(&self, cx: &Context, by: Duration);
    #[api]
    async fn bytes(&self, length: usize) -> bytes::Bytes;
    #[api]
    async fn caller(&self, cx: &Context) -> String;
    #[api]
    async fn ticks(&self) -> impl Stream<Item = u32>;
    #[api]
    async fn silence(&self) -> impl Stream<Item = u32>;
    /// Like `run`, but is dropped when its caller leaves.
    #[api(idempotent)]
    async fn scan(&self, duration: Duration);
}

#[service(global)]
pub(crate) trait Sales {
    #[api(idempotent)]
    async fn caller(&self, cx: &Context) -> String;
}

pub(crate) struct Ledger;

impl Sales for Ledger {
    async fn caller(&self, cx: &Context) -> String {
        describe_caller(cx)
    }
}

fn describe_caller(cx: &Context) -> String {
    let caller = cx.caller().unwrap();
    format!("{} {}", caller.name, Vec::from_iter(caller.tags.iter().cloned()).join(","))
}

#[derive(Clone, Default)]
pub(crate) struct Device {
    name: String,
    runs: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Till for Device {
    async fn name(&self) -> String {
        self.name.clone()
    }

    async fn run(&self, duration: Duration) {
        *self.runs.lock().unwrap().entry(self.name.clone()).or_default() += 1;
        sleep(duration).await;
    }

    async fn scan(&self, duration: Duration) {
        self.run(duration).await;
    }

    async fn extend(&self, cx: &Context, by: Duration) {
        cx.extend(by).unwrap();
        sleep(by).await;
    }

    async fn bytes(&self, length: usize) -> bytes::Bytes {
        self.run(Duration::ZERO).await;
        vec![7; length].into()
    }

    async fn caller(&self, cx: &Context) -> String {
        describe_caller(cx)
    }

    async fn silence(&self) -> impl Stream<Item = u32> {
        futures_util::stream::pending()
    }

    async fn ticks(&self) -> impl Stream<Item = u32> {
        nebula::stream::iter(0..).then(async |tick| {
            sleep(SECOND / 10).await;
            tick
        })
    }
}

pub(crate) struct Fleet {
    pub(crate) cluster: Cluster,
    pub(crate) hubs: Vec<TestNode>,
    pub(crate) leaves: Vec<TestNode>,
    pub(crate) certs: Option<(TestCa, TempDir)>,
    device: Device,
}

impl Fleet {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            cluster: Cluster::new(seed),
            hubs: Vec::new(),
            leaves: Vec::new(),
            certs: None,
            device: Device::default(),
        }
    }

    pub(crate) fn certified(seed: u64) -> Self {
        Self { certs: Some((TestCa::new(), TempDir::new().unwrap())), ..Self::new(seed) }
    }

    /// Adds the hubs, an admin `web`, and the leaves. Returns `web` and its client.
    pub(crate) async fn start(&mut self, hubs: usize, leaves: usize) -> (TestNode, TillClient) {
        for _ in 0..hubs {
            self.add_hub(|hub| hub).await;
        }
        let web = self.node("admin", "web", "ops").start().await;
        self.cluster.settle().await;
        for _ in 0..leaves {
            self.add_leaf().await;
        }
        self.cluster.settle().await;
        let client = TillClient::new(&web);
        (web, client)
    }

    pub(crate) fn node(&mut self, role: &str, name: &str, tag: &str) -> TestNodeBuilder {
        let node = self.cluster.node(name).tag(tag);
        let Some((ca, dir)) = &self.certs else { return node };
        let dir = dir.path().join(name);
        ca.issue(&dir, &format!("testing/{role}/{name}/{tag}"));
        node.with(|node| node.certs(dir).allow_cookie(false))
    }

    pub(crate) async fn add_hub(&mut self, change: impl FnOnce(NodeBuilder) -> NodeBuilder) {
        let hub = self.node("member", &format!("hub-{}", self.hubs.len()), "nebula.hub");
        self.hubs.push(hub.with(change).start().await);
    }

    /// Even tills have the tag `eu` and are open to leaves. Odd ones have the tag `us`.
    pub(crate) async fn add_leaf(&mut self) {
        let is_even = self.leaves.len().is_multiple_of(2);
        let device = Device { name: format!("till-{}", self.leaves.len()), ..self.device.clone() };
        let leaf = self.node("leaf", &device.name, if is_even { "eu" } else { "us" });
        let leaf = if is_even {
            leaf.serve_fresh(move || Service::new(device.clone()).open_to_leaves())
        } else {
            leaf.serve(device)
        };
        self.leaves.push(leaf.start().await);
    }

    /// Starts a device named `till`, with the key of all others that were started with `dir`.
    pub(crate) async fn start_clone(&self, dir: &TempDir, number: u8, hub: usize) -> Node {
        let key = dir.path().join(number.to_string());
        if number > 0 {
            std::fs::copy(dir.path().join("0"), &key).unwrap();
        }
        let device = Node::builder("till").realm("testing").cookie("of a cluster in a test");
        let addr = ([10, 9, 0, 1 + number], 7000).into();
        let device = device.memory(self.cluster.network().clone(), addr).identity(key);
        let device = device.seed(self.hubs[hub].local_addr().to_string());
        device.serve(Device::default()).start().await.unwrap()
    }

    /// Starts a device that attaches to this hub. Each needs another `host`.
    pub(crate) async fn start_at_hub(&self, name: &str, host: u8, hub: usize) -> Node {
        let device = Node::builder(name).realm("testing").cookie("of a cluster in a test");
        let device = device.memory(self.cluster.network().clone(), ([10, 9, 0, host], 7000).into());
        let device = device.seed(self.hubs[hub].local_addr().to_string());
        let service = Service::new(Device { name: name.into(), ..Device::default() });
        device.serve(service.open_to_leaves()).start().await.unwrap()
    }

    pub(crate) fn hub_of(&self, leaf: &Node) -> TestNode {
        self.hubs.iter().find(|hub| Some(hub.id()) == leaf.mesh().hub()).unwrap().clone()
    }

    pub(crate) fn counts(&self) -> Vec<usize> {
        self.hubs.iter().map(|hub| hub.mesh().leaf_count().0).collect()
    }

    pub(crate) fn take_runs(&self) -> BTreeMap<String, usize> {
        std::mem::take(&mut self.device.runs.lock().unwrap())
    }
}

/// For a race that only some seeds have.
pub(crate) fn replay_seeds(seeds: std::ops::Range<u64>, test: impl AsyncFn(u64) + Sync) {
    test_support::isolate!();
    for seed in seeds {
        replay::run(seed, || run_paused(test(seed)));
    }
}

pub(crate) fn run_paused<T>(test: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(test)
}

pub(crate) fn limits(change: impl FnOnce(&mut macula::Limits)) -> macula::Limits {
    let mut limits = macula::Limits::default();
    change(&mut limits);
    limits
}

#[track_caller]
pub(crate) fn within(limit: Duration, condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let began = Instant::now();
        while !condition() {
            assert!(began.elapsed() < limit, "{caller}: not within {limit:?}");
            sleep(SECOND / 10).await;
        }
    }
}

#[track_caller]
pub(crate) fn assert_error<T>(result: Result<T, impl std::fmt::Display>, part: &str) {
    let error = format!("{:#}", result.err().expect("the call has succeeded"));
    assert!(error.contains(part), "{error}");
}
