//! The states of a service and the hooks that they call.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::call::Executed;
use nebula::plugin::{Hooks, Host, Plugin};
use nebula::prelude::*;
use nebula::server::{DesiredState, ServiceState, ServiceStatus};
use nebula::{Children, Restart, Service, ServiceHandle};
use tokio::time::sleep;

use crate::services::fixture::{Notes, Plain, Site, SumsClient, until};

const SECOND: Duration = Duration::from_secs(1);

/// Records its hook calls.
struct RecordingPlugin {
    name: &'static str,
    notes: Notes,
    fails: Arc<AtomicU32>,
    ready: Arc<AtomicBool>,
    busy: Arc<AtomicBool>,
    child: bool,
}

impl RecordingPlugin {
    fn new(name: &'static str, notes: &Notes) -> Self {
        let (fails, ready, busy) =
            (Arc::default(), Arc::new(AtomicBool::new(true)), Arc::default());
        Self { name, notes: notes.clone(), fails, ready, busy, child: false }
    }

    fn note(&self, what: &str) {
        self.notes.note(format!("{} {what}", self.name));
    }
}

impl Plugin for RecordingPlugin {
    const HOOKS: Hooks =
        Hooks::START.and(Hooks::STOP).and(Hooks::STATUS).and(Hooks::READY).and(Hooks::DRAINED);

    fn name(&self) -> Cow<'static, str> {
        self.name.into()
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        if self.fails.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok() {
            self.note("fails");
            return Err(nebula::Error::msg("the disk is full"));
        }
        self.note("starts");
        let notes = self.notes.clone();
        let name = self.name;
        Ok(if self.child {
            Children::new().child("worker", Restart::Always, move |stop| {
                let notes = notes.clone();
                async move {
                    notes.note(format!("{name} child runs"));
                    stop.cancelled().await;
                    notes.note(format!("{name} child ends"));
                    Ok::<(), String>(())
                }
            })
        } else {
            Children::new()
        })
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.note("stops");
        Ok(())
    }

    async fn status_changed(&self, _: &Host, _: &ServiceStatus, new: &ServiceStatus) {
        self.note(&new.running.to_string());
    }

    async fn ready(&self, _: &Host) -> Result<(), String> {
        if self.ready.load(SeqCst) { Ok(()) } else { Err("cold".into()) }
    }

    async fn drained(&self, _: &Host) -> Result<(), String> {
        if self.busy.load(SeqCst) { Err("3 jobs".into()) } else { Ok(()) }
    }
}

async fn refused(client: &SumsClient) -> CallError {
    let error = client.add(1.0, 1.0).timeout(SECOND).await.unwrap_err();
    assert_eq!(error.executed(), Executed::No, "{error:?}");
    error
}

/// LC-3, LC-14, LC-15, LC-24, LC-29: the order in which plugins are started, stopped and notified.
#[tokio::test(start_paused = true)]
async fn plugins_start_bottom_up_and_are_stopped_and_notified_top_down() {
    let mut site = Site::new();
    let node = site.node("server").await;
    let notes = Notes::default();
    let upper = RecordingPlugin { child: true, ..RecordingPlugin::new("upper", &notes) };
    let service =
        Service::new(Plain::new()).plugin(upper).plugin(RecordingPlugin::new("lower", &notes));
    let service = node.serve(service).await.unwrap();
    until("the child runs", || service.accepts_calls()).await;
    sleep(SECOND).await;
    assert_eq!(
        notes.take(),
        [
            "upper starting",
            "lower starting",
            "lower starts",
            "upper starts",
            "upper running",
            "lower running",
            "upper child runs",
        ]
    );
    service.pause("night").await.unwrap();
    assert_eq!(
        notes.take(),
        ["upper pausing", "lower pausing", "upper paused", "lower paused"],
        "started plugins keep running"
    );
    service.activate("morning").await.unwrap();
    assert_eq!(
        notes.take(),
        ["upper starting", "lower starting", "upper running", "lower running"],
        "nothing is started twice"
    );
    service.activate("again").await.unwrap();
    assert_eq!(notes.take(), [""; 0], "LC-10: a repeated request calls no hook");
    service.deactivate("move").await.unwrap();
    assert_eq!(
        notes.take(),
        [
            "upper stopping",
            "lower stopping",
            "upper stops",
            "upper child ends",
            "lower stops",
            "upper stopped",
            "lower stopped",
        ]
    );
    service.activate("back").await.unwrap();
    sleep(SECOND).await;
    assert!(notes.take().contains(&"upper child runs".to_owned()), "LC-12: a new child");
    service.stop().await.unwrap();
    let last = notes.take();
    assert_eq!(last.iter().filter(|note| note.ends_with("stops")).count(), 2, "{last:?}");
    assert!(service.stop().await.is_err() && notes.take().is_empty(), "once");
}

