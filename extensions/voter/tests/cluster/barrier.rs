//! Admitted work ends before what it uses closes, in virtual time.

use std::error::Error;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Service;
use nebula::keyed::LeaveReason;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::shared::{Counter, Key};
use nebula::testing::{Cluster, TestNode, ms};
use nebula_voter::Voter;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::fixture::{SECOND, run, start_group};

const DAY: Duration = Duration::from_secs(86_400);
const SALES: Key<Counter> = Key::new("sales");

#[nebula::event]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Ordered;

#[service(global, timeout = "60s")]
trait Shop {
    #[api]
    async fn sell(&self);
}

#[service(global, keyed, timeout = "60s")]
trait Till {
    #[api]
    async fn sell(&mut self);
}

#[service(global, keyed)]
trait Cart {
    #[api]
    async fn add(&mut self);
}

#[service]
trait Journal {
    #[api]
    async fn append(&self, line: String);
}

/// What has happened, in order.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    fn push(&self, line: impl Into<String>) {
        self.0.lock().unwrap().push(line.into());
    }

    fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    fn count(&self, line: &str) -> usize {
        self.lines().iter().filter(|it| *it == line).count()
    }

    async fn until(&self, line: &str, count: usize) {
        while self.count(line) < count {
            sleep(ms(10)).await;
        }
    }
}

impl Journal for Log {
    async fn append(&self, line: String) {
        self.push(line);
    }
}

struct LogStop(Log);

#[nebula::plugin]
impl Plugin for LogStop {
    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.0.push("stopped");
        Ok(())
    }
}

struct OpenCart(JournalClient);

impl Cart for OpenCart {
    async fn add(&mut self) {}

    async fn on_leave(&mut self, _: LeaveReason) {
        self.0.append("saved".into()).await.unwrap();
    }
}

/// Work that waits, and then uses everything for the first time.
#[derive(Clone)]
struct Sale {
    node: Node,
    log: Log,
    wait: Duration,
}

impl Sale {
    async fn run(self) {
        self.log.push("begun");
        sleep(self.wait).await;
        let result = self.use_node().await;
        self.log.push(result.map_or_else(|error| error.to_string(), |()| "done".to_owned()));
    }

    async fn use_node(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let node = &self.node;
        let _lock = node.lock(format!("till of {}", node.name())).await?;
        node.shared(SALES).add(1)?;
        node.publish(Receipt).await?;
        for cart in 0..4 {
            CartClient::new(node).key(cart.to_string()).add().await?;
        }
        Ok(JournalClient::new(node).append("cast".into()).cast().await?)
    }
}

#[nebula::event]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Receipt;

impl Shop for Sale {
    async fn sell(&self) {
        self.clone().run().await;
    }
}

struct OpenTill(Sale);

