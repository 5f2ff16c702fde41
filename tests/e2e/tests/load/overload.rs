//! A service under twice the load that it can handle keeps its throughput, and sheds the excess
//! calls immediately.

use std::assert_matches;
use std::time::Duration;

use e2e::{Figures, row};
use nebula::call::Executed;
use nebula::prelude::*;
use test_support::by_profile;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::fixture::{Site, WAIT_TIMEOUT};
use crate::shop::{MAX_CONCURRENT, MAX_QUEUED, ShopClient};

const MS: Duration = Duration::from_millis(1);
const WORK: Duration = Duration::from_millis(20);

#[tokio::test(start_paused = true)]
async fn service_under_double_load_keeps_its_throughput_and_sheds_the_rest_immediately() {
    let time = Duration::from_secs(by_profile(8, 8, 60));
    let site = Site::start(1).await;
    site.network.delay(MS);
    let (server, keeper) = &site.servers[0];
    let shop = ShopClient::new(&site.client).with(|o| o.timeout(WAIT_TIMEOUT));

    // Measure the baseline latency, with no other callers.
    let mut idle = Vec::new();
    for _ in 0..100 {
        let start = Instant::now();
        assert_eq!(shop.write(1, WORK).await, Ok(2));
        idle.push(start.elapsed());
    }
    let idle = Figures::of(idle);

    // There are as many callers as slots plus queue capacity, so that the service is always busy
    // and rejects no call.
    let end = Instant::now() + time;
    let callers: JoinSet<_> = (0..MAX_CONCURRENT + MAX_QUEUED)
        .map(|_| {
            let shop = shop.clone();
            async move {
                let mut done = 0_usize;
                while Instant::now() < end {
                    assert_eq!(shop.write(1, WORK).await, Ok(2));
                    done += 1;
                }
                done
            }
        })
        .collect();
    let peak: usize = callers.join_all().await.iter().sum();

    // Offer twice the peak throughput, at a steady rate.
    let began = keeper.count().began;
    let mut ticks = interval(5 * MS);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let (mut calls, mut queued) = (JoinSet::new(), 0);
    let start = Instant::now();
    while start.elapsed() < time {
        ticks.tick().await;
        let due = start.elapsed().mul_f64(2.0 * peak as f64).div_duration_f64(time) as usize;
        while calls.len() < due {
            let (shop, start) = (shop.clone(), Instant::now());
            calls.spawn(async move { (shop.write(1, WORK).await, start.elapsed()) });
        }
        queued = queued.max(server.mesh().serving() - keeper.count().running);
    }
    let offered = calls.len();
    let (mut done, mut refused) = (Vec::new(), Vec::new());
    for (answer, elapsed) in calls.join_all().await {
        match answer {
            Ok(answer) => {
                assert_eq!(answer, 2);
                done.push(elapsed);
            }
            Err(error) => {
                assert_matches!(error, CallError::Overloaded { .. }, "{error:#}");
                assert_eq!(error.executed(), Executed::No);
                refused.push(elapsed);
            }
        }
    }
    sleep(WORK).await;
    let count = keeper.count();
    let (share, refusals) = (done.len() * 100 / peak, Figures::of(refused));
    let accepted = Figures::of(done.iter().copied());
    let times = accepted.permille(990).div_duration_f64(idle.permille(990));
    row(
        "overload at twice the capacity, on a paused clock",
        "goodput ≥ 90 %, rejected in < 5 ms, queue ≤ 16, p99 of accepted calls ≤ 3 × idle",
        format!(
            "{share} %; rejected: longest {:.1} ms of {}; at most {} running and {queued} queued; \
             p99 is {times:.2} × idle",
            refusals.longest().as_secs_f64() * 1000.0,
            offered - done.len(),
            count.most,
        ),
        format!("{offered} calls in {} s, {} succeeded", time.as_secs(), done.len()),
    );
    assert_eq!(count.began - began, done.len(), "rejected calls must not run");
    assert_eq!((count.most, count.running), (MAX_CONCURRENT, 0));
    assert!(queued <= MAX_QUEUED, "{queued} calls were queued");
    assert!(share >= 90, "goodput is {share} % of the peak");
    // On the paused clock a rejection takes exactly one round trip.
    assert!(refusals.longest() < 5 * MS, "{refusals}");
    // An accepted call waits for earlier ones, and then runs.
    assert!(accepted.longest() < 5 * WORK, "{accepted}");
    assert!(times <= 3.0, "{accepted}; idle: {idle}");
}
