//! Plugins that hang, panic or reject do not affect other plugins or the service.

use std::assert_matches;
use std::borrow::Cow;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::config::Schema;
use nebula::plugin::{Hooks, Host, Inbound, Plugin, Refusal, Updated};
use nebula::server::{DesiredState, ServiceState, ServiceStatus};
use nebula::{Children, Restart, Service, ServiceError};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::services::fixture::{Notes, Plain, Site, SumsClient};

const SECOND: Duration = Duration::from_secs(1);

/// The hook in which a plugin fails.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bad {
    Never,
    HangsInStop,
    HangsInStatus,
    PanicsInName,
    PanicsInConfig,
    SlowToStart,
}

struct FaultyPlugin {
    name: &'static str,
    bad: Bad,
    notes: Notes,
}

impl FaultyPlugin {
    fn new(name: &'static str, bad: Bad, notes: &Notes) -> Self {
        Self { name, bad, notes: notes.clone() }
    }
}

impl Plugin for FaultyPlugin {
    const HOOKS: Hooks = Hooks::START.and(Hooks::STOP).and(Hooks::STATUS);

    fn name(&self) -> Cow<'static, str> {
        assert_ne!(self.bad, Bad::PanicsInName);
        self.name.into()
    }

    fn config(&self) -> Option<Schema> {
        assert_ne!(self.bad, Bad::PanicsInConfig);
        None
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        if self.bad == Bad::SlowToStart {
            sleep(59 * SECOND).await;
        }
        self.notes.note(format!("{} starts", self.name));
        Ok(Children::new())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.notes.note(format!("{} stops", self.name));
        match self.bad {
            Bad::HangsInStop => pending().await,
            _ => Ok(()),
        }
    }

    async fn status_changed(&self, _: &Host, _: &ServiceStatus, new: &ServiceStatus) {
        if self.bad == Bad::HangsInStatus {
            pending::<()>().await;
        }
        if new.running == ServiceState::Running {
            self.notes.note(format!("{} hears", self.name));
        }
    }
}

/// Every started plugin is stopped exactly once, even if the plugins above it hang.
#[tokio::test(start_paused = true)]
async fn hanging_stop_hook_does_not_prevent_other_stops() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new())
        .plugin(FaultyPlugin::new("upper", Bad::HangsInStop, &notes))
        .plugin(FaultyPlugin::new("middle", Bad::HangsInStop, &notes))
        .plugin(FaultyPlugin::new("lower", Bad::Never, &notes));
    let service = node.serve(service).await.unwrap();
    notes.take();
    service.deactivate("rest").await.unwrap();
    assert_eq!(notes.take(), ["upper stops", "middle stops", "lower stops"]);
    service.activate("go").await.unwrap();
    let seen = notes.take();
    assert_eq!(seen.iter().filter(|note| note.ends_with("starts")).count(), 3, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn hanging_status_hook_does_not_block_other_status_hooks() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new())
        .plugin(FaultyPlugin::new("upper", Bad::HangsInStatus, &notes))
        .plugin(FaultyPlugin::new("lower", Bad::Never, &notes));
    node.serve(service).await.unwrap();
    assert_eq!(notes.take(), ["lower starts", "upper starts", "lower hears"]);
}

/// A stop during `add_plugin` waits for the new plugin and stops it too.
#[tokio::test(start_paused = true)]
async fn deactivation_also_stops_plugins_that_are_still_being_added() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new()).plugin(FaultyPlugin::new("first", Bad::Never, &notes));
    let service = node.serve(service).await.unwrap();
    let adding = tokio::spawn({
        let (service, notes) = (service.clone(), notes.clone());
        async move { service.add_plugin(FaultyPlugin::new("above", Bad::SlowToStart, &notes)).await }
    });
    sleep(SECOND).await;
    service.deactivate("rest").await.unwrap();
    sleep(1000 * SECOND).await;
    adding.await.unwrap().unwrap();
    let seen = notes.take();
    let count = |what: &str| seen.iter().filter(|note| *note == what).count();
    assert_eq!((count("first starts"), count("first stops")), (1, 1), "{seen:?}");
    assert_eq!(count("above starts"), count("above stops"), "{seen:?}");
}