impl Till for OpenTill {
    async fn sell(&mut self) {
        self.0.clone().run().await;
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Call,
    Singleton,
    Actor,
    Periodic,
    Event,
}

async fn start_shop(cluster: &mut Cluster, name: &str, log: &Log) -> TestNode {
    let node = cluster.node(name).start().await;
    // The service stays open for longer than its own grace period.
    let journal = Service::new(log.clone()).grace(ms(100)).plugin(LogStop(log.clone()));
    node.serve(journal).await.unwrap();

    let journal = JournalClient::new(&node);
    let load =
        move |_: String| std::future::ready(nebula::Result::<_>::Ok(OpenCart(journal.clone())));
    node.serve(Service::keyed(load)).await.unwrap();
    node
}

/// Returns once the work has begun.
async fn begin(kind: Kind, node: &TestNode, web: &TestNode, log: &Log, wait: Duration) {
    let begun = log.count("begun");
    let sale = Sale { node: Node::clone(node), log: log.clone(), wait };
    match kind {
        Kind::Call | Kind::Singleton => {
            let service = Service::new(sale);
            let is_singleton = matches!(kind, Kind::Singleton);
            node.serve(if is_singleton { service.singleton() } else { service }).await.unwrap();
            let (shop, id) = (ShopClient::new(web), node.id());
            sleep(SECOND).await;
            tokio::spawn(async move { shop.sell().to(id).await });
        }
        Kind::Actor => {
            let load = move |_: String| {
                std::future::ready(nebula::Result::<_>::Ok(OpenTill(sale.clone())))
            };
            node.serve(Service::keyed(load)).await.unwrap();
            let till = TillClient::new(web).key("first");
            tokio::spawn(async move { till.sell().await });
        }
        Kind::Periodic => drop(node.every("sale", DAY, move |_| sale.clone().run())),
        Kind::Event => {
            let handle = move |_: Received<Ordered>| sale.clone().run();
            node.subscribe::<Ordered>().group("shops").each(handle).await.unwrap();
            web.publish(Ordered).await.unwrap();
        }
    }
    log.until("begun", begun + 1).await;
}

/// The node is the only voter, and the only provider of its actors.
#[test]
fn each_kind_of_work_can_use_its_node_throughout_the_grace_period() {
    for kind in [Kind::Call, Kind::Singleton, Kind::Actor, Kind::Periodic, Kind::Event] {
        for wait in [SECOND, 7 * SECOND, ms(9500)] {
            run(1, async |mut cluster| {
                let log = Log::default();
                let shop = start_shop(&mut cluster, "shop", &log).await;
                Voter::in_memory().start_on(&shop).await.unwrap().ready(30 * SECOND).await.unwrap();
                let web = cluster.node("web").start().await;
                let mut receipts = web.subscribe::<Receipt>().await.unwrap();
                web.shared(SALES).synced().await.unwrap();
                begin(kind, &shop, &web, &log, wait).await;

                let stopped = cluster.shutdown(&shop).await;
                let case = format!("{kind:?} after {wait:?}: {:?}, {stopped:?}", log.lines());
                let counts = ["done", "cast", "saved"].map(|line| log.count(line));
                assert!(stopped.is_ok() && counts == [1, 1, 4], "{case}");
                assert_eq!(log.lines().last().unwrap(), "stopped", "{case}");
                assert_eq!(web.shared(SALES).get(), 1, "{case}");
                receipts.next().await.unwrap().unwrap();
            });
        }
    }
}

#[test]
fn work_outlasts_a_lease_and_finds_its_actors_when_all_nodes_stop() {
    for (seed, kind) in (1..).zip([Kind::Singleton, Kind::Actor, Kind::Periodic]) {
        run(seed, async |mut cluster| {
            let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
            let (log, web) = (Log::default(), cluster.node("web").start().await);
            let first = start_shop(&mut cluster, "shop-1", &log).await;
            let second = start_shop(&mut cluster, "shop-2", &log).await;
            let _held = second.lock("stock").await.unwrap();
            begin(kind, &first, &web, &log, 7 * SECOND).await;
            begin(Kind::Event, &second, &web, &log, 7 * SECOND).await;

            let stopped = join_all([&db, &first, &second].map(|it| cluster.shutdown(it))).await;
            assert!(stopped.iter().all(Result::is_ok), "{stopped:?}");
            assert_eq!(log.count("done"), 2, "{kind:?}: {:?}", log.lines());
        });
    }
}

#[test]
fn overdue_run_is_named_and_restarted_and_does_not_hold_up_other_locks() {
    run(4, async |mut cluster| {
        let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
        let log = Log::default();
        let first = start_shop(&mut cluster, "shop-1", &log).await;
        let second = start_shop(&mut cluster, "shop-2", &log).await;
        let _held = first.lock("stock").await.unwrap();
        begin(Kind::Periodic, &first, &db, &log, 30 * SECOND).await;
        let sale = Sale { node: Node::clone(&second), log: log.clone(), wait: SECOND };
        second.every("sale", DAY, move |_| sale.clone().run());

        let began = Instant::now();
        let next_holder = async { second.lock("stock").await.map(|_| began.elapsed()) };
        let (stopped, waited) = tokio::join!(cluster.shutdown(&first), next_holder);
        let error = stopped.unwrap_err().to_string();
        assert!(error.contains("a run of the periodic job `sale`"), "{error}");
        assert!(waited.unwrap() < ms(15_500));
        log.until("done", 1).await;
    });
}

#[test]
fn run_that_fails_during_a_shutdown_is_restarted() {
    run(5, async |mut cluster| {
        start_group(&mut cluster, &["db"], None).await;
        let (log, mut nodes) = (Log::default(), Vec::new());
        for name in ["cron-1", "cron-2"] {
            let (node, job_log) = (cluster.node(name).start().await, log.clone());
            node.every("report", DAY, move |_| {
                job_log.push("begun");
                async {
                    sleep(SECOND).await;
                    Err::<(), _>("the database is stopping too")
                }
            });
            log.until("begun", 1).await;
            nodes.push(node);
        }
        cluster.shutdown(&nodes[0]).await.unwrap();

        // The second failure counts, because its node keeps running.
        log.until("begun", 2).await;
        sleep(60 * SECOND).await;
        assert_eq!(log.count("begun"), 2);
    });
}

#[test]
fn overdue_call_is_aborted_before_the_services_stop() {
    run(6, async |mut cluster| {
        struct SlowStop;

        #[nebula::plugin]
        impl Plugin for SlowStop {
            async fn stop(&self, _: &Host) -> nebula::Result<()> {
                sleep(3 * SECOND).await;
                Ok(())
            }
        }

        let (log, web) = (Log::default(), cluster.node("web").start().await);
        let shop = cluster.node("shop").start().await;
        let journal = Service::new(log.clone()).plugin(SlowStop).plugin(LogStop(log.clone()));
        shop.serve(journal).await.unwrap();
        begin(Kind::Call, &shop, &web, &log, 11 * SECOND).await;

        let error = cluster.shutdown(&shop).await.unwrap_err().to_string();
        assert!(error.contains("still in flight"), "{error}");
        assert_eq!(log.lines(), ["begun", "stopped"]);
    });
}

/// Its `stop` hook ends some work of the application, and then flushes for three seconds.
struct Flush(CancellationToken, Log);

#[nebula::plugin]
impl Plugin for Flush {
    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.0.cancel();
        sleep(3 * SECOND).await;
        self.1.push("flushed");
        Ok(())
    }
}

