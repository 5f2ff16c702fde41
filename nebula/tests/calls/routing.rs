//! The precedence of routing rules, and what counts for the health of a provider.

use std::future::pending;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use futures_util::{FutureExt as _, stream};
use nebula::Share;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use tokio::time::{Instant, advance, sleep};

use crate::calls::open_loop::offer;

#[service(global)]
trait Shop {
    #[api]
    async fn order(&self, millis: u64) -> Result<(), String>;
    #[api(idempotent)]
    async fn report(&self, millis: u64);
    #[api]
    async fn watch(&self) -> impl Stream<Item = u8>;
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Errors,
    Panics,
    Hangs,
}

const FAULTS: [Fault; 3] = [Fault::Errors, Fault::Panics, Fault::Hangs];

#[derive(Default)]
struct App {
    fault: Mutex<Option<Fault>>,
    orders: AtomicUsize,
}

impl Shop for App {
    async fn order(&self, millis: u64) -> Result<(), String> {
        self.orders.fetch_add(1, SeqCst);
        let fault = *self.fault.lock().unwrap();
        match fault {
            Some(Fault::Errors) => return Err("no database".to_owned()),
            Some(Fault::Panics) => std::panic::resume_unwind(Box::new("broken")),
            Some(Fault::Hangs) => pending().await,
            None => sleep(ms(millis)).await,
        }
        Ok(())
    }

    async fn report(&self, millis: u64) {
        sleep(ms(millis)).await;
    }

    async fn watch(&self) -> impl Stream<Item = u8> {
        stream::pending()
    }
}

struct Site {
    nodes: Vec<TestNode>,
    apps: Vec<Arc<App>>,
    /// A client on a node that serves nothing.
    shop: ShopClient,
}

impl Site {
    /// Starts one provider for each tag.
    async fn start(cluster: &mut Cluster, tags: &[&'static str]) -> Self {
        let apps = Vec::from_iter(tags.iter().map(|_| Arc::new(App::default())));
        let mut nodes = Vec::new();
        for (tag, app) in tags.iter().zip(&apps) {
            let name = format!("app-{}", nodes.len());
            nodes.push(cluster.node(name).tag(*tag).serve(app.clone()).start().await);
        }
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        Self { nodes, apps, shop: ShopClient::new(&web) }
    }

    /// Sets the fault of the first `count` providers.
    fn set_fault(&self, count: usize, fault: Option<Fault>) {
        self.apps[..count].iter().for_each(|app| *app.fault.lock().unwrap() = fault);
    }

    fn take_orders(&self) -> Vec<usize> {
        self.apps.iter().map(|app| app.orders.swap(0, SeqCst)).collect()
    }
}

fn order(shop: &ShopClient, millis: u64) -> impl Future<Output = bool> + use<> {
    let shop = shop.clone();
    async move { shop.order(millis).await.is_ok() }
}

fn canary(shop: &ShopClient, fraction: f64) -> ShopClient {
    shop.with(|options| options.share(Share::new(sel!(&canary), fraction).unwrap()))
}

#[test]
fn idle_stream_does_not_skew_a_light_load() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["eu"; 2]).await;
        let _idle = site.shop.watch().await.unwrap();
        for _ in 0..200 {
            assert!(order(&site.shop, 20).await);
        }
        let orders = site.take_orders();
        assert!(orders.iter().all(|count| *count > 70), "{orders:?}");
    });
}

#[test]
fn calls_leave_a_failing_preferred_zone_and_return_when_it_recovers() {
    for fault in FAULTS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, &["eu", "eu", "eu", "us", "us"]).await;
            let shop = site.shop.with(|options| options.prefer(sel!(&eu)));
            offer(1, 20.0, 3.0, || order(&shop, 10)).await;
            site.set_fault(3, Some(fault));
            let rate = offer(2, 25.0, 30.0, || order(&shop, 10)).await.success_rate(10.0);
            assert!(rate >= 0.98, "{fault:?}: {rate}");
            site.set_fault(3, None);
            offer(3, 2.0, 40.0, || order(&shop, 10)).await;
            site.take_orders();
            offer(4, 20.0, 2.0, || order(&shop, 10)).await;
            assert_eq!(site.take_orders()[3..], [0, 0], "{fault:?}");
        });
    }
}

#[test]
fn share_is_a_ceiling_until_no_other_provider_is_reachable() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["stable", "stable", "canary"]).await;
        let shop = canary(&site.shop, 0.0);
        for (millis, fault) in [(20, None), (800, None), (20, Some(Fault::Panics))] {
            site.set_fault(2, fault);
            offer(1, 40.0, 4.0, || order(&shop, millis)).await;
            assert_eq!(site.take_orders()[2], 0, "{millis} ms, {fault:?}");
        }
        site.nodes[..2].iter().for_each(|node| cluster.kill(node));
        assert_eq!(offer(1, 10.0, 4.0, || order(&shop, 20)).await.success_rate(2.0), 1.0);
    });
}

#[test]
fn failing_canary_loses_its_share() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["canary", "stable"]).await;
        let shop = canary(&site.shop, 0.5);
        site.set_fault(1, Some(Fault::Errors));
        assert!(offer(1, 20.0, 20.0, || order(&shop, 20)).await.success_rate(10.0) >= 0.98);
    });
}

