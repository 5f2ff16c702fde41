//! A cast that has returned `Ok` runs, however many others its provider has, and if that closes.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Books {
    #[api(max_concurrent = 100)]
    async fn record(&self, work: Duration);
    /// Works behind a lock that all casts share.
    #[api]
    async fn append(&self, work: Duration);
    #[api(max_concurrent = 1)]
    async fn print(&self, work: Duration);
    #[api(max_concurrent = 4, queue = 0)]
    async fn stamp(&self, work: Duration);
}

#[derive(Clone, Default)]
struct Store {
    file: Arc<tokio::sync::Mutex<()>>,
    done: Arc<AtomicU32>,
}

impl Books for Store {
    async fn record(&self, work: Duration) {
        sleep(work).await;
        self.done.fetch_add(1, SeqCst);
    }

    async fn append(&self, work: Duration) {
        let _file = self.file.lock().await;
        self.record(work).await;
    }

    async fn print(&self, work: Duration) {
        self.record(work).await;
    }

    async fn stamp(&self, work: Duration) {
        self.record(work).await;
    }
}

struct Site {
    db: TestNode,
    senders: Vec<TestNode>,
    store: Store,
}

impl Site {
    async fn start(cluster: &mut Cluster, sender_count: usize) -> Self {
        let store = Store::default();
        let db = cluster.node("db").serve(store.clone()).start().await;
        let mut senders = Vec::new();
        for number in 0..sender_count {
            senders.push(cluster.node(format!("web-{number}")).start().await);
        }
        cluster.settle().await;
        Self { db, senders, store }
    }

    fn nodes(&self) -> impl Iterator<Item = &TestNode> {
        self.senders.iter().chain([&self.db])
    }

    /// Lets all nodes, including the provider, cast concurrently. Checks that every cast has run.
    async fn flood(&self, casts: u32, cast: impl AsyncFn(&BooksClient) -> Result<(), CallError>) {
        let send = async |node: &TestNode| {
            let books = BooksClient::new(node);
            for _ in 0..casts {
                cast(&books).await.unwrap();
            }
        };
        join_all(self.nodes().map(send)).await;
        self.expect_done(casts * self.nodes().count() as u32).await;
    }

    async fn expect_done(&self, casts: u32) {
        for node in self.nodes() {
            while let counts = node.cast_counts()
                && counts.begun > counts.answered + counts.failed
            {
                sleep(ms(100)).await;
            }
            assert_eq!(node.cast_counts().failed, 0, "{}", node.name());
        }
        assert_eq!(self.store.done.swap(0, SeqCst), casts);
    }
}

#[test]
fn casts_of_many_senders_all_run() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 16).await;
        site.flood(300, async |books| books.record(ms(100)).cast().await).await;
    });
}

#[test]
fn casts_of_more_senders_than_slots_wait_for_longer_than_their_timeout() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 8).await;
        site.flood(4, async |books| books.print(SECOND).cast().await).await;
        site.flood(4, async |books| books.stamp(3 * SECOND).cast().await).await;
    });
}

#[test]
fn casts_that_wait_behind_a_lock_do_not_time_out() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 16).await;
        site.flood(100, async |books| books.append(ms(15)).cast().await).await;
        site.flood(10, async |books| books.append(ms(500)).cast().await).await;
    });
}

#[test]
fn hung_cast_times_out_although_later_ones_succeed() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 1).await;
        let books = BooksClient::new(&site.senders[0]);
        books.record(3600 * SECOND).cast().await.unwrap();
        for _ in 0..12 {
            books.record(2 * SECOND).cast().await.unwrap();
            sleep(ms(450)).await;
        }
        assert_eq!(site.senders[0].cast_counts().failed, 1);
    });
}

#[test]
fn casts_of_a_handler_wait_for_credits() {
    #[service(global)]
    trait News {
        #[api]
        async fn announce(&self, readers: u32);
    }

    struct Desk(BooksClient);

    impl News for Desk {
        async fn announce(&self, readers: u32) {
            for _ in 0..readers {
                self.0.record(SECOND).cast().await.unwrap();
            }
        }
    }

    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 1).await;
        for node in site.nodes() {
            node.serve(Desk(BooksClient::new(node))).await.unwrap();
            NewsClient::new(node).announce(3000).timeout(60 * SECOND).await.unwrap();
            site.expect_done(3000).await;
        }
    });
}

#[test]
fn graceful_shutdown_of_the_only_provider_loses_no_cast() {
    for work in [ms(1), ms(200)] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, 4).await;
            cluster.everywhere().delay(ms(20));
            let send = async |node: &TestNode| {
                let books = BooksClient::new(node);
                let mut accepted = 0;
                loop {
                    match books.print(work).cast().await {
                        Ok(()) => accepted += 1,
                        Err(error) if error.executed() == Executed::No => return accepted,
                        Err(error) => panic!("{error:#}"),
                    }
                }
            };
            let stop = async {
                sleep(SECOND).await;
                cluster.shutdown(&site.db).await.unwrap();
            };

            let (accepted, ()) = tokio::join!(join_all(site.senders.iter().map(send)), stop);
            assert_eq!(site.store.done.load(SeqCst), accepted.iter().sum::<u32>());
        });
    }
}

