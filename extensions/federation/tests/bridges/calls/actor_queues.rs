//! Order, backpressure and failures of calls to actors, across bridges.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::join_all;
use nebula::extend::util::Mutex;
use nebula::prelude::*;
use nebula::stream::Stream;
use nebula::testing::ms;
use nebula::{Service, stream};
use nebula_federation::{Bridge, Quota};
use tokio::time::sleep;

use crate::fixture::{SECOND, World, offered};

#[service(global, keyed, timeout = "30s")]
trait Journal {
    #[api]
    async fn append(&mut self, number: u32, millis: u64);
    #[api]
    async fn read(&mut self) -> impl Stream<Item = u32>;
}

type Entries = Arc<Mutex<BTreeMap<String, Vec<u32>>>>;

struct Page(String, Entries);

impl Journal for Page {
    async fn append(&mut self, number: u32, millis: u64) {
        self.1.lock().entry(self.0.clone()).or_default().push(number);
        sleep(ms(millis)).await;
    }

    async fn read(&mut self) -> impl Stream<Item = u32> {
        stream::iter(self.1.lock().get(&self.0).cloned().unwrap_or_default())
    }
}

struct Clusters {
    world: World,
    bridges: Vec<Bridge>,
    _host: Node,
    journals: JournalClient,
    entries: Entries,
    failed_loads: Arc<AtomicU32>,
}

/// The loader fails for the key `broken`.
async fn start(calls: u32) -> Clusters {
    let (mut world, entries, failed_loads) = (World::new(), Entries::default(), Arc::default());
    let (pages, failures): (_, Arc<AtomicU32>) = (Arc::clone(&entries), Arc::clone(&failed_loads));
    let service = Service::keyed(move |key: String| {
        failures.fetch_add(u32::from(key == "broken"), SeqCst);
        let page = (key != "broken").then(|| Page(key, Arc::clone(&pages)));
        std::future::ready(page.ok_or("the database is down"))
    });
    let host = world.node("hq", "host").serve(service).start().await.unwrap();
    let caller = world.start("shop", "caller").await;
    let mut quota = Quota::default();
    quota.calls = calls;
    let hq = world.bridge("hq", "hq-1").export(["Journal"]).quota(quota).start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import(["Journal@hq"]).start().await.unwrap();
    offered(&caller, "Journal@hq", 1).await;
    let journals = JournalClient::named(&caller, "Journal@hq").unwrap();
    Clusters { world, bridges: vec![hq, shop], _host: host, journals, entries, failed_loads }
}

#[tokio::test(start_paused = true)]
async fn casts_wait_for_the_quota() {
    let Clusters { journals, entries, bridges: _bridges, _host, .. } = start(16).await;
    for number in 0..3 {
        for key in 0..40 {
            journals.key(key).append(number, 300).cast().await.unwrap();
        }
    }
    sleep(10 * SECOND).await;
    assert_eq!(Vec::from_iter(entries.lock().values().cloned()), [[0, 1, 2]; 40]);
}

#[tokio::test(start_paused = true)]
async fn casts_of_many_senders_to_a_plain_service_wait_for_the_quota() {
    #[service(global)]
    trait Visits {
        #[api]
        async fn record(&self);
    }

    struct Counter(Arc<AtomicU32>);

    impl Visits for Counter {
        async fn record(&self) {
            sleep(ms(50)).await;
            self.0.fetch_add(1, SeqCst);
        }
    }

    let (mut world, recorded) = (World::new(), Arc::<AtomicU32>::default());
    let _host = world.node("hq", "host").serve(Counter(recorded.clone())).start().await.unwrap();
    let mut quota = Quota::default();
    quota.calls = 64;
    let _hq = world.bridge("hq", "hq-1").export(["Visits"]).quota(quota).start().await.unwrap();
    let _shop = world.bridge("shop", "shop-1").import(["Visits@hq"]).start().await.unwrap();
    let mut senders = Vec::new();
    for name in ["till-1", "till-2", "till-3", "till-4"] {
        let sender = world.start("shop", name).await;
        offered(&sender, "Visits@hq", 1).await;
        senders.push(sender);
    }

    let send = async |sender: &Node| {
        let visits = VisitsClient::named(sender, "Visits@hq").unwrap();
        for _ in 0..500 {
            visits.record().cast().await.unwrap();
        }
    };
    join_all(senders.iter().map(send)).await;
    sleep(15 * SECOND).await;
    assert_eq!(recorded.load(SeqCst), 2000);
}

