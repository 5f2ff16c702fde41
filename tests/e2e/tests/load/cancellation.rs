//! Calls that are cancelled at any point leak nothing.

use std::assert_matches;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use e2e::{Draw, Figures, row};
use nebula::Node;
use nebula::nodes::Policy;
use nebula::prelude::*;
use test_support::by_profile;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{Site, WAIT_TIMEOUT, until};
use crate::shop::{MAX_CONCURRENT, MAX_QUEUED, ShopClient};

const MS: Duration = Duration::from_millis(1);
/// The number of concurrent callers.
const CALLERS: u64 = 150;

/// A future that is dropped after this number of polls.
struct Polls<F>(Pin<Box<F>>, u64);

impl<F: Future> Future for Polls<F> {
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        if self.1 == 0 {
            return Poll::Ready(None);
        }
        self.1 -= 1;
        let polls = self.1;
        match self.0.as_mut().poll(task) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if polls == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}

/// Waits for a call until it is cancelled at a random moment. Returns its result, if it had one.
async fn cancel_randomly<C: IntoFuture>(call: C, draw: &mut Draw) -> Option<C::Output> {
    let call = call.into_future();
    match draw.below(8) {
        0 => Some(call.await),
        1..4 => Polls(Box::pin(call), draw.below(6)).await,
        _ => timeout(Duration::from_micros(draw.below(15_000)), call).await.ok(),
    }
}

/// Makes one call of any kind. Returns whether it finished before it was cancelled.
async fn call(node: &Node, call: u64, draw: &mut Draw) -> bool {
    let shop = ShopClient::new(node).with(|o| o.policy(Policy::Random).timeout(WAIT_TIMEOUT));
    let wait = Duration::from_micros(draw.below(9_000));
    let twice = |answer: &u64| assert_eq!(*answer, call * 2, "got the reply to another call");
    match draw.below(8) {
        0 => cancel_randomly(shop.write(call, wait).all(), draw).await.is_some(),
        1 => cancel_randomly(shop.read(call, wait).first(), draw).await.is_some(),
        2 => cancel_randomly(shop.write(call, wait).quorum(at_least(2)), draw).await.is_some(),
        3 => cancel_randomly(shop.look(call, wait).hedge(), draw).await.is_some(),
        4 | 5 => {
            let made = cancel_randomly(shop.read(call, wait), draw).await;
            made.is_some_and(|answer| answer.inspect(twice).is_ok())
        }
        _ => {
            let made = cancel_randomly(shop.write(call, wait), draw).await;
            made.is_some_and(|answer| answer.inspect(twice).is_ok())
        }
    }
}

/// Makes a call that occupies a slot on this server for a second.
async fn hold(client: Node, server: Node, write: bool) -> Result<u64, CallError> {
    let shop = ShopClient::new(&client).with(|o| o.timeout(WAIT_TIMEOUT));
    if write {
        shop.write(1, 1000 * MS).to(server.id()).await
    } else {
        shop.read(1, 1000 * MS).to(server.id()).await
    }
}

/// Checks that each method on each server admits exactly the configured numbers of running and
/// queued calls.
async fn assert_all_slots_are_free(site: &Site) {
    for (server, keeper) in &site.servers {
        for write in [true, false] {
            let one = || hold(site.client.clone(), server.clone(), write);
            let calls: JoinSet<_> = (0..MAX_CONCURRENT + MAX_QUEUED).map(|_| one()).collect();
            until("all calls have arrived", || {
                server.mesh().serving() == MAX_CONCURRENT + MAX_QUEUED
            })
            .await;
            assert_eq!(keeper.count().running, MAX_CONCURRENT, "on {}", server.name());
            let error = one().await.unwrap_err();
            assert_matches!(error, CallError::Overloaded { .. }, "{error:#}");
            for answer in calls.join_all().await {
                assert_eq!(answer, Ok(2));
            }
        }
    }
}

