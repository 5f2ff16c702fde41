//! The record of work counts each unit once, however it ends and wherever its caller is.

use std::time::Duration;

use nebula::call::TraceContext;
use nebula::event;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::{WorkCondition, WorkReport};
use nebula::prelude::*;
use nebula::stream::{self, StreamExt as _};
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};
use test_support::isolate;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Shop {
    /// Panics for the status 0.
    #[api(max_concurrent = 1, queue = 4)]
    async fn answer(&self, http: u16, millis: u64) -> Result<(), Status>;
    #[api]
    async fn catalog(&self) -> String;
    #[api]
    async fn answers(&self, http: u16, count: usize) -> impl Stream<Item = Result<(), Status>>;
    #[api]
    async fn rows(&self) -> impl Stream<Item = Result<(), String>>;
}

struct Counter;

impl Shop for Counter {
    async fn answers(&self, http: u16, count: usize) -> impl Stream<Item = Result<(), Status>> {
        stream::iter([200, http]).cycle().take(count).then(|http| self.answer(http, 1))
    }

    async fn rows(&self) -> impl Stream<Item = Result<(), String>> {
        stream::iter([Err("the cursor has expired".to_owned())])
    }

    async fn catalog(&self) -> String {
        "x".repeat(17 << 20)
    }

    async fn answer(&self, http: u16, millis: u64) -> Result<(), Status> {
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
        assert!(http > 0, "it does");
        if http == 200 { Ok(()) } else { Err(Status::new("test", http, "why")) }
    }
}

async fn report(node: &Node, name: &str) -> WorkReport {
    sleep(6 * SECOND).await;
    let work = node.cluster().report(node.id()).await.unwrap().work;
    work.into_iter().find(|work| work.name == name).unwrap()
}

