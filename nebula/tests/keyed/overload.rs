//! Admission per key: an overloaded actor keeps its throughput, and other actors are unaffected.

use std::time::Duration;

use futures_util::future::join_all;
use nebula::Service;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{CounterClient, SECOND, run, start};

/// Starts a call every `gap` for `time`. Returns the result, the end and the latency of each.
async fn offer<R>(
    gap: Duration,
    time: Duration,
    call: impl Fn(u32) -> R,
) -> Vec<(R::Output, Instant, Duration)>
where
    R: Future<Output: Send + 'static> + Send + 'static,
{
    let (start, mut tasks) = (Instant::now(), Vec::new());
    for number in 0..time.div_duration_f64(gap) as u32 {
        tokio::time::sleep_until(start + gap * number).await;
        let (began, call) = (Instant::now(), call(number));
        tasks.push(tokio::spawn(async move { (call.await, Instant::now(), began.elapsed()) }));
    }
    join_all(tasks).await.into_iter().map(Result::unwrap).collect()
}

#[test]
fn overloaded_key_keeps_its_throughput_and_spares_other_keys() {
    for (load, millis, timeout, is_local) in [
        (1.1, 200, 1000, false),
        (1.1, 500, 2000, true),
        (2.0, 200, 5000, true),
        (2.0, 50, 500, false),
        (10.0, 200, 5000, false),
        (10.0, 700, 3000, true),
    ] {
        run(1, async |mut cluster, database| {
            let (nodes, shop) = start(&mut cluster, &database, &["a"]).await;
            let counters = CounterClient::new(if is_local { &nodes[0] } else { &shop });
            let p99_of_others = async |time| {
                let call = |number| {
                    let counter = counters.key(number % 5);
                    async move { counter.add(20).await.unwrap() }
                };
                let mut calls = offer(ms(250), time, call).await;
                calls.sort_by_key(|call| call.2);
                calls[calls.len() * 99 / 100].2
            };
            let unloaded = p99_of_others(5 * SECOND).await;
            let (began, time) = (Instant::now(), ms(millis) * 200);
            let hot = offer(ms(millis).div_f64(load), time, |_| {
                let hot = counters.key("hot");
                async move { hot.add(millis).timeout(ms(timeout)).await }
            });
            let (hot, p99) = tokio::join!(hot, p99_of_others(time));
            let case = format!("{load} × the capacity for {millis} ms");
            let second_half = began + time / 2..began + time;
            let successes = hot.iter().filter(|it| it.0.is_ok() && second_half.contains(&it.1));
            let successes = successes.count();
            assert!(successes >= 90, "{case}: {successes} of 100");
            assert!(p99 <= 2 * unloaded, "{case}: {p99:?} against {unloaded:?}");
            for error in hot.iter().filter_map(|call| call.0.as_ref().err()) {
                assert_eq!(error.executed(), Executed::No, "{case}: {error:#}");
            }
            assert_eq!(database.books().loads, 6, "{case}");
        });
    }
}

#[test]
fn overloaded_key_with_occasional_slow_calls_keeps_its_actor() {
    for load in [2, 10] {
        run(5, async |mut cluster, database| {
            let hot = CounterClient::new(&*database.start(&mut cluster, "a").await).key("hot");
            // The mean is 40 ms.
            let calls = offer(ms(40) / load, 30 * SECOND, |number| {
                let is_slow = number.wrapping_mul(2_654_435_761) < u32::MAX / 10;
                let (hot, millis) = (hot.clone(), if is_slow { 310 } else { 10 });
                async move { hot.add(millis).timeout(SECOND).await.map_or(0, |_| millis) }
            });
            let useful: u64 = calls.await.iter().map(|call| call.0).sum();
            let loads = database.books().loads;
            assert!(useful >= 27_000 && loads <= 3, "{load} ×: {useful} ms, {loads} loads");
        });
    }
}

#[service(global, keyed, max_concurrent = 2)]
trait Printer {
    #[api]
    async fn print(&mut self, millis: u64);
}

struct Laser;

impl Printer for Laser {
    async fn print(&mut self, millis: u64) {
        sleep(ms(millis)).await;
    }
}

#[test]
fn calls_in_a_mailbox_hold_no_slot_and_running_calls_do() {
    run(2, async |mut cluster, _| {
        let printers = || Service::keyed(|_: String| async { Ok::<_, String>(Laser) });
        let node = cluster.node("a").serve_fresh(printers).start().await;
        let shop = cluster.node("shop").start().await;
        cluster.settle().await;
        for caller in [&node, &shop] {
            let printers = PrinterClient::new(caller);
            for _ in 0..20 {
                printers.key("busy").print(100).cast().await.unwrap();
            }
            let began = Instant::now();
            printers.key("idle").print(0).await.unwrap();
            assert!(began.elapsed() < ms(50), "{:?}", began.elapsed());
            sleep(3 * SECOND).await;
            let began = Instant::now();
            join_all((0..6).map(async |key| printers.key(key).print(1000).await.unwrap())).await;
            assert_eq!(began.elapsed().as_secs(), 3);
        }
    });
}

#[test]
fn burst_of_casts_fits_the_default_mailbox() {
    run(3, async |mut cluster, database| {
        let (_nodes, shop) = start(&mut cluster, &database, &["a"]).await;
        let ada = CounterClient::new(&shop).key("ada");
        for _ in 0..1000 {
            ada.add(1).cast().await.unwrap();
        }
        sleep(5 * SECOND).await;
        assert_eq!(ada.get().await, Ok(1000));
    });
}

#[test]
fn casts_beyond_a_full_mailbox_either_run_or_return_an_error() {
    run(4, async |mut cluster, database| {
        database.start_with(&mut cluster, "a", |service| service.mailbox(8)).await;
        let shop = cluster.node("shop").start().await;
        cluster.settle().await;
        let [ada, bob] = ["ada", "bob"].map(|key| CounterClient::new(&shop).key(key));
        ada.get().await.unwrap();

        // The sender's window admits 32 casts, although the mailbox is smaller.
        for number in 0..100 {
            let cast = ada.add(100).no_wait().cast().await;
            assert_eq!(cast.is_ok(), number < 32, "{number}: {cast:?}");
        }
        sleep(10 * SECOND).await;
        assert_eq!((ada.get().await, shop.cast_counts().failed), (Ok(32), 0));

        for _ in 0..200 {
            bob.add(100).cast().max_in_flight(8).await.unwrap();
        }
        sleep(SECOND).await;
        assert_eq!((bob.get().await, shop.cast_counts().failed), (Ok(200), 0));
    });
}