/// LC-6 to LC-9, LC-16 to LC-18, LC-31: requested states, with reasons.
#[tokio::test(start_paused = true)]
async fn service_reaches_the_requested_state() {
    let mut site = Site::new();
    let node = site.node("server").await;
    assert!(node.service("Sums").is_none(), "LC-16");
    let notes = Notes::default();
    let plugin = RecordingPlugin::new("p", &notes);
    let service = node.serve(Service::new(Plain::new()).plugin(plugin).paused()).await.unwrap();
    let state = |service: &ServiceHandle| {
        let status = service.status();
        (status.admin, status.running, service.is_live())
    };
    assert_eq!(state(&service), (DesiredState::Paused, ServiceState::Paused, true));
    assert!(!notes.take().contains(&"p starts".to_owned()), "LC-18");
    let client = SumsClient::new(&node);
    refused(&client).await;
    service.activate("go").await.unwrap();
    assert_eq!(state(&service), (DesiredState::Active, ServiceState::Running, true));
    assert_eq!(&*service.status().reason, "go");
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    service.deactivate("rest").await.unwrap();
    assert_eq!(state(&service), (DesiredState::Inactive, ServiceState::Stopped, true));
    refused(&client).await;
    service.pause("wait").await.unwrap();
    assert_eq!(state(&service).1, ServiceState::Paused);
    service.activate("go").await.unwrap();
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    let taken = node.serve(Plain::new()).await.unwrap_err();
    assert!(taken.to_string().contains("already serves a service named `Sums`"), "LC-2: {taken}");
    service.stop().await.unwrap();
    refused(&client).await;
    assert!(node.service("Sums").is_none());
    // The name is free again, and the same client finds the next service.
    node.serve(Plain::new()).await.unwrap();
    assert_eq!(client.add(2.0, 1.0).await.unwrap(), 3.0);
}

/// LC-30, G8: a failed start stops everything that was started, and is then retried.
#[tokio::test(start_paused = true)]
async fn failed_start_stops_started_plugins_and_is_retried_for_a_launched_service() {
    let mut site = Site::new();
    let node = site.node("server").await;
    let notes = Notes::default();
    let make = |fails: u32| {
        let upper = RecordingPlugin::new("upper", &notes);
        upper.fails.store(fails, SeqCst);
        let lower = RecordingPlugin { child: true, ..RecordingPlugin::new("lower", &notes) };
        Service::new(Plain::new()).plugin(upper).plugin(lower)
    };
    let error = node.serve(make(1)).await.unwrap_err();
    assert!(
        error.to_string().contains("the plugin `upper` failed on attempt 1: the disk is full"),
        "{error}"
    );
    let seen = notes.take();
    assert!(seen.contains(&"lower stops".to_owned()), "{seen:?}");
    assert!(node.service("Sums").is_none(), "the failed service is removed");

    let service = make(3).launch_on(&node).unwrap();
    let mut watch = service.watch();
    watch.wait_for(|status| status.running == ServiceState::Failed).await.unwrap();
    assert!(!service.is_live(), "LC-17");
    let failure = service.status().error.clone().unwrap();
    assert_eq!((failure.attempt, &*failure.message), (1, "the disk is full"));
    refused(&SumsClient::new(&node)).await;
    watch.wait_for(|status| status.running == ServiceState::Running).await.unwrap();
    assert_eq!(SumsClient::new(&node).add(1.0, 1.0).await.unwrap(), 2.0);
    assert!(service.status().error.is_none());
    let seen = notes.take();
    let count = |what: &str| seen.iter().filter(|note| *note == what).count();
    assert_eq!((count("upper fails"), count("upper starts"), count("upper stops")), (3, 1, 0));
    assert_eq!((count("lower starts"), count("lower stops")), (4, 3));
    service.stop().await.unwrap();
}