/// Management operations do not panic, even if a plugin's `name` or `config` method panics.
#[tokio::test(start_paused = true)]
async fn plugin_that_panics_in_name_or_config_is_rejected() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new()).plugin(FaultyPlugin::new("first", Bad::Never, &notes));
    let service = node.serve(service).await.unwrap();
    let client = SumsClient::new(&node);
    for bad in [Bad::PanicsInName, Bad::PanicsInConfig] {
        let refused = service.add_plugin(FaultyPlugin::new("odd", bad, &notes)).await.unwrap_err();
        assert!(refused.to_string().contains("panicked"), "{bad:?}: {refused}");
        let refused =
            service.replace_plugin(FaultyPlugin::new("first", bad, &notes)).await.unwrap_err();
        assert!(refused.to_string().contains("panicked"), "{bad:?}: {refused}");
        assert_eq!(service.plugins(), ["first"]);
        assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    }
    for bad in [Bad::PanicsInName, Bad::PanicsInConfig] {
        let other = Site::new().node("other").await;
        let made = Service::new(Plain::new()).plugin(FaultyPlugin::new("odd", bad, &notes));
        let refused = other.serve(made).await.unwrap_err();
        assert!(refused.to_string().contains("panicked"), "{bad:?}: {refused}");
        other.serve(Plain::new()).await.unwrap();
    }
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Size {
    size: u32,
}

/// Needs a restart to change its size, and fails to start with a size over 9.
struct Pool {
    size: AtomicU32,
    broken: Arc<AtomicBool>,
    notes: Notes,
}

impl Pool {
    fn new(notes: &Notes) -> Self {
        Self { size: AtomicU32::new(0), broken: Arc::default(), notes: notes.clone() }
    }
}

impl Plugin for Pool {
    const HOOKS: Hooks = Hooks::START.and(Hooks::STOP).and(Hooks::UPDATED).and(Hooks::BEFORE);

    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Size { size: 1 }))
    }

    async fn start(&self, host: &Host) -> nebula::Result<Children> {
        let size = host.config::<Size>().map_or(0, |config| config.size);
        if size > 9 || self.broken.load(SeqCst) {
            return Err(nebula::Error::msg(format!("{size} is too much")));
        }
        self.size.store(size, SeqCst);
        self.notes.note(format!("starts with {size}"));
        Ok(Children::new())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.notes.note("stops");
        Ok(())
    }

    async fn updated(&self, _: &Host) -> nebula::Result<Updated> {
        Ok(Updated::Restart)
    }

    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        match self.size.load(SeqCst) {
            1..=9 => Ok(()),
            size => Err(Refusal::Failed(format!("a pool of {size}"))),
        }
    }
}

/// A configuration that fails only when its plugin restarts is rolled back as well.
#[tokio::test(start_paused = true)]
async fn configuration_is_rolled_back_when_its_plugin_does_not_restart() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let pool = Pool::new(&notes);
    let broken = Arc::clone(&pool.broken);
    let service = node.serve(Service::new(Plain::new()).plugin(pool)).await.unwrap();
    let size = || service.plugin_config::<Size>("Pool").unwrap().size;
    let client = SumsClient::new(&node);
    service.reconfigure("plugins.Pool.size = 2").await.unwrap();
    assert_eq!(notes.take(), ["starts with 1", "stops", "starts with 2"]);
    let refused = service.reconfigure("plugins.Pool.size = 10").await.unwrap_err();
    let message = "plugin `Pool` failed: 10 is too much; the change was partly in effect, and has \
        been rolled back";
    assert_eq!(refused.to_string(), message);
    assert_eq!(notes.take(), ["stops", "starts with 2"]);
    assert_eq!((size(), service.running()), (2, ServiceState::Running));
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);

    // If the plugin does not start with the old configuration either, the service fails and the
    // error says so.
    broken.store(true, SeqCst);
    let failed = service.reconfigure("plugins.Pool.size = 3").await.unwrap_err();
    assert!(!failed.to_string().contains("nothing was changed"), "{failed}");
    assert_matches!(failed, ServiceError::NotRestarted { .. }, "{failed}");
    sleep(SECOND / 10).await;
    assert_eq!(
        (size(), service.running(), service.status().admin),
        (2, ServiceState::Failed, DesiredState::Active)
    );
    broken.store(false, SeqCst);
    let mut watch = service.watch();
    let running = watch.wait_for(|status| status.running == ServiceState::Running);
    timeout(100 * SECOND, running).await.unwrap().unwrap();
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    broken.store(true, SeqCst);
    let failed = service.restart_plugin("Pool").await.unwrap_err();
    assert_matches!(failed, ServiceError::NotRestarted { .. }, "{failed}");
}

