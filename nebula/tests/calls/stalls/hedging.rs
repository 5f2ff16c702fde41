//! Hedging while replicas are slow or lost.

use std::sync::atomic::Ordering::SeqCst;

use nebula::prelude::*;
use nebula::testing::{ms, run};
use tokio::time::{Instant, sleep};

use super::fixture::{Caller, SECOND, Site};

const SETS: [[&str; 3]; 3] =
    [["db-0", "db-1", "db-2"], ["db-1", "db-2", "db-0"], ["db-2", "db-0", "db-1"]];

#[test]
fn hedge_delay_ignores_a_slow_replica() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        site.servers[0].1.delay_ms.store(400, SeqCst);
        let local = super::fixture::ReportsClient::new(&site.servers[1].0);
        for reports in [&site.reports, &local] {
            for set in SETS.into_iter().cycle().take(300) {
                let began = Instant::now();
                reports.read(5, Vec::new()).among(set).hedge().await.unwrap();
                reports.read(5, Vec::new()).among(set).quorum(majority()).hedge().await.unwrap();
                assert!(began.elapsed() < ms(200), "{:?}", began.elapsed());
            }
        }
    });
}

#[test]
fn hedges_that_win_do_not_exhaust_the_retry_budget() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        site.servers[0].1.delay_ms.store(400, SeqCst);
        for _ in 0..15 {
            let calls = (0..100).map(|_| {
                site.reports.read(0, Vec::new()).among(SETS[0]).hedge_after(ms(10)).into_future()
            });
            let replies = futures_util::future::join_all(calls).await;
            assert!(replies.iter().all(|reply| reply.as_deref() == Ok("db-1")));
        }
    });
}

#[test]
fn fixed_delay_replaces_the_measured_one() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        site.servers[0].1.delay_ms.store(4000, SeqCst);
        let call = || site.reports.read(0, Vec::new()).among(SETS[0]);
        for delay in [0, 20, 2000].map(ms) {
            let began = Instant::now();
            assert_eq!(call().hedge_after(delay).await.unwrap(), "db-1");
            assert!((delay..delay + ms(10)).contains(&began.elapsed()), "{:?}", began.elapsed());
            let began = Instant::now();
            call().quorum(majority()).hedge_after(delay).await.unwrap();
            assert!((delay..delay + ms(10)).contains(&began.elapsed()), "{:?}", began.elapsed());
        }
    });
}

#[test]
fn hedged_call_fails_over_if_the_nodes_of_both_attempts_are_lost() {
    for caller in [Caller::Member, Caller::Hidden, Caller::Leaf] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let call = || site.reports.read(0, Vec::new()).among(SETS[0]);
            call().await.unwrap();
            cluster.kill(&site.servers[0].0);
            cluster.kill(&site.servers[1].0);

            let began = Instant::now();
            assert_eq!(call().hedge_after(ms(20)).await.as_deref(), Ok("db-2"), "{caller:?}");
            assert!(began.elapsed() < 2 * SECOND, "{caller:?}: {:?}", began.elapsed());
        });
    }
}

#[test]
fn hedges_that_lose_leave_enough_retries_for_a_failover() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        // The calls are so slow that no retry is refunded in time for another.
        let call = || site.reports.read(3000, Vec::new()).among(SETS[0]);
        for _ in 0..15 {
            let calls = (0..100).map(|_| call().hedge_after(ms(10)).into_future());
            assert!(futures_util::future::join_all(calls).await.iter().all(Result::is_ok));
        }
        sleep(SECOND).await;

        cluster.kill(&site.servers[0].0);
        let replies = futures_util::future::join_all((0..100).map(|_| call().into_future())).await;
        assert_eq!(replies.into_iter().find_map(Result::err), None);
    });
}
