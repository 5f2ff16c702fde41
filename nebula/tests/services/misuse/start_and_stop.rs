//! Service start and stop: explicit stops, cancellation midway, and node shutdown.

use std::assert_matches;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use nebula::plugin::{Hooks, Host, Plugin};
use nebula::server::{LifecycleError, ServiceState};
use nebula::testing::Cluster;
use nebula::{Children, Restart, Service, ServiceError, ServiceHandle};
use tokio::time::{sleep, timeout};

use crate::services::fixture::{Plain, Site, SumsClient, until};

const SECOND: Duration = Duration::from_secs(1);

/// Counts the actions of a plugin.
#[derive(Clone, Default)]
struct Counts {
    starts: Arc<AtomicU32>,
    stops: Arc<AtomicU32>,
    ticks: Arc<AtomicU32>,
}

/// Takes a second to start, fails its first `fails` starts, and has a child task that never exits.
struct Slow {
    counts: Counts,
    fails: u32,
}

impl Plugin for Slow {
    const HOOKS: Hooks = Hooks::START.and(Hooks::STOP);

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        sleep(SECOND).await;
        if self.counts.starts.fetch_add(1, SeqCst) < self.fails {
            return Err(nebula::Error::msg("not yet"));
        }
        let ticks = Arc::clone(&self.counts.ticks);
        Ok(Children::new().child("ticks", Restart::Always, move |_| {
            let ticks = Arc::clone(&ticks);
            async move {
                loop {
                    ticks.fetch_add(1, SeqCst);
                    sleep(SECOND / 10).await;
                }
            }
        }))
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.counts.stops.fetch_add(1, SeqCst);
        Ok(())
    }
}

async fn ticks(counts: &Counts) -> bool {
    let before = counts.ticks.load(SeqCst);
    sleep(SECOND).await;
    counts.ticks.load(SeqCst) > before
}

/// Asserts that every operation fails on a handle whose service no longer exists.
async fn assert_all_operations_fail(gone: &ServiceHandle) {
    let stopped = |result: Result<(), ServiceError>| match result {
        Err(ServiceError::Lifecycle(LifecycleError::Stopped)) => {}
        other => panic!("{other:?}"),
    };
    let slow = || Slow { counts: Counts::default(), fails: 0 };
    stopped(gone.pause("x").await);
    stopped(gone.activate("x").await);
    stopped(gone.deactivate("x").await);
    stopped(gone.drain(SECOND).await);
    stopped(gone.stop().await);
    stopped(gone.add_plugin(slow()).await.map(drop));
    stopped(gone.add_plugin_with(slow(), "x = 1").await.map(drop));
    stopped(gone.replace_plugin(slow()).await);
    stopped(gone.remove_plugin("Slow").await);
    stopped(gone.restart_plugin("Slow").await);
    stopped(gone.reconfigure("x = 1").await);
    stopped(gone.reset_config().await);
    assert_eq!(gone.readiness().await.len(), 1);
    assert_eq!(gone.running(), ServiceState::Stopped);
}

#[tokio::test(start_paused = true)]
async fn old_handle_does_not_affect_the_next_service() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let gone = server.serve(Plain::new()).await.unwrap();
    gone.stop().await.unwrap();
    assert_all_operations_fail(&gone).await;
    let next = server.serve(Plain::new()).await.unwrap();
    assert_all_operations_fail(&gone).await;
    let (near, far) = (SumsClient::new(&server), SumsClient::new(&caller));
    assert_eq!(near.add(1.0, 1.0).await.unwrap(), 2.0);
    until("the service is announced", || !far.add(1.0, 1.0).available_nodes().is_empty()).await;
    assert_eq!(far.add(1.0, 1.0).await.unwrap(), 2.0);
    assert!(server.service("Sums").is_some_and(|service| service.accepts_calls()));
    assert!(next.accepts_calls());
}

#[tokio::test(start_paused = true)]
async fn concurrent_stops_remove_only_their_own_service() {
    let node = Site::new().node("server").await;
    let first = node.serve(Plain::new()).await.unwrap();
    let stops: Vec<_> = (0..3)
        .map(|_| {
            let first = first.clone();
            tokio::spawn(async move { first.stop().await })
        })
        .collect();
    // As soon as one stop returns, the next service can start.
    let mut stops = stops.into_iter();
    stops.next().unwrap().await.unwrap().unwrap();
    node.serve(Plain::new()).await.unwrap();
    for stop in stops {
        let _ = stop.await.unwrap();
    }
    assert_eq!(SumsClient::new(&node).add(1.0, 1.0).await.unwrap(), 2.0);
    assert!(node.service("Sums").is_some());
}

/// A launched service still starts if another operation is requested first.
#[tokio::test(start_paused = true)]
async fn service_drained_during_its_launch_still_starts() {
    let node = Site::new().node("server").await;
    let counts = Counts::default();
    let slow = Slow { counts: counts.clone(), fails: 0 };
    let service = Service::new(Plain::new()).plugin(slow).launch_on(&node).unwrap();
    service.drain(Duration::ZERO).await.unwrap();
    let mut watch = service.watch();
    let running = watch.wait_for(|status| status.running == ServiceState::Running);
    timeout(10 * SECOND, running).await.expect("the service starts").unwrap();
    assert!(!service.accepts_calls(), "the service is draining");
    service.activate("go").await.unwrap();
    assert_eq!(SumsClient::new(&node).add(1.0, 1.0).await.unwrap(), 2.0);
}

