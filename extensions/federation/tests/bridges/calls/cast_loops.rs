//! Chains of casts between clusters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use nebula::prelude::*;
use tokio::time::sleep;

use crate::fixture::{SECOND, World, offered};

/// Ends a loop that the bridges do not end.
const MAX_RUNS: u32 = 1000;

#[service(global)]
trait Pages {
    /// Casts itself to all other regions.
    #[api]
    async fn purge(&self);
    /// The same, through a local call.
    #[api]
    async fn purge_indirectly(&self, cx: &Context, is_nested: bool);
    /// Casts itself to the other regions until `left` is zero.
    #[api]
    async fn tell(&self, left: u8);
    /// Casts `pong` to the other regions until `left` is zero, which answers with `ping`.
    #[api]
    async fn ping(&self, left: u8);
    #[api]
    async fn pong(&self, left: u8);
}

struct Region {
    local: PagesClient,
    others: Vec<PagesClient>,
    runs: Arc<AtomicU32>,
}

impl Region {
    /// Counts a run, and returns the regions to which it casts.
    fn next_regions(&self, is_last: bool) -> &[PagesClient] {
        let is_capped = self.runs.fetch_add(1, SeqCst) >= MAX_RUNS;
        if is_last || is_capped { &[] } else { &self.others }
    }
}

impl Pages for Region {
    async fn purge(&self) {
        for other in self.next_regions(false) {
            other.purge().cast().await.unwrap();
        }
    }

    async fn purge_indirectly(&self, cx: &Context, is_nested: bool) {
        if !is_nested {
            return self.local.purge_indirectly(true).await.unwrap();
        }
        for other in self.next_regions(false) {
            other.within(cx).purge_indirectly(false).cast().await.unwrap();
        }
    }

    async fn tell(&self, left: u8) {
        for other in self.next_regions(left == 0) {
            other.tell(left - 1).cast().await.unwrap();
        }
    }

    async fn ping(&self, left: u8) {
        for other in self.next_regions(left == 0) {
            other.pong(left - 1).cast().await.unwrap();
        }
    }

    async fn pong(&self, left: u8) {
        for other in self.next_regions(left == 0) {
            other.ping(left - 1).cast().await.unwrap();
        }
    }
}

struct Regions {
    first: PagesClient,
    runs: Arc<AtomicU32>,
    _nodes: Vec<Node>,
}

impl Regions {
    async fn start(names: &[&'static str]) -> Self {
        let (mut world, mut nodes, runs) = (World::new(), Vec::new(), Arc::<AtomicU32>::default());
        let imports = |own: &str| {
            let others = names.iter().filter(|name| **name != own);
            Vec::from_iter(others.map(|name| format!("Pages@{name}")))
        };

        for name in names {
            let (imports, runs) = (imports(name), Arc::clone(&runs));
            let node = world.node(name, "app").serve_with(move |node| {
                let others = imports.iter().map(|it| PagesClient::named(node, it).unwrap());
                Region { local: PagesClient::new(node), others: others.collect(), runs }
            });
            nodes.push(node.start().await.unwrap());
            world.bridge(name, name).export(["Pages"]).import(["Pages@*"]).start().await.unwrap();
        }

        for (node, name) in nodes.iter().zip(names) {
            for import in imports(name) {
                offered(node, &import, 1).await;
            }
        }
        Self { first: PagesClient::new(&nodes[0]), runs, _nodes: nodes }
    }

    /// The runs since the last time, once all casts have finished.
    async fn take_runs(&self) -> u32 {
        sleep(5 * SECOND).await;
        self.runs.swap(0, SeqCst)
    }
}

#[tokio::test(start_paused = true)]
async fn loop_of_casts_ends() {
    let regions = Regions::start(&["eu", "us"]).await;
    regions.first.purge().await.unwrap();
    assert_eq!(regions.take_runs().await, 4);
    regions.first.purge_indirectly(false).await.unwrap();
    assert_eq!(regions.take_runs().await, 4);
    regions.first.ping(u8::MAX).await.unwrap();
    assert_eq!(regions.take_runs().await, 6);
}

#[tokio::test(start_paused = true)]
async fn loop_of_casts_that_fans_out_ends() {
    let regions = Regions::start(&["eu", "us", "asia"]).await;
    regions.first.purge().await.unwrap();
    // The last cast of each branch can only go to the one region that is not on its list.
    assert_eq!(regions.take_runs().await, 1 + 2 + 4 + 8 + 8);
}

#[tokio::test(start_paused = true)]
async fn casts_reply_to_the_cluster_of_their_sender() {
    let regions = Regions::start(&["eu", "us"]).await;
    for _ in 0..3 {
        regions.first.tell(3).await.unwrap();
        assert_eq!(regions.take_runs().await, 4);
        regions.first.ping(5).await.unwrap();
        assert_eq!(regions.take_runs().await, 6);
    }
}
