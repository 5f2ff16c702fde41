//! Plugins that restart while the service is called.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::call::Executed;
use nebula::config::Schema;
use nebula::nodes::NodeId;
use nebula::plugin::{Hooks, Host, Inbound, Plugin, Refusal, Updated};
use nebula::server::ServiceState;
use nebula::{CallError, Children, Restart, Service, ServiceError, ServiceHandle};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::services::fixture::{Notes, Plain, Site, SumsClient, until};

const SECOND: Duration = Duration::from_secs(1);

/// How long a slow plugin takes to stop, and to start.
const HOOK_DURATION: Duration = Duration::from_secs(10);

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Starts {
    /// Whether the plugin can start.
    well: bool,
    size: u32,
}

/// A plugin that is slow to stop and to start.
#[derive(Default)]
struct Slow(AtomicBool);

impl Plugin for Slow {
    const HOOKS: Hooks = Hooks::BEFORE.and(Hooks::START).and(Hooks::STOP).and(Hooks::UPDATED);

    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Starts { well: true, size: 1 }))
    }

    async fn start(&self, host: &Host) -> nebula::Result<Children> {
        sleep(HOOK_DURATION).await;
        if host.config::<Starts>().is_some_and(|starts| !starts.well) {
            return Err(nebula::Error::msg("not well"));
        }
        self.0.store(true, SeqCst);
        Ok(Children::new())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.0.store(false, SeqCst);
        sleep(HOOK_DURATION).await;
        Ok(())
    }

    async fn updated(&self, _: &Host) -> nebula::Result<Updated> {
        Ok(Updated::Restart)
    }

    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        if self.0.load(SeqCst) { Ok(()) } else { Err(Refusal::Failed("it is down".into())) }
    }
}

type PendingOp = JoinHandle<Result<(), ServiceError>>;

fn restart(service: &ServiceHandle) -> PendingOp {
    let service = service.clone();
    tokio::spawn(async move { service.restart_plugin("Slow").await })
}

fn reconfigure(service: &ServiceHandle, said: &'static str) -> PendingOp {
    let service = service.clone();
    tokio::spawn(async move { service.reconfigure(said).await })
}

async fn assert_rejected(client: &SumsClient) {
    let refused = client.add(1.0, 2.0).no_wait().timeout(SECOND).await.unwrap_err();
    assert_eq!(refused.executed(), Executed::No);
    // Remote calls are retried with jittered backoff, possibly until their deadline.
    assert_matches!(refused, CallError::NoProvider(_) | CallError::Deadline(_), "{refused}");
}

async fn assert_served(client: &SumsClient) {
    assert_eq!(client.add(1.0, 2.0).timeout(SECOND).await.unwrap(), 3.0);
}

/// While a plugin on the call path restarts, no call is admitted. Only management operations decide
/// whether calls are admitted afterwards.
#[tokio::test(start_paused = true)]
async fn no_call_runs_while_a_plugin_restarts() {
    let mut site = Site::new();
    let (node, caller) = (site.node("server").await, site.node("caller").await);
    let slow = Service::new(Plain::new()).plugin(Slow::default());
    let service = node.serve(slow).await.unwrap();
    let (near, far) = (SumsClient::new(&node), SumsClient::new(&caller));
    until("the service is announced", || !far.add(1.0, 1.0).available_nodes().is_empty()).await;
    let both = async |serves: bool| {
        for client in [&near, &far] {
            if serves { assert_served(client).await } else { assert_rejected(client).await }
        }
    };
    both(true).await;

    for asked in [restart(&service), reconfigure(&service, "plugins.Slow.size = 2")] {
        // The two operations run sequentially.
        sleep(HOOK_DURATION / 2).await;
        both(false).await;
        sleep(HOOK_DURATION).await;
        both(false).await;
        asked.await.unwrap().unwrap();
    }
    both(true).await;
    assert_eq!(service.running(), ServiceState::Running);

    let asked = restart(&service);
    sleep(HOOK_DURATION / 2).await;
    service.pause("meanwhile").await.unwrap();
    asked.await.unwrap().unwrap();
    both(false).await;
    let asked = restart(&service);
    sleep(HOOK_DURATION / 2).await;
    service.activate("meanwhile").await.unwrap();
    both(false).await;
    asked.await.unwrap().unwrap();
    both(true).await;

    let asked = reconfigure(&service, "plugins.Slow.well = false");
    sleep(5 * HOOK_DURATION / 2).await;
    // The old configuration is being restored.
    both(false).await;
    assert_matches!(asked.await.unwrap(), Err(ServiceError::Plugin { .. }));
    both(true).await;
}