/// A cancelled start continues in the background. If it fails, nothing remains, as after any failed
/// start.
#[tokio::test(start_paused = true)]
async fn cancelled_start_completes_in_the_background() {
    for fails in [0, 1] {
        let node = Site::new().node("server").await;
        let counts = Counts::default();
        let slow = Slow { counts: counts.clone(), fails };
        let start = node.serve(Service::new(Plain::new()).plugin(slow));
        timeout(SECOND / 2, start).await.unwrap_err();
        sleep(100 * SECOND).await;
        assert_eq!(counts.starts.load(SeqCst), 1);
        assert_eq!(node.service("Sums").is_some(), fails == 0);
        assert_eq!(ticks(&counts).await, fails == 0);
        node.shutdown().await.unwrap();
        assert!(!ticks(&counts).await);
        assert_eq!(counts.stops.load(SeqCst), 1 - fails);
    }
}

/// A service that is created while its node is leaving is rejected, and leaves nothing behind.
#[tokio::test(start_paused = true)]
async fn service_does_not_start_on_a_node_that_leaves() {
    type Leaving = Pin<Box<dyn Future<Output = nebula::Result<()>> + Send>>;
    let node = Site::new().node("server").await;
    let counts = Counts::default();
    let leaving: Arc<Mutex<Option<Leaving>>> = Arc::default();
    let service = Service::build::<SumsClient, _>({
        let leaving = Arc::clone(&leaving);
        move |host: &Host| {
            // This runs in the middle of the launch, which itself never yields.
            let node = host.node().unwrap();
            let mut shutdown: Leaving = Box::pin(async move { node.shutdown().await });
            let polled = shutdown.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            assert!(polled.is_pending());
            *leaving.lock().unwrap() = Some(shutdown);
            Plain::new()
        }
    });
    let refused = service.plugin(Slow { counts: counts.clone(), fails: 0 }).launch_on(&node);
    assert_matches!(refused, Err(ServiceError::NodeStopped));
    let shutdown = leaving.lock().unwrap().take().unwrap();
    shutdown.await.unwrap();
    assert!(node.service("Sums").is_none() && node.local_services().is_empty());
    assert!(SumsClient::new(&node).add(1.0, 1.0).await.is_err());
    sleep(10 * SECOND).await;
    assert_eq!(counts.starts.load(SeqCst), 0);
    let late = node.serve(Service::new(Plain::new())).await;
    assert_matches!(late, Err(ServiceError::NodeStopped));
}

/// If a node leaves while its services start, all started plugins are stopped.
#[tokio::test(start_paused = true)]
async fn started_plugins_are_stopped_when_their_node_leaves() {
    for wait in [0, 1, 500, 999, 1500, 2500] {
        let node = Site::new().node("server").await;
        let counts = Counts::default();
        let starting = tokio::spawn({
            let (node, slow) = (node.clone(), Slow { counts: counts.clone(), fails: 0 });
            async move { node.serve(Service::new(Plain::new()).plugin(slow)).await }
        });
        sleep(Duration::from_millis(wait)).await;
        node.shutdown().await.unwrap();
        let started = starting.await.unwrap();
        assert_eq!(started.is_ok(), wait > 1000, "after {wait} ms: {started:?}");
        assert!(!ticks(&counts).await, "after {wait} ms");
        let (starts, stops) = (counts.starts.load(SeqCst), counts.stops.load(SeqCst));
        assert_eq!(starts, stops, "after {wait} ms");
        assert!(node.local_services().is_empty());
    }
}

/// A crash aborts all tasks that the node's services had spawned, without calling any hook.
#[tokio::test(start_paused = true)]
async fn crash_ends_all_tasks_of_the_services_without_stop_hooks() {
    let mut cluster = Cluster::new(1);
    let (server, caller) =
        (cluster.node("server").start().await, cluster.node("caller").start().await);
    let counts = Counts::default();
    let slow = || Slow { counts: counts.clone(), fails: 0 };
    let service = server.serve(Service::new(Plain::new()).plugin(slow())).await.unwrap();
    cluster.settle().await;
    assert_eq!(SumsClient::new(&caller).add(1.0, 1.0).await.unwrap(), 2.0);
    assert!(ticks(&counts).await);
    // A replacement is in progress when the node crashes.
    let replacing = tokio::spawn({
        let (service, slow) = (service.clone(), slow());
        async move { service.replace_plugin(slow).await }
    });
    sleep(SECOND / 2).await;
    cluster.kill(&server);
    assert!(replacing.await.unwrap().is_err());
    sleep(SECOND).await;
    assert!(!ticks(&counts).await);
    assert_eq!(counts.stops.load(SeqCst), 0, "a crash calls no stop hook");
    let asked = timeout(10 * SECOND, service.pause("x")).await.expect("`pause` returns");
    assert!(asked.is_err());
    assert!(!service.accepts_calls());
    let asked = timeout(10 * SECOND, service.stop()).await.expect("`stop` returns");
    assert!(asked.is_err());
}

/// Without a runtime the launch fails with an error, and the name stays free.
#[test]
fn service_needs_a_runtime_to_start() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    let mut site = Site::new();
    let (node, caller) =
        runtime.block_on(async { (site.node("server").await, site.node("caller").await) });
    let refused = Service::new(Plain::new()).launch_on(&node).unwrap_err();
    assert_matches!(refused, ServiceError::NoRuntime, "{refused}");
    let far = SumsClient::new(&caller);
    assert!(node.service("Sums").is_none());
    runtime.block_on(async {
        assert!(SumsClient::new(&node).add(1.0, 2.0).await.is_err());
        node.serve(Service::new(Plain::new())).await.unwrap();
        until("the service is announced", || !far.add(1.0, 2.0).available_nodes().is_empty()).await;
        assert_eq!(far.add(1.0, 2.0).await.unwrap(), 3.0);
    });
}
