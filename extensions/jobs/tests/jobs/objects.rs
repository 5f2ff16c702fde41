//! Background jobs that call keyed services, and so act as timers for actors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nebula::Service;
use nebula::call::StoredCall;
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula_jobs::Jobs;
use nebula_jobs::testing::MemoryStore;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::calls::stored;
use crate::fixture::{HOUR, Runs, TestQueue, WorkClient, shared_server};

#[service(global, keyed)]
trait Cart {
    /// Returns the actor's call count.
    #[api(idempotent)]
    async fn remind(&mut self) -> u32;
    /// Stores a call to this actor's `remind`, and a call to [`Work`](crate::fixture::Work). If
    /// `other` is set, delegates to the actor with that key.
    #[api(timeout = "10m")]
    async fn plan(&mut self, other: Option<String>);
}

/// Where actors enqueue their jobs.
enum Store {
    Channel(mpsc::UnboundedSender<StoredCall>),
    Queue(Jobs),
}

struct Reminder {
    key: String,
    calls: u32,
    node: Node,
    store: Arc<Store>,
}

impl Cart for Reminder {
    async fn remind(&mut self) -> u32 {
        self.calls += 1;
        self.calls
    }

    async fn plan(&mut self, other: Option<String>) {
        let (carts, work) = (CartClient::new(&self.node), WorkClient::new(&self.node));
        if let Some(other) = other {
            return carts.key(other).plan(None).await.unwrap();
        }
        match &*self.store {
            Store::Channel(calls) => {
                calls.send(stored(carts.key(&self.key).remind())).unwrap();
                calls.send(stored(work.step("mail".into()))).unwrap();
            }
            Store::Queue(jobs) => {
                let delay = Duration::from_millis(50);
                jobs.add(carts.key(&self.key).remind()).after(delay).key("ordered").await.unwrap();
                jobs.add(work.step("mail".into())).key("ordered").await.unwrap();
            }
        }
    }
}

async fn serve(node: &Node, store: Store) {
    let (own, store) = (node.clone(), Arc::new(store));
    let make = move |key: String| {
        let cart = Reminder { key, calls: 0, node: own.clone(), store: Arc::clone(&store) };
        async move { Ok::<_, String>(cart) }
    };
    node.serve(Service::keyed(make)).await.unwrap();
}

/// The field with the actors that wait for a call.
#[derive(serde::Deserialize, serde::Serialize)]
struct WaitingActors(Vec<u64>);

impl macula::rpc::Field for WaitingActors {
    const TAG: u8 = 31;
}

#[tokio::test(start_paused = true)]
async fn stored_call_reaches_its_actor_without_headers_of_the_storing_actors() {
    let (mut cluster, (worker, runs)) = (Cluster::new(1), Runs::new());
    let ((sender, mut calls), mut nodes) = (mpsc::unbounded_channel(), Vec::new());
    for name in ["a", "b", "c"] {
        let node = cluster.node(name).serve(worker.clone()).start().await;
        serve(&node, Store::Channel(sender.clone())).await;
        nodes.push(node);
    }
    cluster.settle().await;
    let carts = CartClient::new(&nodes[0]);
    carts.key("bob").plan(Some("ada".into())).await.unwrap();
    let (timer, mail) = (calls.try_recv().unwrap(), calls.try_recv().unwrap());
    let own_headers = |call: &StoredCall| -> Vec<_> {
        let own = call.headers().filter(|(name, _)| name.starts_with("nebula"));
        own.map(|(name, value)| format!("{name}: {value}")).collect()
    };
    assert_eq!((own_headers(&timer), own_headers(&mail)), (vec!["nebula-key: ada".into()], vec![]));

    for runner in &nodes {
        timer.make(runner, HOUR).await.unwrap();
    }
    let call_back = async {
        let run = runs.expect("mail").await;
        assert_eq!(run.cx.header("nebula-key"), None);
        assert!(!run.cx.headers().has_field::<WaitingActors>());
        assert_eq!(carts.key("ada").remind().await, Ok(4));
        run.succeed();
    };
    tokio::join!(mail.make(&nodes[0], HOUR), call_back).0.unwrap();
    let served = nodes.iter().flat_map(|node| node.mesh().served_calls());
    assert_eq!(served.map(|it| it.counts.failed + it.counts.refused).sum::<u64>(), 0);

    let invalid = StoredCall::try_from(carts.key("").remind()).unwrap_err();
    assert!(invalid.to_string().contains("the actor key must be 1 to 256 bytes long"), "{invalid}");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn timer_calls_the_actor_that_added_it() {
    let server = shared_server();
    let site = TestQueue::at(server.database("timers"), |jobs| jobs).await;
    serve(&site.node, Store::Queue(site.jobs.clone())).await;
    site.jobs.run().await.unwrap();
    let ada = CartClient::new(&site.node).key("ada");
    ada.plan(None).await.unwrap();
    site.runs.expect("mail").await.succeed();
    // A job runs at least once.
    assert!(ada.remind().timeout(HOUR).await.unwrap() > 1);
}

#[service(global, keyed)]
trait Archive {
    #[api(idempotent)]
    async fn save(&mut self) -> std::io::Result<()>;
}

struct FullDisk;

impl Archive for FullDisk {
    async fn save(&mut self) -> std::io::Result<()> {
        Err(std::io::Error::other("disk full"))
    }
}

#[tokio::test(start_paused = true)]
async fn job_restarts_a_hung_loader_and_waits_for_a_slow_one() {
    for (load_time, total) in [(0, 10), (15, 10 + 15), (50, 10 + 20 + 50)] {
        let node = Cluster::new(1).node("a").start().await;
        let is_first = AtomicBool::new(true);
        let load = move |_: String| {
            let hangs = is_first.swap(false, Ordering::Relaxed);
            async move {
                tokio::time::sleep(if hangs { HOUR } else { Duration::from_secs(load_time) }).await;
                Ok::<_, String>(FullDisk)
            }
        };
        node.serve(Service::keyed(load)).await.unwrap();
        let store = MemoryStore::new();
        let jobs = store.connect(&node).await.unwrap();
        jobs.run().await.unwrap();
        let start = Instant::now();
        jobs.add(ArchiveClient::new(&node).key("a").save()).attempts(1).await.unwrap();
        store.until_idle().await;
        assert_eq!(start.elapsed().as_secs(), total);
        assert_eq!(store.enqueued()[0].job.error.as_deref(), Some("disk full"));
    }
}