#[test]
fn casts_that_a_stop_hook_ends_do_not_delay_that_hook() {
    struct SlowShop(Log);

    impl Shop for SlowShop {
        async fn sell(&self) {
            self.0.push("begun");
            sleep(ms(250)).await;
        }
    }

    run(6, async |mut cluster| {
        let (log, stop) = (Log::default(), CancellationToken::new());
        let shop = cluster.node("shop").start().await;
        shop.serve(SlowShop(log.clone())).await.unwrap();
        let web = cluster.node("web").start().await;
        web.serve(Service::new(log.clone()).plugin(Flush(stop.clone(), log.clone())))
            .await
            .unwrap();
        cluster.settle().await;

        let client = ShopClient::new(&web);
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            while client.sell().cast().await.is_ok() {
                sleep(ms(100)).await;
            }
        }));
        log.until("begun", 5).await;

        let began = Instant::now();
        cluster.shutdown(&web).await.unwrap();
        assert!(began.elapsed() < 4 * SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn stop_hook_has_its_time_despite_an_overdue_run() {
    run(7, async |mut cluster| {
        let _db = start_group(&mut cluster, &["db"], None).await;
        let (log, stop) = (Log::default(), CancellationToken::new());
        let shop = cluster.node("shop").start().await;
        let journal = Service::new(log.clone()).plugin(Flush(stop.clone(), log.clone()));
        shop.serve(journal).await.unwrap();

        let progress = log.clone();
        shop.every("sale", DAY, move |_| {
            progress.push("begun");
            stop.clone().cancelled_owned()
        });
        log.until("begun", 1).await;

        let stopped = cluster.shutdown(&shop).await;
        assert!(stopped.is_err(), "{stopped:?}");
        assert_eq!(log.count("flushed"), 1);
    });
}

#[test]
fn actors_are_saved_before_the_stop_hook_despite_an_overdue_run() {
    run(7, async |mut cluster| {
        let _db = start_group(&mut cluster, &["db"], None).await;
        let (log, stop) = (Log::default(), CancellationToken::new());
        let shop = cluster.node("shop").start().await;
        shop.serve(log.clone()).await.unwrap();
        let journal = JournalClient::new(&shop);
        let load = move |_: String| ready(nebula::Result::<_>::Ok(OpenCart(journal.clone())));
        shop.serve(Service::keyed(load).plugin(Flush(stop.clone(), log.clone()))).await.unwrap();

        let (cart, progress) = (CartClient::new(&shop).key("ada"), log.clone());
        shop.every("sale", DAY, move |_| {
            progress.push("begun");
            let (cart, stop) = (cart.clone(), stop.clone());
            async move {
                cart.add().await.unwrap();
                stop.cancelled().await;
            }
        });
        log.until("begun", 1).await;

        cluster.shutdown(&shop).await.unwrap_err();
        assert_eq!(log.lines(), ["begun", "saved", "flushed"]);
    });
}

/// The journal has a stop hook. With two providers, both stop.
#[test]
fn actor_acknowledges_no_write_that_it_cannot_save() {
    for names in [&["shop-1"][..], &["shop-1", "shop-2"]] {
        run(7, async |mut cluster| {
            let _db = start_group(&mut cluster, &["db"], None).await;
            let (log, mut shops) = (Log::default(), Vec::new());
            for name in names {
                shops.push(start_shop(&mut cluster, name, &log).await);
            }
            cluster.settle().await;

            let (cart, progress) = (CartClient::new(&shops[0]).key("ada"), log.clone());
            shops[0].every("sale", DAY, move |_| {
                progress.push("begun");
                let (cart, progress) = (cart.clone(), progress.clone());
                async move {
                    let end = Instant::now() + 11 * SECOND;
                    sleep(7 * SECOND).await;
                    if cart.add().timeout(SECOND).await.is_ok() {
                        progress.push("added");
                    }
                    sleep_until(end).await;
                }
            });
            log.until("begun", 1).await;

            let stopped = join_all(shops.iter().map(|shop| cluster.shutdown(shop))).await;
            let case = format!("{names:?}: {:?}, {stopped:?}", log.lines());
            assert_eq!(log.count("added"), log.count("saved"), "{case}");
            assert_eq!(log.count("added"), 1, "{case}");
        });
    }
}

/// The run outlasts the shutdown, and no service has a stop hook.
#[test]
fn actor_saves_each_acknowledged_write_when_the_voters_stop_too() {
    struct CountingCart(Log, usize);

    impl Cart for CountingCart {
        async fn add(&mut self) {
            self.1 += 1;
        }

        async fn on_leave(&mut self, _: LeaveReason) {
            (0..self.1).for_each(|_| self.0.push("saved"));
        }
    }

    for names in [&["db"][..], &["db-1", "db-2", "db-3"]] {
        run(7, async |mut cluster| {
            let (voters, log) = (start_group(&mut cluster, names, None).await, Log::default());
            for (node, _) in &voters {
                let log = log.clone();
                let load =
                    move |_: String| ready(nebula::Result::<_>::Ok(CountingCart(log.clone(), 0)));
                node.serve(Service::keyed(load)).await.unwrap();
            }
            cluster.settle().await;

            let (cart, progress) = (CartClient::new(&voters[0].0).key("ada"), log.clone());
            voters[0].0.every("sale", DAY, move |_| {
                let (cart, progress) = (cart.clone(), progress.clone());
                async move {
                    for _ in 0..120 {
                        if cart.add().timeout(SECOND).await.is_ok() {
                            progress.push("added");
                        }
                        sleep(ms(500)).await;
                    }
                }
            });
            log.until("added", 1).await;

            let stopped = join_all(voters.iter().map(|(node, _)| cluster.shutdown(node))).await;
            let case = format!("{names:?}: {stopped:?}");
            assert_eq!(log.count("added"), log.count("saved"), "{case}");
        });
    }
}

#[test]
fn overdue_call_fails_before_the_stop_hook_runs() {
    struct LongPoll(CancellationToken, Log);

    impl Shop for LongPoll {
        async fn sell(&self) {
            self.1.push("begun");
            self.0.cancelled().await;
        }
    }

    run(7, async |mut cluster| {
        let (log, stop) = (Log::default(), CancellationToken::new());
        let shop = cluster.node("shop").start().await;
        let service = Service::new(LongPoll(stop.clone(), log.clone()));
        shop.serve(service.plugin(Flush(stop, log.clone()))).await.unwrap();
        let web = cluster.node("web").start().await;

        let client = ShopClient::new(&web);
        let (reply, ()) = tokio::join!(client.sell(), async {
            log.until("begun", 1).await;
            cluster.shutdown(&shop).await.unwrap_err();
        });
        assert!(reply.is_err(), "{reply:?}");
    });
}

#[test]
fn actor_that_an_overdue_run_has_used_can_save_its_state() {
    struct SlowCart(Log);

    impl Cart for SlowCart {
        async fn add(&mut self) {
            self.0.push("added");
        }

        async fn on_leave(&mut self, _: LeaveReason) {
            sleep(3 * SECOND).await;
            self.0.push("saved");
        }
    }

    run(8, async |mut cluster| {
        let _db = start_group(&mut cluster, &["db"], None).await;
        let (shop, log) = (cluster.node("shop").start().await, Log::default());
        let carts = log.clone();
        let load = move |_: String| ready(nebula::Result::<_>::Ok(SlowCart(carts.clone())));
        shop.serve(Service::keyed(load)).await.unwrap();

        let cart = CartClient::new(&shop).key("ada");
        shop.every("sale", DAY, move |_| {
            let cart = cart.clone();
            async move {
                sleep(12 * SECOND).await;
                cart.add().await.unwrap();
                sleep(DAY).await;
            }
        });
        sleep(SECOND).await;

        cluster.shutdown(&shop).await.unwrap_err();
        assert_eq!(log.lines(), ["added", "saved"]);
    });
}