/// Failures of a plugin that is being removed do not affect the service.
#[tokio::test(start_paused = true)]
async fn child_failure_during_the_removal_of_its_plugin_does_not_affect_the_service() {
    struct Line(Arc<AtomicBool>);
    impl Plugin for Line {
        const HOOKS: Hooks = Hooks::START.and(Hooks::STOP);

        async fn start(&self, _: &Host) -> nebula::Result<Children> {
            let closed = Arc::clone(&self.0);
            Ok(Children::new().child("reader", Restart::Always, move |_| {
                let closed = Arc::clone(&closed);
                async move {
                    while !closed.load(SeqCst) {
                        sleep(SECOND / 100).await;
                    }
                    Err::<(), _>("the line is closed")
                }
            }))
        }

        async fn stop(&self, _: &Host) -> nebula::Result<()> {
            self.0.store(true, SeqCst);
            sleep(20 * SECOND).await;
            Ok(())
        }
    }
    let node = Site::new().node("server").await;
    let service = Service::new(Plain::new()).plugin(Line(Arc::default()));
    let service = node.serve(service).await.unwrap();
    let watch = service.watch();
    service.remove_plugin("Line").await.unwrap();
    assert!(!watch.has_changed().unwrap(), "{}", service.status());
    assert_eq!(SumsClient::new(&node).add(1.0, 1.0).await.unwrap(), 2.0);
}

/// RT-11: adding a duplicate plugin is a no-op, so its configuration is ignored.
#[tokio::test(start_paused = true)]
async fn duplicate_plugin_does_not_change_the_configuration() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new()).plugin(Pool::new(&notes));
    let service = node.serve(service).await.unwrap();
    assert!(!service.add_plugin_with(Pool::new(&notes), "size = 5").await.unwrap());
    assert_eq!(service.plugin_config::<Size>("Pool").unwrap().size, 1);
    assert!(!service.add_plugin_with(Pool::new(&notes), "size = 50").await.unwrap());
    assert_eq!(notes.take(), ["starts with 1"]);
}

/// If a call is rejected locally and retried on another node, a plugin's changes to its arguments
/// are not sent.
#[tokio::test(start_paused = true)]
async fn retried_call_has_its_original_arguments() {
    struct Doubles;
    impl Plugin for Doubles {
        const HOOKS: Hooks = Hooks::BEFORE;

        fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
            if let Some((left, right)) = call.args::<(f64, f64)>() {
                (*left, *right) = (*left * 2.0, *right * 2.0);
            }
            Ok(())
        }
    }
    struct Busy;
    impl Plugin for Busy {
        const HOOKS: Hooks = Hooks::BEFORE;

        fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
            Err(Refusal::Overloaded { retry_after: SECOND })
        }
    }
    /// Rejects calls in `around`, which runs after `before`.
    struct Late;
    impl Plugin for Late {
        const HOOKS: Hooks = Hooks::AROUND;

        async fn around(&self, _: nebula::plugin::Around<'_>) -> Result<(), Refusal> {
            tokio::task::yield_now().await;
            Err(Refusal::Unavailable("not now".into()))
        }
    }
    let mut site = Site::new();
    let (here, there) = (site.node("here").await, site.node("there").await);
    there.serve(Plain::new()).await.unwrap();
    let client = SumsClient::new(&here);
    crate::services::fixture::until("the service is announced", || {
        !client.add(1.0, 1.0).available_nodes().is_empty()
    })
    .await;
    let service = Service::new(Plain::new()).plugin(Doubles).plugin(Busy);
    let service = here.serve(service).await.unwrap();
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
    service.remove_plugin("Busy").await.unwrap();
    // The local instance is ranked last until its `retry_after` has elapsed.
    tokio::time::sleep(2 * SECOND).await;
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 4.0);
    service.add_plugin(Late).await.unwrap();
    assert_eq!(client.add(1.0, 1.0).await.unwrap(), 2.0);
}