/// Calls that are rejected during the restart fail over to another node.
#[tokio::test(start_paused = true)]
async fn calls_go_to_another_node_while_a_plugin_restarts() {
    let mut site = Site::new();
    let mut nodes = Vec::new();
    let mut services = Vec::new();
    for name in ["one", "other"] {
        let node = site.node(name).await;
        let plain = Plain(Notes::default(), node.id());
        let slow = Service::new(plain).plugin(Slow::default());
        services.push(node.serve(slow).await.unwrap());
        nodes.push(node);
    }
    let client = SumsClient::new(&nodes[0]);
    until("both providers are discovered", || client.whoami().available_nodes().len() == 2).await;
    let who = async || -> NodeId { client.whoami().await.unwrap() };
    assert_eq!(who().await, nodes[0].id());
    let asked = restart(&services[0]);
    sleep(HOOK_DURATION / 2).await;
    assert_eq!(who().await, nodes[1].id());
    asked.await.unwrap().unwrap();
    assert_eq!(who().await, nodes[0].id());
}

/// No call passes through a plugin whose restart times out or panics. A plugin that is added
/// meanwhile is not affected.
#[tokio::test(start_paused = true)]
async fn plugin_can_be_added_while_another_fails_to_start() {
    /// Starts once, and panics on every later start.
    #[derive(Default)]
    struct Once(AtomicBool);

    impl Plugin for Once {
        const HOOKS: Hooks = Hooks::START.and(Hooks::BEFORE);

        async fn start(&self, _: &Host) -> nebula::Result<Children> {
            sleep(HOOK_DURATION).await;
            if self.0.swap(true, SeqCst) {
                // The panic prints no message.
                std::panic::resume_unwind(Box::new("once is enough"))
            } else {
                Ok(Children::new())
            }
        }
    }

    let mut site = Site::new();
    let node = site.node("server").await;
    let near = SumsClient::new(&node);
    let once = Service::new(Plain::new()).plugin(Once::default());
    let service = node.serve(once).await.unwrap();
    assert_served(&near).await;
    let (restarted, added) =
        tokio::join!(service.restart_plugin("Once"), service.add_plugin(Slow::default()));
    assert_matches!(restarted, Err(ServiceError::NotRestarted { .. }));
    assert!(added.unwrap());
    assert_rejected(&near).await;
    until("the service has failed", || service.running() == ServiceState::Failed).await;
    assert_rejected(&near).await;

    service.remove_plugin("Slow").await.unwrap();
    let (activated, added) = tokio::join!(
        async {
            service.deactivate("again").await.unwrap();
            service.activate("again").await
        },
        async {
            sleep(HOOK_DURATION / 2).await;
            service.add_plugin(Slow::default()).await
        }
    );
    assert_matches!(activated, Err(ServiceError::Lifecycle(_)));
    assert!(added.unwrap());
    assert_eq!(service.plugins(), ["Once", "Slow"]);
}

/// Becomes ready some time after it starts. No call may pass through it before then.
struct Warm {
    is_asked: AtomicBool,
    notes: Notes,
}

