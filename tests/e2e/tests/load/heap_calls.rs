//! Repeated calls of each kind leak no memory. Uses an in-memory network and a paused clock.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::NodeExt as _;
use nebula::nodes::Policy;
use nebula::prelude::*;
use tokio::time::{sleep, timeout};

use crate::fixture::Site;
use crate::shop::{MAX_CONCURRENT, ShopClient};

use crate::HEAP;

const MS: Duration = Duration::from_millis(1);
const CALLS: usize = 80;
/// Enough calls to warm up all 64 large-message streams on each of the three connections, because
/// those streams keep their buffers.
const LARGE: usize = 220;
/// The memory that a call may retain on average. The heap varies by a kilobyte, because the nodes
/// constantly exchange messages. A leak of twenty bytes per call would exceed that.
const NOISE: isize = 20;
/// Maximum number of measurements while heap growth exceeds the limit. A real leak shows in all of
/// them.
const TRIES: usize = 5;

/// Returns the number of bytes in use. A reallocation counts as an allocation or a deallocation of
/// the difference in size.
fn in_use() -> isize {
    let stats = HEAP.stats();
    stats.bytes_allocated as isize - stats.bytes_deallocated as isize
}

/// Checks the heap growth over `calls` calls, after a warm-up of as many calls.
async fn assert_no_leak(name: &str, calls: usize, site: &Site, call: impl AsyncFn(ShopClient)) {
    let shop =
        ShopClient::new(&site.client).with(|o| o.policy(Policy::RoundRobin).timeout(5000 * MS));
    let most = NOISE * calls as isize;
    let mut growth = Vec::new();
    while growth.len() <= TRIES && growth.get(1..).and_then(<[_]>::last).is_none_or(|g| *g >= most)
    {
        let before = in_use();
        for _ in 0..calls {
            call(shop.clone()).await;
        }
        // Wait for all deferred work to finish.
        sleep(Duration::from_secs(10)).await;
        growth.push(in_use() - before);
    }
    println!("{name}: heap growth of {growth:?} bytes per {calls} calls");
    assert!(growth.last() < Some(&most), "{name}: {calls} calls leaked {growth:?} bytes");
}

/// Failed calls are sampled, which takes memory until a node has all of its 2,048 samples.
async fn fill_samples(site: &Site) {
    let shop = ShopClient::new(&site.client);
    let trace = nebula::call::TraceContext::recorded().to_string();
    let late = || {
        shop.write(1, 50 * MS).timeout(10 * MS).header("traceparent", &trace).all().into_future()
    };
    for _ in 0..2100 / MAX_CONCURRENT {
        join_all((0..MAX_CONCURRENT).map(|_| late())).await;
        sleep(5 * MS).await;
    }
    for (node, _) in &site.servers {
        assert!(node.diagnostics().samples(node.id(), None, None).await.unwrap().is_truncated);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn calls_leave_nothing_on_the_heap() {
    test_support::isolate!();
    let site = Site::start(3).await;
    let now = Duration::ZERO;
    assert_no_leak("large", LARGE, &site, async |shop| drop(shop.carry(vec![7; 100_000]).await))
        .await;
    assert_no_leak("one", CALLS, &site, async |shop| drop(shop.look(1, now).await)).await;
    assert_no_leak("hedged", CALLS, &site, async |shop| drop(shop.look(1, MS).hedge().await)).await;
    assert_no_leak("all", CALLS, &site, async |shop| drop(shop.look(1, now).all().await)).await;
    assert_no_leak("first", CALLS, &site, async |shop| drop(shop.look(1, now).first().await)).await;
    assert_no_leak("quorum", CALLS, &site, async |shop| {
        drop(shop.look(1, MS).quorum(majority()).await)
    })
    .await;
    assert_no_leak("finished", CALLS, &site, async |shop| {
        drop(shop.write(1, MS).quorum(majority()).await)
    })
    .await;
    let give_up = async |shop: ShopClient| {
        let given_up = timeout(MS, shop.read(1, 50 * MS).into_future()).await;
        assert!(given_up.is_err());
    };
    assert_no_leak("cancelled", CALLS, &site, give_up).await;
    assert_no_leak("abandoned", CALLS, &site, async |shop| {
        drop(timeout(MS, shop.write(1, 5 * MS).into_future()).await)
    })
    .await;
    let late = async |shop: ShopClient| {
        let late = shop.write(1, 50 * MS).timeout(10 * MS).await;
        assert_matches!(late, Err(CallError::Deadline(_)));
    };
    fill_samples(&site).await;
    assert_no_leak("late", CALLS, &site, late).await;
}