#[test]
fn slow_burst_moves_neither_another_method_nor_later_calls() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["eu"; 2]).await;
        let shop = ShopClient::new(&site.nodes[0]);
        let reports = |millis| join_all((0..20).map(|_| shop.report(millis).reply().into_future()));
        reports(10).await;
        reports(1000).await;
        offer(1, 100.0, 1.0, || order(&shop, 100)).await;
        assert_eq!(site.take_orders()[1], 0);
        sleep(ms(15_000)).await;
        assert!(reports(10).await.into_iter().all(|it| it.unwrap().node.id == site.nodes[0].id()));
    });
}

#[test]
fn long_polls_do_not_move_the_calls_of_another_method() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["eu"; 2]).await;
        // Both providers become known together, so that neither has a slow start.
        assert!(order(&site.shop, 0).await);
        let sticky = site.shop.with(|options| options.policy(Policy::sticky("ada")));
        let owner = sticky.order(0).reply().await.unwrap().node.id;
        for _ in 0..2 {
            sticky.report(60_000).await.unwrap_err();
        }
        assert_eq!(sticky.order(0).reply().await.unwrap().node.id, owner);

        for _ in 0..20 {
            site.shop.report(60_000).to(owner).timeout(ms(60_000)).cast().await.unwrap();
        }
        offer(1, 40.0, 5.0, || order(&site.shop, 20)).await;
        let orders = site.take_orders();
        assert!(orders.iter().all(|count| *count > 70), "{orders:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn slow_dial_is_raced_and_the_request_is_sent_once() {
    let network = macula::MemoryNetwork::new(1);
    let builder = |number: u8| {
        let node = Node::builder(format!("app-{number}")).cookie("of this test");
        let node = node.memory(network.clone(), ([10, 0, 0, number], 7000).into());
        if number == 1 { node } else { node.seed("10.0.0.1:7000") }
    };
    let app = Arc::new(App::default());
    let mut nodes = vec![builder(1).start().await.unwrap()];
    for (number, zone) in (2..).zip(["us", "eu", "eu"]) {
        nodes.push(builder(number).tag(zone).serve(app.clone()).start().await.unwrap());
    }
    // A hidden node is connected only to its seed.
    let tool = builder(9).hidden(true).start().await.unwrap();
    sleep(ms(3000)).await;
    nodes[2..].iter().for_each(|node| network.pause(node.local_addr()));

    let began = Instant::now();
    ShopClient::new(&tool).order(0).prefer(sel!(&eu)).await.unwrap();
    assert!((ms(250)..ms(750)).contains(&began.elapsed()), "{:?}", began.elapsed());
    nodes[2..].iter().for_each(|node| network.resume(node.local_addr()));
    sleep(ms(5000)).await;
    assert_eq!(app.orders.load(SeqCst), 1);
}

#[test]
fn resumed_caller_serves_its_backlog() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["eu"; 3]).await;
        assert!(site.shop.report(0).all().await.unwrap().is_complete());
        // The clock jumps past the connections' idle timeout, and the backlog runs before any timer.
        advance(ms(120_000)).now_or_never();
        let (orders, reports) = tokio::join!(
            join_all((0..12).map(|_| site.shop.order(0).into_future())),
            join_all((0..12).map(|_| site.shop.report(0).into_future())),
        );
        reports.into_iter().for_each(Result::unwrap);
        orders.into_iter().for_each(Result::unwrap);
    });
}

#[test]
fn sticky_policy_of_a_call_overrides_the_score_of_its_node() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["eu"; 3]).await;
        let routing = nebula::nodes::Routing::new().balance_by(nebula::Score::highest("free"));
        site.nodes[0].set_routing("Shop", routing);
        let shop = ShopClient::new(&site.nodes[0]);
        for _ in 0..30 {
            shop.order(0).policy(Policy::sticky("ada")).await.unwrap();
        }
        let orders = site.take_orders();
        assert!(orders.contains(&30), "{orders:?}");
    });
}

#[test]
fn slow_start_does_not_depend_on_when_a_node_was_first_called() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["eu"; 4]).await;
        let first = site.shop.order(0).available_nodes()[0].id;
        site.shop.order(0).to(first).await.unwrap();
        sleep(ms(20_000)).await;
        join_all((0..100).map(|_| order(&site.shop, 100))).await;
        let orders = site.take_orders();
        assert!(orders.iter().all(|count| *count < 35), "{orders:?}");
    });
}

#[test]
fn service_that_starts_long_after_its_node_has_a_slow_start() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, &["eu"; 2]).await;
        let node = cluster.node("late").start().await;
        sleep(ms(20_000)).await;
        let late = Arc::new(App::default());
        node.serve(Arc::clone(&late)).await.unwrap();

        // Its full share would be 67 calls.
        for _ in 0..200 {
            assert!(order(&site.shop, 10).await);
        }
        let orders = late.orders.load(SeqCst);
        assert!((1..35).contains(&orders), "{orders}");
    });
}