#[tokio::test(start_paused = true)]
async fn hot_key_leaves_the_quota_to_other_keys() {
    let clusters = start(16).await;
    let hot = clusters.journals.key("hot");
    let hot_calls = join_all((0..25).map(|number| hot.append(number, 100).into_future()));
    let other_calls = async {
        for key in 0..10 {
            sleep(ms(100)).await;
            clusters.journals.key(key).append(0, 0).await.unwrap();
        }
    };
    assert!(tokio::join!(hot_calls, other_calls).0.iter().all(Result::is_ok));
    assert_eq!(clusters.entries.lock()["hot"], Vec::from_iter(0..25));
}

#[tokio::test(start_paused = true)]
async fn casts_keep_their_order_while_bridges_join_and_leave() {
    let Clusters { mut world, bridges, journals, entries, _host, .. } = start(1024).await;
    // A request through another bridge would overtake those in flight.
    world.network.delay(ms(5));
    world.network.faults(|faults| faults.jitter(ms(10)));
    let send = async {
        for number in 0..400 {
            for key in 0..4 {
                journals.key(key).append(number, 0).cast().await.unwrap();
            }
            sleep(ms(5)).await;
        }
    };
    let replace_bridges = async {
        let hq = world.bridge("hq", "hq-2").export(["Journal"]).start().await.unwrap();
        let shop = world.bridge("shop", "shop-2").import(["Journal@hq"]).start().await.unwrap();
        sleep(SECOND).await;
        for bridge in &bridges {
            bridge.shutdown().await.unwrap();
        }
        [hq, shop]
    };
    let _bridges = tokio::join!(send, replace_bridges);
    sleep(2 * SECOND).await;
    assert_eq!(Vec::from_iter(entries.lock().values().cloned()), vec![Vec::from_iter(0..400); 4]);
}

#[tokio::test(start_paused = true)]
async fn cast_that_a_stopping_bridge_rejects_waits_for_longer_than_its_timeout() {
    for stopping in [0, 1] {
        let Clusters { mut world, bridges, journals, entries, _host, .. } = start(1024).await;
        let _hq = world.bridge("hq", "hq-2").export(["Journal"]).start().await.unwrap();
        let _shop = world.bridge("shop", "shop-2").import(["Journal@hq"]).start().await.unwrap();
        sleep(5 * SECOND).await;
        // Casts are in flight when the bridge begins to reject them.
        world.network.delay(ms(50));
        let send = async {
            for number in 0..30 {
                for key in 0..8 {
                    journals.key(key).append(number, 250).timeout(2 * SECOND).cast().await.unwrap();
                }
                sleep(ms(30)).await;
            }
        };
        let stop = async {
            sleep(ms(600)).await;
            bridges[stopping].shutdown().await.unwrap();
        };
        tokio::join!(send, stop);
        sleep(20 * SECOND).await;
        let entries = Vec::from_iter(entries.lock().values().cloned());
        assert_eq!(entries, vec![Vec::from_iter(0..30); 8], "{stopping}");
    }
}

#[tokio::test(start_paused = true)]
async fn stream_does_not_overtake_casts_that_wait_in_a_bridge() {
    let Clusters { mut world, bridges: _bridges, journals, _host, .. } = start(16).await;
    for number in 0..10 {
        for key in 0..6 {
            journals.key(key).append(number, 1000).cast().await.unwrap();
        }
    }
    // The casts wait for the quota of the first bridges.
    let _hq = world.bridge("hq", "hq-2").export(["Journal"]).start().await.unwrap();
    let _shop = world.bridge("shop", "shop-2").import(["Journal@hq"]).start().await.unwrap();
    sleep(2 * SECOND).await;
    let read = async |key| {
        let mut numbers = journals.key(key).read().await.unwrap();
        for number in 0..10 {
            assert_eq!(numbers.next().await, Some(Ok(number)), "{key}");
        }
    };
    join_all((0..6).map(read)).await;
}

#[tokio::test(start_paused = true)]
async fn failure_of_a_loader_reaches_the_caller_without_a_retry() {
    let clusters = start(1024).await;
    let error = clusters.journals.key("broken").append(0, 0).await.unwrap_err();
    assert!(format!("{error:#}").contains("the database is down"), "{error:#}");
    assert_eq!(error.activation_failure(), Some("the database is down"));
    assert_eq!((error.executed(), clusters.failed_loads.load(SeqCst)), (Executed::No, 1));
}