/// Applies a larger size in place, but needs a restart for a smaller size.
struct Tank(Pool);

impl Plugin for Tank {
    const HOOKS: Hooks = Pool::HOOKS;

    fn config(&self) -> Option<Schema> {
        self.0.config()
    }

    async fn start(&self, host: &Host) -> nebula::Result<Children> {
        self.0.start(host).await
    }

    async fn updated(&self, host: &Host) -> nebula::Result<Updated> {
        let size = host.config::<Size>().map_or(0, |config| config.size);
        if size < self.0.size.load(SeqCst) {
            return Ok(Updated::Restart);
        }
        self.0.size.store(size, SeqCst);
        self.0.notes.note(format!("grows to {size}"));
        Ok(Updated::Kept)
    }
}

/// Rejects every change of its configuration.
struct Stiff;

impl Plugin for Stiff {
    const HOOKS: Hooks = Hooks::UPDATED;

    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Size { size: 1 }))
    }

    async fn updated(&self, _: &Host) -> nebula::Result<Updated> {
        Err(nebula::Error::msg("never"))
    }
}

/// A plugin that applied a configuration without a restart may need a restart to return to the old
/// one.
#[tokio::test(start_paused = true)]
async fn configuration_is_rolled_back_by_a_restart_when_the_plugin_requires_it() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let pool = Pool::new(&notes);
    let broken = Arc::clone(&pool.broken);
    let service = Service::new(Plain::new()).plugin(Stiff).plugin(Tank(pool));
    let service = node.serve(service).await.unwrap();
    assert_eq!(notes.take(), ["starts with 1"]);
    let both = "plugins.Tank.size = 2\nplugins.Stiff.size = 2";
    let refused = service.reconfigure(both).await.unwrap_err();
    assert_matches!(&refused, ServiceError::Plugin { name, .. } if name == "Stiff", "{refused}");
    assert_eq!(notes.take(), ["grows to 2", "starts with 1"]);
    assert_eq!(SumsClient::new(&node).add(1.0, 1.0).await.unwrap(), 2.0);

    broken.store(true, SeqCst);
    let failed = service.reconfigure(both).await.unwrap_err();
    assert_matches!(&failed, ServiceError::NotRestarted { name, .. } if name == "Tank",
        "{failed}");
    sleep(SECOND / 10).await;
    assert_eq!(service.running(), ServiceState::Failed);
}

#[tokio::test(start_paused = true)]
async fn rollback_restarts_the_innermost_plugin_first() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new()).plugin(Pool::new(&notes));
    let service = node.serve(service.plugin(Tank(Pool::new(&notes)))).await.unwrap();
    service.reconfigure("plugins.Pool.size = 3").await.unwrap();
    notes.take();

    service.reconfigure("plugins.Pool.size = 10\nplugins.Tank.size = 2").await.unwrap_err();
    assert_eq!(notes.take(), ["grows to 2", "stops", "starts with 1", "starts with 3"]);
    assert_eq!(SumsClient::new(&node).add(1.0, 1.0).await.unwrap(), 2.0);
}

/// Applies every size in place.
struct Elastic(Notes);

impl Plugin for Elastic {
    const HOOKS: Hooks = Hooks::UPDATED;

    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Size { size: 1 }))
    }

    async fn updated(&self, host: &Host) -> nebula::Result<Updated> {
        self.0.note(format!("resizes to {}", host.config::<Size>().unwrap().size));
        Ok(Updated::Kept)
    }
}

/// The plugin that restarts may use the other one in its `start` hook.
#[tokio::test(start_paused = true)]
async fn rollback_notifies_the_other_plugins_before_it_restarts_one() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new()).plugin(Pool::new(&notes));
    let service = node.serve(service.plugin(Elastic(notes.clone()))).await.unwrap();
    assert_eq!(notes.take(), ["starts with 1"]);

    service.reconfigure("plugins.Pool.size = 10\nplugins.Elastic.size = 2").await.unwrap_err();
    assert_eq!(notes.take(), ["resizes to 2", "stops", "resizes to 1", "starts with 1"]);
}