#[test]
fn casts_that_a_shutdown_has_no_time_for_fail_over() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 16).await;
        for node in site.senders.iter().chain(&site.senders) {
            BooksClient::new(node).print(3 * SECOND).cast().await.unwrap();
        }
        cluster.node("db-2").serve(site.store.clone()).start().await;

        // The backlog takes 96 s. Only the cast that runs at the end of the grace period is aborted.
        cluster.shutdown(&site.db).await.unwrap_err();
        sleep(200 * SECOND).await;
        let failed: u64 = site.senders.iter().map(|node| node.cast_counts().failed).sum();
        assert_eq!((site.store.done.load(SeqCst), failed), (31, 1));
    });
}

#[tokio::test(start_paused = true)]
async fn chain_of_casts_without_a_node_needs_no_deep_stack() {
    #[service]
    trait Countdown {
        #[api]
        async fn count(&self, from: u32);
    }

    #[derive(Clone, Default)]
    struct Counter {
        client: Arc<OnceLock<CountdownClient>>,
        depth: Arc<AtomicU32>,
        done: Arc<AtomicU32>,
    }

    impl Countdown for Counter {
        async fn count(&self, from: u32) {
            assert_eq!(self.depth.fetch_add(1, SeqCst), 0, "the first polls are nested");
            if from > 1 {
                self.client.get().unwrap().count(from - 1).cast().await.unwrap();
            }
            self.depth.fetch_sub(1, SeqCst);
            self.done.fetch_add(1, SeqCst);
        }
    }

    let counter = Counter::default();
    let client = counter.client.get_or_init(|| CountdownClient::local(counter.clone()));
    client.count(1000).cast().await.unwrap();
    sleep(SECOND).await;
    assert_eq!(counter.done.load(SeqCst), 1000);
}

#[test]
fn drain_and_stop_run_the_queued_casts() {
    for is_stop in [false, true] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, 1).await;
            for node in site.nodes().chain(site.nodes()) {
                BooksClient::new(node).print(SECOND).cast().await.unwrap();
            }
            sleep(ms(100)).await;

            let service = site.db.service("Books").unwrap();
            if is_stop {
                service.stop().await.unwrap();
            } else {
                service.drain(10 * SECOND).await.unwrap();
            }
            assert_eq!(site.store.done.load(SeqCst), 4);
        });
    }
}

#[test]
fn queued_casts_wait_on_their_senders_while_the_only_provider_is_paused() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 1).await;
        for node in site.nodes().chain(site.nodes()) {
            BooksClient::new(node).print(SECOND).cast().await.unwrap();
        }
        sleep(ms(100)).await;

        let service = site.db.service("Books").unwrap();
        service.pause("backup").await.unwrap();
        sleep(120 * SECOND).await;
        assert_eq!(site.store.done.load(SeqCst), 1);
        service.activate("done").await.unwrap();
        site.expect_done(4).await;
    });
}

#[test]
fn queued_casts_run_although_their_sender_has_crashed() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 1).await;
        let books = BooksClient::new(&site.senders[0]);
        for _ in 0..2 {
            books.print(60 * SECOND).timeout(100 * SECOND).cast().await.unwrap();
        }
        sleep(ms(100)).await;
        cluster.kill(&site.senders[0]);
        sleep(125 * SECOND).await;
        assert_eq!(site.store.done.load(SeqCst), 2);
    });
}

mod old {
    use super::*;

    #[derive(Debug, serde::Deserialize, serde::Serialize)]
    pub(super) struct Order {
        pub(super) items: u32,
    }

    #[service(global)]
    pub(super) trait Orders {
        #[api]
        async fn place(&self, order: Order);
    }

    pub(super) struct Counter(pub(super) Arc<AtomicU32>);

    impl Orders for Counter {
        async fn place(&self, order: Order) {
            self.0.fetch_add(order.items, SeqCst);
        }
    }
}

mod new {
    use super::*;

    #[derive(Debug, serde::Deserialize, serde::Serialize)]
    pub(super) struct Order {
        pub(super) items: u32,
        pub(super) note: Option<String>,
    }

    #[service(global)]
    pub(super) trait Orders {
        #[api]
        async fn place(&self, order: Order);
    }
}

#[test]
fn casts_reach_a_provider_with_old_types() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, 1).await;
        site.db.serve(old::Counter(Arc::clone(&site.store.done))).await.unwrap();
        cluster.settle().await;
        let orders = new::OrdersClient::new(&site.senders[0]);
        for _ in 0..500 {
            orders.place(new::Order { items: 2, note: None }).cast().await.unwrap();
        }
        site.expect_done(1000).await;
    });
}