/// Runs `test` with the server and a client, first for a local caller and then for a remote one.
async fn for_each_caller(test: impl AsyncFn(&Node, ShopClient)) {
    for is_local in [true, false] {
        let mut cluster = Cluster::new(1);
        let server = cluster.node("db").serve(Counter).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        test(&server, ShopClient::new(if is_local { &server } else { &web })).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_call_is_counted_once_by_its_outcome() {
    // A subscriber would turn the fast paths off.
    isolate!();
    for_each_caller(async |server, shop| {
        for millis in [0, 1, 200] {
            for http in [200, 404, 409, 500, 0] {
                assert_eq!(shop.answer(http, millis).await.is_ok(), http == 200);
            }
        }
        shop.answer(200, 2000).timeout(SECOND).await.unwrap_err();
        let recent = report(server, "Shop.answer").await.recent;
        assert_eq!(
            [recent.succeeded, recent.not_found, recent.client_errors, recent.rejected],
            [3, 3, 3, 0]
        );
        let failures = [("internal", 3), ("panicked", 3), ("timeout", 1)];
        assert_eq!(
            recent.failures,
            failures.map(|(cause, count)| (cause.to_owned(), count)).into()
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn flood_of_errors_keeps_its_proportions_and_few_samples() {
    for_each_caller(async |server, shop| {
        for http in [404, 404, 404, 500].repeat(160) {
            shop.answer(http, 0).await.unwrap_err();
        }
        let recent = report(server, "Shop.answer").await.recent;
        assert!(
            recent.finished() == 640 && recent.succeeded == 0 && recent.failed().abs_diff(160) < 8,
            "{recent:?}"
        );
        let samples = server.diagnostics().samples(server.id(), None, None).await.unwrap().samples;
        assert!((16..=128).contains(&samples.len()), "{}", samples.len());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn samples_have_slow_calls_and_the_time_in_the_queue() {
    for_each_caller(async |server, shop| {
        shop.answer(200, 1).await.unwrap();
        let queued = async {
            sleep(SECOND / 2).await;
            shop.answer(200, 0).header("traceparent", TraceContext::recorded().to_string()).await
        };
        tokio::try_join!(shop.answer(200, 2050), queued).unwrap();
        let samples = server.diagnostics().samples(server.id(), None, None).await.unwrap().samples;
        let mut tenths = Vec::from_iter(
            samples.iter().map(|it| [it.queued, it.duration].map(|it| it.as_millis() / 100)),
        );
        tenths.sort_unstable();
        assert_eq!(tenths, [[0, 20], [15, 0]]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hanging_call_of_a_fast_method_is_reported_within_200_ms_and_times_out() {
    // A subscriber would turn the fast paths off.
    isolate!();
    for_each_caller(async |server, shop| {
        for _ in 0..200 {
            shop.answer(200, 1).await.unwrap();
        }

        let running = async {
            sleep(SECOND / 5).await;
            let work = server.cluster().report(server.id()).await.unwrap().work;
            work.iter().find(|work| work.name == "Shop.answer").map(|work| work.running)
        };
        let (reply, running) = tokio::join!(shop.answer(200, 60_000).timeout(SECOND), running);
        assert!(matches!(reply, Err(CallError::Deadline(_))), "{reply:?}");
        assert_eq!(running, Some(1));

        let report = report(server, "Shop.answer").await;
        assert_eq!((report.running, report.recent.succeeded), (0, 200));
        assert_eq!(report.recent.failures, [("timeout".to_owned(), 1)].into());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn oversized_reply_is_a_failure() {
    let mut cluster = Cluster::new(1);
    let server = cluster.node("db").serve(Counter).start().await;
    let web = cluster.node("web").start().await;
    assert!(ShopClient::new(&web).catalog().await.is_err());
    let recent = report(&server, "Shop.catalog").await.recent;
    assert_eq!((recent.failed(), recent.finished(), recent.rejected), (1, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn stream_has_the_outcome_of_its_first_error() {
    for_each_caller(async |server, shop| {
        for http in [200, 404, 500] {
            assert_eq!(shop.answers(http, 4).await.unwrap().count().await, 4);
            assert_eq!(shop.answers(http, 999).await.unwrap().take(2).count().await, 2);
        }
        let recent = report(server, "Shop.answers").await.recent;
        assert_eq!(
            [recent.succeeded, recent.not_found, recent.failed(), recent.finished()],
            [1, 2, 2, 5]
        );
        shop.rows().await.unwrap().count().await;
        assert_eq!(report(server, "Shop.rows").await.examples[0].error, "the cursor has expired");
    })
    .await;
}

#[service(global, keyed)]
trait Cart {
    #[api(timeout = "2m")]
    async fn pay(&mut self);
}

struct SlowCart;

impl Cart for SlowCart {
    async fn pay(&mut self) {
        sleep(4 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn calls_in_a_mailbox_are_the_backlog() {
    isolate!();
    let mut cluster = Cluster::new(1);
    let carts = || nebula::Service::keyed(async |_: String| nebula::Result::<_>::Ok(SlowCart));
    let server = cluster.node("db").serve_fresh(carts).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    for caller in [&server, &web].repeat(3) {
        let cart = CartClient::new(caller).key("7");
        tokio::spawn(async move { cart.pay().await });
    }
    sleep(SECOND / 2).await;
    let report = report(&server, "Cart.pay").await;
    assert_eq!((report.running, report.oldest_running.as_secs()), (1, 2));
    assert_eq!((report.backlog, report.oldest_waiting.as_secs()), (4, 6));
}

#[event]
#[derive(Deserialize, Serialize)]
struct Sold(u32);

#[tokio::test(start_paused = true)]
async fn unread_subscription_falls_behind_and_then_fails() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("web").start().await;
    let subscription = node.subscribe::<Sold>().buffer(2).await.unwrap();
    node.publish(Sold(0)).await.unwrap();
    sleep(20 * SECOND).await;
    assert_eq!(report(&node, "Sold").await.conditions(), [WorkCondition::Behind]);
    for number in 1..6 {
        node.publish(Sold(number)).await.unwrap();
    }
    drop(subscription);
    let report = report(&node, "Sold").await;
    assert_eq!(
        (report.recent.failures["slow_subscriber"], report.conditions()),
        (4, vec![WorkCondition::Failing])
    );
}