impl Plugin for Warm {
    const HOOKS: Hooks = Hooks::BEFORE.and(Hooks::START).and(Hooks::READY).and(Hooks::UPDATED);

    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Starts { well: true, size: 1 }))
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        self.is_asked.store(false, SeqCst);
        self.notes.note("starts");
        Ok(Children::new())
    }

    async fn ready(&self, _: &Host) -> Result<(), String> {
        sleep(SECOND / 10).await;
        self.is_asked.store(true, SeqCst);
        Ok(())
    }

    async fn updated(&self, _: &Host) -> nebula::Result<Updated> {
        Ok(Updated::Restart)
    }

    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        if !self.is_asked.load(SeqCst) {
            self.notes.note("is called too early");
        }
        Ok(())
    }
}

/// After a plugin starts, its readiness is checked before calls pass through it and before the
/// operation returns.
#[tokio::test(start_paused = true)]
async fn readiness_is_checked_before_calls_pass_a_restarted_plugin() {
    let mut site = Site::new();
    let node = site.node("server").await;
    let near = SumsClient::new(&node);
    let service = node.serve(Service::new(Plain::new())).await.unwrap();
    let calling = tokio::spawn({
        let near = near.clone();
        async move {
            loop {
                let _ = near.add(1.0, 2.0).timeout(SECOND).await;
                sleep(Duration::from_millis(1)).await;
            }
        }
    });
    let notes = Notes::default();
    let warm = || Warm { is_asked: AtomicBool::new(false), notes: notes.clone() };
    assert!(service.add_plugin(warm()).await.unwrap());
    assert_served(&near).await;
    assert_eq!(notes.take(), ["starts"]);
    service.restart_plugin("Warm").await.unwrap();
    assert_served(&near).await;
    assert_eq!(notes.take(), ["starts"]);
    service.reconfigure("plugins.Warm.size = 2").await.unwrap();
    assert_served(&near).await;
    assert_eq!(notes.take(), ["starts"]);
    service.replace_plugin(warm()).await.unwrap();
    assert_served(&near).await;
    assert_eq!(notes.take(), ["starts"]);
    // Adding a plugin without a `ready` hook does not interrupt the service.
    let asked = tokio::spawn({
        let service = service.clone();
        async move { service.add_plugin(Slow::default()).await }
    });
    while !asked.is_finished() {
        assert!(service.accepts_calls());
        sleep(SECOND / 100).await;
    }
    assert!(asked.await.unwrap().unwrap());
    calling.abort();
}

/// If plugin code panics outside of a hook while the plugin restarts, the service fails and then
/// restarts as a whole.
#[tokio::test(start_paused = true)]
async fn service_fails_and_recovers_when_the_restart_of_a_plugin_panics() {
    struct Bad;

    impl Drop for Bad {
        fn drop(&mut self) {
            std::panic::resume_unwind(Box::new("oh"));
        }
    }

    /// On its second start, returns too many child tasks, one of which panics when it is dropped.
    #[derive(Default)]
    struct Crowd(AtomicU32);

    impl Plugin for Crowd {
        const HOOKS: Hooks = Hooks::START.and(Hooks::BEFORE);

        async fn start(&self, _: &Host) -> nebula::Result<Children> {
            let mut children = Children::new();
            if self.0.fetch_add(1, SeqCst) == 1 {
                let bad = Bad;
                children = children.child("bad", Restart::Never, move |_| {
                    let _ = &bad;
                    async {}
                });
                for _ in 0..1024 {
                    children = children.child("one", Restart::Never, |_| async {});
                }
            }
            Ok(children)
        }
    }

    let mut site = Site::new();
    let node = site.node("server").await;
    let near = SumsClient::new(&node);
    let crowd = Service::new(Plain::new()).plugin(Crowd::default());
    let service = node.serve(crowd).await.unwrap();
    let restarted = service.restart_plugin("Crowd").await;
    assert_matches!(restarted, Err(ServiceError::Panicked(_)));
    assert_rejected(&near).await;
    until("the service accepts calls again", || service.accepts_calls()).await;
    assert_served(&near).await;
}
