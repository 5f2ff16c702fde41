//! Work that outlasts a shutdown is aborted and reported.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::Service;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::shared::{Counter, Key};
use nebula::testing::{Cluster, TestRealm, ms};
use nebula::{Children, Restart};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

#[nebula::event]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
struct Tick {
    number: u64,
}

const HITS: Key<Counter> = Key::new("hits");

/// Counts the steps of code that never finishes.
#[derive(Clone, Default)]
struct Endless(Arc<AtomicU32>);

impl Endless {
    async fn run(self) {
        loop {
            self.0.fetch_add(1, SeqCst);
            sleep(ms(100)).await;
        }
    }

    async fn is_running(&self) -> bool {
        let before = self.0.load(SeqCst);
        assert!(before > 0);
        sleep(ms(1000)).await;
        self.0.load(SeqCst) > before
    }
}

#[service(global)]
trait Idle {
    #[api]
    async fn ping(&self);
}

struct Ping;

impl Idle for Ping {
    async fn ping(&self) {}
}

#[service(global, keyed, timeout = "300s")]
trait Actor {
    #[api]
    async fn work(&mut self);
}

impl Actor for Endless {
    async fn work(&mut self) {
        self.clone().run().await;
    }
}

/// Its child ignores the request to stop, and its hook hangs or fails.
struct Stubborn {
    code: Endless,
    fails: bool,
}

#[nebula::plugin]
impl Plugin for Stubborn {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        let code = self.code.clone();
        let child = move |_| code.clone().run();
        Ok(Children::new().grace(ms(100)).child("endless", Restart::Never, child))
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        if !self.fails {
            self.code.clone().run().await;
        }
        Err(nebula::Error::msg("the disk is full"))
    }
}

#[tokio::test(start_paused = true)]
async fn failed_stop_hook_is_reported() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("app").start().await;
    let plugin = Stubborn { code: Endless::default(), fails: true };
    node.serve(Service::new(Ping).plugin(plugin)).await.unwrap();
    let error = cluster.shutdown(&node).await.unwrap_err().to_string();
    assert!(error.contains("Stubborn` of `Idle`: the disk is full"), "{error}");
}

#[service(global, timeout = "300s")]
trait Busy {
    #[api]
    async fn spin(&self);
}

struct Spinner;

impl Busy for Spinner {
    async fn spin(&self) {
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn every_waiter_gets_the_error_of_the_shutdown() {
    // Signal handlers apply to the whole process.
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    let node = cluster.node("app").serve(Spinner).start().await;
    let node = Node::clone(&node);
    let caller = cluster.node("caller").start().await;
    let client = BusyClient::new(&caller);
    let shutdown_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        node.shutdown().await.is_err()
    };
    let (call, main, first, concurrent, later) = tokio::join!(
        client.spin(),
        node.run_until_signal(),
        shutdown_after(1),
        shutdown_after(9),
        shutdown_after(60),
    );
    call.unwrap_err();
    assert_eq!((first, concurrent, later, main.is_err()), (true, true, false, true));
}

#[tokio::test(start_paused = true)]
async fn second_shutdown_finishes_while_the_first_is_not_polled() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("app").serve(Spinner).start().await;
    let node = Node::clone(&node);
    let client = BusyClient::new(&node);
    tokio::spawn(async move { client.spin().await });
    sleep(Duration::from_secs(1)).await;
    let mut first = std::pin::pin!(node.shutdown());
    timeout(Duration::from_secs(1), &mut first).await.unwrap_err();
    timeout(Duration::from_secs(60), node.shutdown()).await.unwrap().unwrap_err();
    first.await.unwrap_err();
}

#[test]
fn runtime_that_is_dropped_during_a_shutdown_frees_the_node() {
    let (realm, dir) = (TestRealm::new(), tempfile::tempdir().unwrap());
    // The second start needs the lock on the key file.
    for _ in 0..2 {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
            let node = realm.node("app").memory(MemoryNetwork::new(1), ([10, 0, 0, 1], 1).into());
            let node = node.identity(dir.path().join("key")).serve(Spinner).start().await.unwrap();
            let client = BusyClient::new(&node);
            tokio::spawn(async move { client.spin().await });
            sleep(ms(100)).await;
            timeout(ms(1000), node.shutdown()).await.unwrap_err();
        });
    }
}