/// LC-20 to LC-23, and "only running, ready services are advertised": a service that is not ready
/// is unavailable to all nodes. A draining service rejects calls as not executed.
#[tokio::test(start_paused = true)]
async fn service_that_is_not_ready_or_drains_is_unavailable() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let notes = Notes::default();
    let plugin = RecordingPlugin::new("cache", &notes);
    let (ready, busy) = (plugin.ready.clone(), plugin.busy.clone());
    ready.store(false, SeqCst);
    let service = server.serve(Service::new(Plain::new()).plugin(plugin)).await.unwrap();
    let (near, far) = (SumsClient::new(&server), SumsClient::new(&caller));
    let offered = || !far.add(1.0, 1.0).available_nodes().is_empty();
    sleep(5 * SECOND).await;
    assert!(!offered());
    refused(&near).await;
    let missing = service.readiness().await;
    assert_eq!(missing.iter().map(ToString::to_string).collect::<Vec<_>>(), ["cache: cold"]);
    ready.store(true, SeqCst);
    until("the service is announced", offered).await;
    assert!(service.readiness().await.is_empty());
    assert_eq!(far.add(1.0, 1.0).await.unwrap(), 2.0);
    ready.store(false, SeqCst);
    until("the service is withdrawn", || !offered()).await;
    ready.store(true, SeqCst);
    until("the service is announced", offered).await;

    let waiting = tokio::spawn({
        let far = far.clone();
        async move { far.wait().timeout(60 * SECOND).await }
    });
    sleep(SECOND).await;
    busy.store(true, SeqCst);
    let left = service.drain(SECOND).await.unwrap_err().to_string();
    assert_eq!(left, "the service is not drained: calls: 1 running");
    until("the service is withdrawn", || !offered()).await;
    refused(&near).await;
    refused(&far).await;
    assert_eq!(service.running(), ServiceState::Running, "LC-23: draining stops nothing");
    waiting.await.unwrap().unwrap_err();
    let left = service.drain(SECOND).await.unwrap_err().to_string();
    assert_eq!(left, "the service is not drained: cache: 3 jobs");
    busy.store(false, SeqCst);
    service.drain(SECOND).await.unwrap();
    service.activate("on we go").await.unwrap();
    until("the service is announced again", offered).await;
    assert_eq!(far.add(1.0, 1.0).await.unwrap(), 2.0);
}

/// DISC-1, DISC-4: pauses and stops propagate to the other nodes, which never see local services.
#[tokio::test(start_paused = true)]
async fn pause_activation_and_stop_of_a_service_reach_other_nodes() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let far = SumsClient::new(&caller);
    let offered = || !far.add(1.0, 1.0).available_nodes().is_empty();
    let service = server.serve(Plain::new()).await.unwrap();
    until("the service is announced", offered).await;
    service.pause("night").await.unwrap();
    until("the service is withdrawn", || !offered()).await;
    service.activate("morning").await.unwrap();
    until("the service is announced", offered).await;
    service.stop().await.unwrap();
    until("the service is removed", || !offered()).await;
}

/// LC-2 and G20: a service registered through the node builder has the same lifecycle as one
/// started later.
#[tokio::test(start_paused = true)]
async fn service_served_by_the_node_builder_can_be_paused_and_activated() {
    let mut site = Site::new();
    let server = site.builder("server").serve(Plain::new()).start().await.unwrap();
    let service = server.service("Sums").unwrap();
    let client = SumsClient::new(&server);
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    service.pause("night").await.unwrap();
    refused(&client).await;
    service.activate("morning").await.unwrap();
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    server.shutdown().await.unwrap();
    assert!(service.activate("too late").await.is_err());
}

/// Builders, services and handles are `Send` and `Sync`.
#[test]
fn builders_and_services_are_send_and_sync() {
    fn check<T: Send + Sync>() {}
    check::<nebula::NodeBuilder>();
    check::<Service>();
    check::<ServiceHandle>();
}

/// A service accepts calls as soon as its start has returned. Runs in real time, with a plugin that
/// has all hooks.
#[tokio::test]
async fn started_service_accepts_calls_immediately() {
    struct Any(bool);
    #[nebula::plugin]
    impl Plugin for Any {
        async fn ready(&self, _: &Host) -> Result<(), String> {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            if self.0 { Ok(()) } else { Err("cold".into()) }
        }
    }
    let mut site = Site::new();
    let node = site.node("server").await;
    let client = SumsClient::new(&node);
    let service = node.serve(Service::new(Plain::new()).plugin(Any(true))).await.unwrap();
    assert!(service.accepts_calls());
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    service.pause("night").await.unwrap();
    assert!(!service.accepts_calls());
    service.activate("morning").await.unwrap();
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    service.stop().await.unwrap();

    let cold = node.serve(Service::new(Plain::new()).plugin(Any(false))).await.unwrap();
    assert!(cold.status().accepts_calls() && !cold.accepts_calls());
    refused(&client).await;
}

#[tokio::test(start_paused = true)]
async fn singleton_stands_by_unless_it_is_deactivated() {
    let mut site = Site::new();
    let node = site.node("web").await;
    // Without Raft voters, no node runs the singleton.
    let service = node.serve(Service::new(Plain::new()).singleton()).await.unwrap();
    let paused = Service::new(Plain::new()).name("paused").singleton().paused();
    let paused = node.serve(paused).await.unwrap();
    let ordinary = Service::new(Plain::new()).name("ordinary").paused();
    let ordinary = node.serve(ordinary).await.unwrap();
    sleep(5 * SECOND).await;
    assert!(service.stands_by() && !service.accepts_calls());
    assert!(!paused.stands_by() && !ordinary.stands_by());
    service.deactivate("maintenance").await.unwrap();
    until("the singleton leaves the election", || !service.stands_by()).await;
    // The singleton returns to standby, but does not run immediately.
    service.activate("done").await.unwrap_err();
    until("the singleton is on standby", || service.stands_by()).await;
}