/// Checks that no call is running, queued or awaiting a response.
async fn assert_idle(site: &Site) {
    until("no call is in flight", || {
        let peers = |node: &Node| {
            site.nodes().map(|peer| node.mesh().peer(&peer.id()).in_flight).sum::<usize>()
        };
        let waited_for: usize = site.nodes().map(peers).sum();
        let serving: usize = site.nodes().map(|node| node.mesh().serving()).sum();
        let running: usize = site.servers.iter().map(|(_, keeper)| keeper.count().running).sum();
        waited_for + serving + running == 0
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn calls_cancelled_at_any_moment_leak_no_tasks_and_no_concurrency_slots() {
    let cancels: u64 = by_profile(10_000, 10_000, 100_000);
    let site = Site::start(3).await;
    site.network.delay(MS);
    assert_all_slots_are_free(&site).await;
    assert_idle(&site).await;
    let tasks = Handle::current().metrics().num_alive_tasks();

    // Some calls are remote, and some originate on a server node.
    let callers: JoinSet<_> = (0..CALLERS)
        .map(|caller| {
            let servers = site.servers.iter().map(|(node, _)| node);
            let nodes: Vec<_> = servers.chain([&site.client, &site.client]).cloned().collect();
            let node = nodes[caller as usize % nodes.len()].clone();
            async move {
                let (mut draw, mut cancelled) = (Draw(caller), 0_u64);
                while cancelled < cancels.div_ceil(CALLERS) {
                    let number = draw.below(1 << 30);
                    cancelled += u64::from(!call(&node, number, &mut draw).await);
                    sleep(Duration::from_micros(draw.below(3_000))).await;
                }
                cancelled
            }
        })
        .collect();
    let cancelled: u64 = callers.join_all().await.iter().sum();
    assert_idle(&site).await;
    until("all tasks have exited", || Handle::current().metrics().num_alive_tasks() <= tasks).await;
    let counts: Vec<_> = site.servers.iter().map(|(_, keeper)| keeper.count()).collect();
    let began: usize = counts.iter().map(|count| count.began).sum();
    let ended: usize = counts.iter().map(|count| count.ended).sum();
    assert_all_slots_are_free(&site).await;
    assert_idle(&site).await;
    row(
        "cancelled calls leak nothing",
        "0 slots leaked",
        "0 running, 0 queued, 0 awaited, no more tasks than before; all concurrency and queue slots free",
        format!("{cancelled} calls cancelled, {began} handlers started, {ended} finished"),
    );
    assert!(began > ended, "no call was cancelled while its handler was running");
}

/// Measures how long an idempotent handler keeps running after its call was cancelled.
#[tokio::test(start_paused = true)]
async fn handler_stops_soon_after_its_call_was_cancelled() {
    const ONE_WAY_DELAY: Duration = Duration::from_millis(50);
    let calls = by_profile(300, 300, 3000);
    let site = Site::start(1).await;
    site.network.delay(ONE_WAY_DELAY);
    let (_, keeper) = &site.servers[0];
    let shop = ShopClient::new(&site.client).with(|o| o.timeout(WAIT_TIMEOUT));
    let mut count = keeper.watch();
    let (mut draw, mut stops) = (Draw(19), Vec::new());
    for number in 0..calls {
        let call = shop.read(number, WAIT_TIMEOUT / 2).into_future();
        // The handler starts after 50 ms, and would run for half a minute.
        let moment = 2 * ONE_WAY_DELAY + Duration::from_micros(draw.below(1_000_000));
        assert!(timeout(moment, call).await.is_err());
        let gone = Instant::now();
        assert_eq!(count.borrow_and_update().running, 1);
        count.wait_for(|count| count.running == 0).await.unwrap();
        stops.push(gone.elapsed());
    }
    let stops = Figures::of(stops);
    row(
        "a handler stops after its call is cancelled",
        "≤ 2 RTT + 100 ms = 300 ms",
        &stops,
        format!("{calls} calls, RTT 100 ms (seed 19)"),
    );
    assert!(stops.longest() <= 4 * ONE_WAY_DELAY + 100 * MS, "{stops}");
    assert_idle(&site).await;
}
