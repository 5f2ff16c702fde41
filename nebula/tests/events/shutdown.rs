//! Events of a node that shuts down gracefully.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::testing::{Cluster, ms, run};
use test_support::CapturedLog;
use tokio::time::sleep;

use super::{Tick, next};

#[service(global)]
trait Clock {
    #[api]
    async fn tick_later(&self) -> Result<(), String>;
}

struct SlowClock(Node);

impl Clock for SlowClock {
    async fn tick_later(&self) -> Result<(), String> {
        sleep(ms(1000)).await;
        self.0.publish(Tick { number: 1 }).await.map(drop).map_err(|error| error.to_string())
    }
}

/// Starts a worker that takes a second per event. Returns the number of events that it has handled.
async fn start_worker(node: &Node) -> impl Fn() -> u64 + use<> {
    let handled = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&handled);
    let handle = move |_: Received<Tick>| {
        let counter = Arc::clone(&counter);
        async move {
            sleep(ms(1000)).await;
            counter.fetch_add(1, Ordering::Relaxed);
        }
    };
    node.subscribe::<Tick>().group("workers").each(handle).await.unwrap();
    move || handled.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn handler_publishes_the_first_event_of_a_draining_node() {
    let mut cluster = Cluster::new(1);
    let app = cluster.node("app").start().await;
    let web = cluster.node("web").start().await;
    app.serve(SlowClock(Node::clone(&app))).await.unwrap();
    let mut ticks = web.subscribe::<Tick>().await.unwrap();
    let handled = start_worker(&web).await;
    let shutdown = async {
        sleep(ms(500)).await;
        cluster.shutdown(&app).await.unwrap();
    };
    let clock = ClockClient::new(&web);
    tokio::join!(clock.tick_later(), shutdown).0.unwrap();
    assert_eq!((next(&mut ticks).await.unwrap().number, handled()), (1, 1));
}

/// Shuts a node down with a backlog. Returns how many of its events were handled in the end.
async fn handled_of(mut cluster: Cluster, backlog: u64, grace: Duration, is_local: bool) -> u64 {
    let app = cluster.node("app").with(|node| node.grace(grace)).start().await;
    let other = cluster.node("other").start().await;
    let handled = start_worker(if is_local { &app } else { &other }).await;
    for number in 0..backlog {
        app.publish(Tick { number }).await.unwrap();
    }
    let stopped = cluster.shutdown(&app).await;
    sleep(ms(5000)).await;
    assert_eq!(stopped.is_ok(), handled() == backlog, "{stopped:?}");
    handled()
}

#[tokio::test(start_paused = true)]
async fn backlog_gets_the_whole_grace_period() {
    // This is also longer than the timeout of a plugin's stop hook.
    assert_eq!(handled_of(Cluster::new(2), 70, ms(80_000), false).await, 70);
}

#[tokio::test(start_paused = true)]
async fn only_worker_handles_the_backlog_of_its_own_node() {
    assert_eq!(handled_of(Cluster::new(4), 8, ms(10_000), true).await, 8);
}

#[test]
fn backlog_that_outlasts_the_grace_period_is_counted() {
    test_support::isolate!();
    let log = CapturedLog::default();
    tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).init();
    let handled = run(3, async |cluster| handled_of(cluster, 50, ms(10_500), false).await);
    assert_eq!(handled, 11);
    let warnings = log.lines("unsent events");
    assert!(warnings.len() == 1 && warnings[0].contains("dropped=39"), "{warnings:?}");
}