#[tokio::test(start_paused = true)]
async fn hung_stop_hook_is_aborted_and_does_not_prevent_the_handover() {
    let mut cluster = Cluster::new(1);
    let peer = cluster.node("peer").start().await;
    peer.shared(HITS).synced().await.unwrap();
    let node = cluster.node("app").start().await;
    let code = Endless::default();
    let plugin = Stubborn { code: code.clone(), fails: false };
    node.serve(Service::new(Ping).plugin(plugin)).await.unwrap();
    let hits = node.shared(HITS);
    hits.add(1).unwrap();
    let error = cluster.shutdown(&node).await.unwrap_err().to_string();
    assert!(error.contains("timed out stopping `Idle`") && error.contains("Stubborn`"), "{error}");
    assert!(hits.add(1).is_err());
    assert_eq!((peer.shared(HITS).get(), code.is_running().await), (1, false));
}

#[tokio::test(start_paused = true)]
async fn handler_writes_for_a_grace_period_that_exceeds_the_timeout_of_a_hook() {
    let mut cluster = Cluster::new(2);
    let peer = cluster.node("peer").start().await;
    peer.shared(HITS).synced().await.unwrap();
    let worker = cluster.node("worker").with(|it| it.grace(Duration::from_secs(120))).start().await;
    let hits = worker.shared(HITS);
    let handle = move |_: Received<Tick>| {
        let hits = hits.clone();
        async move {
            sleep(Duration::from_secs(90)).await;
            hits.add(1).map(drop)
        }
    };
    worker.subscribe::<Tick>().group("workers").each(handle).await.unwrap();
    peer.publish(Tick { number: 1 }).await.unwrap();
    sleep(ms(500)).await;
    cluster.shutdown(&worker).await.unwrap();
    assert_eq!(peer.shared(HITS).get(), 1);
}

/// The shutdown races with the reply, which only real threads show.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn event_that_is_handled_after_the_grace_period_is_acknowledged() {
    let (realm, network) = (TestRealm::new(), MemoryNetwork::new(1));
    let node = |name: String, host: u8| {
        realm.node(name).memory(network.clone(), ([10, 0, 0, host], 1).into())
    };
    let publisher = node("publisher".into(), 1).start().await.unwrap();

    for host in 2..22 {
        let worker = node(format!("worker-{host}"), host).seed("10.0.0.1:1").grace(ms(20));
        let worker = worker.start().await.unwrap();
        worker.wait_for_nodes(2, Duration::from_secs(60)).await.unwrap();

        let begun = Arc::new(Notify::new());
        let (stopping, has_begun) = (worker.clone(), Arc::clone(&begun));
        let handle = move |_: Received<Tick>| {
            has_begun.notify_one();
            let node = stopping.clone();
            async move {
                while !node.remaining_grace().is_zero() {
                    sleep(ms(10)).await;
                }
                sleep(ms(30)).await;
            }
        };
        worker.subscribe::<Tick>().group("workers").each(handle).await.unwrap();

        let shutdown = tokio::spawn(async move {
            begun.notified().await;
            worker.shutdown().await
        });
        let publish = publisher.publish(Tick { number: 1 }).acknowledged_by("workers");
        publish.timeout(Duration::from_secs(60)).await.unwrap();
        shutdown.await.unwrap().unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn event_handler_is_aborted() {
    let mut cluster = Cluster::new(1);
    let worker = cluster.node("worker").start().await;
    let publisher = cluster.node("publisher").start().await;
    let code = Endless::default();
    let handler = code.clone();
    let handle = move |_: Received<Tick>| handler.clone().run();
    worker.subscribe::<Tick>().group("workers").each(handle).await.unwrap();
    publisher.publish(Tick { number: 1 }).await.unwrap();
    sleep(ms(500)).await;
    cluster.shutdown(&worker).await.unwrap_err();
    assert!(!code.is_running().await);
}

#[tokio::test(start_paused = true)]
async fn actor_method_is_aborted() {
    let mut cluster = Cluster::new(1);
    let code = Endless::default();
    let actor = code.clone();
    let load = move |_: String| std::future::ready(nebula::Result::<_>::Ok(actor.clone()));
    let host = cluster.node("host").start().await;
    host.serve(Service::keyed(load)).await.unwrap();
    let caller = cluster.node("caller").start().await;
    let client = ActorClient::new(&caller).key("one");
    let shutdown = async {
        sleep(Duration::from_secs(1)).await;
        cluster.shutdown(&host).await.unwrap_err();
        assert!(!code.is_running().await);
    };
    tokio::join!(client.work(), shutdown).0.unwrap_err();
}
