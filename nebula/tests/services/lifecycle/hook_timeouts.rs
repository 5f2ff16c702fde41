//! Hooks that are slow, hang or panic: each hook has its own timeout, and errors name the plugin.

use std::assert_matches;
use std::borrow::Cow;
use std::future::pending;
use std::time::Duration;

use nebula::plugin::{Hooks, Host, Plugin};
use nebula::server::ServiceStatus;
use nebula::{Children, Restart, Service, ServiceError};
use tokio::time::{Instant, sleep, timeout};

use crate::services::fixture::{Notes, Plain, Site};

const SECOND: Duration = Duration::from_secs(1);

/// The duration of each hook: `None` panics, and `Duration::MAX` hangs.
#[derive(Clone)]
struct Slow {
    name: &'static str,
    notes: Notes,
    start: Option<Duration>,
    stop: Duration,
    status: Duration,
    ready: Option<Duration>,
    fails: bool,
    children: u32,
}

impl Slow {
    fn new(name: &'static str, notes: &Notes) -> Self {
        let (notes, none) = (notes.clone(), Duration::ZERO);
        let (start, ready) = (Some(none), Some(none));
        Self { name, notes, start, stop: none, status: none, ready, fails: false, children: 0 }
    }
}

async fn takes(time: Option<Duration>) {
    match time {
        Some(Duration::MAX) => pending().await,
        Some(time) => sleep(time).await,
        None => panic!("oh"),
    }
}

impl Plugin for Slow {
    const HOOKS: Hooks = Hooks::START.and(Hooks::STOP).and(Hooks::STATUS).and(Hooks::READY);

    fn name(&self) -> Cow<'static, str> {
        self.name.into()
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        takes(self.start).await;
        if self.fails {
            return Err(nebula::Error::msg("no disk"));
        }
        let child = |children: Children, number: u32| {
            let (notes, name) = (self.notes.clone(), self.name);
            children.child(format!("{number}"), Restart::Always, move |stop| {
                let notes = notes.clone();
                async move {
                    stop.cancelled().await;
                    notes.note(format!("{name} {number} notified"));
                    sleep(50 * SECOND).await;
                    notes.note(format!("{name} {number} ends"));
                }
            })
        };
        Ok((0..self.children).fold(Children::new().grace(100 * SECOND), child))
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        sleep(self.stop).await;
        self.notes.note(format!("{} stopped", self.name));
        Ok(())
    }

    async fn ready(&self, _: &Host) -> Result<(), String> {
        takes(self.ready).await;
        Err("cold".into())
    }

    async fn status_changed(&self, _: &Host, _: &ServiceStatus, new: &ServiceStatus) {
        sleep(self.status).await;
        self.notes.note(format!("{} {}", self.name, new.running));
    }
}

async fn failed(service: Service) -> String {
    let node = Site::new().node("server").await;
    node.serve(service).await.unwrap_err().to_string()
}

/// Plugins that were started before the failure are stopped completely, however long the start
/// took. The error names the failed plugin and the reason.
#[tokio::test(start_paused = true)]
async fn failed_start_stops_all_started_plugins() {
    let notes = Notes::default();
    let lower = Slow { stop: 40 * SECOND, ..Slow::new("lower", &notes) };
    let upper = Slow::new("upper", &notes);
    for (upper, why) in [
        (Slow { start: Some(30 * SECOND), fails: true, ..upper.clone() }, "no disk"),
        (Slow { start: Some(Duration::MAX), ..upper.clone() }, "timed out after 60s"),
        (Slow { start: None, ..upper }, "panicked: oh"),
    ] {
        let said = failed(Service::new(Plain::new()).plugin(upper).plugin(lower.clone())).await;
        assert!(said.contains("`upper`") && said.contains(why), "{said}");
        assert!(notes.take().contains(&"lower stopped".to_owned()));
    }
}

/// Each start hook has its own timeout.
#[tokio::test(start_paused = true)]
async fn each_start_hook_has_its_own_time_limit() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let slow = |name| Slow { start: Some(50 * SECOND), ..Slow::new(name, &notes) };
    let service = Service::new(Plain::new()).plugin(slow("upper")).plugin(slow("lower"));
    let service = node.serve(service.start_limit(51 * SECOND)).await.unwrap();
    let late = Slow { start: Some(52 * SECOND), ..slow("late") };
    let refused = service.add_plugin(late).await.unwrap_err().to_string();
    assert!(refused.contains("timed out after 51s"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn each_status_hook_has_its_own_time_limit() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let slow = |name| Slow { status: 4 * SECOND, ..Slow::new(name, &notes) };
    let service = Service::new(Plain::new()).plugin(slow("upper")).plugin(slow("lower"));
    node.serve(service).await.unwrap();
    assert_eq!(
        notes.take(),
        ["upper starting", "lower starting", "upper running", "lower running"]
    );
}

/// A hook that hangs or panics does not hide the result of another plugin.
#[tokio::test(start_paused = true)]
async fn readiness_names_each_plugin_that_is_not_ready() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let slow = |name, ready| Slow { ready, ..Slow::new(name, &notes) };
    let service = Service::new(Plain::new())
        .plugin(slow("hangs", Some(Duration::MAX)))
        .plugin(slow("panics", None))
        .plugin(slow("waits", Some(SECOND / 2)));
    let service = node.serve(service).await.unwrap();
    let said: Vec<_> = service.readiness().await.iter().map(ToString::to_string).collect();
    let hangs = "hangs: timed out after 1s";
    assert_eq!(said, [hangs, "panics: panicked: oh", "waits: cold"]);
}

/// The children's grace periods start only after the stop hook has finished. After a minute, the
/// remaining children are stopped concurrently.
#[tokio::test(start_paused = true)]
async fn children_keep_their_grace_periods_after_a_slow_stop_hook() {
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let plugin = Slow { stop: 59 * SECOND, children: 4, ..Slow::new("many", &notes) };
    let service = node.serve(Service::new(Plain::new()).plugin(plugin)).await.unwrap();
    notes.take();
    let began = Instant::now();
    timeout(1000 * SECOND, service.deactivate("rest")).await.unwrap().unwrap();
    let mut seen = notes.take();
    seen.retain(|note| !note.contains("ing"));
    let told = ["many stopped", "many 3 notified", "many 3 ends", "many 2 notified"];
    assert_eq!(seen[..4], told);
    // The stop takes 59 s for the hook, 50 s for the last child, 10 s more until the one-minute
    // limit, and 50 s for the remaining children.
    assert_eq!(began.elapsed().as_secs(), 59 + 60 + 50);
    assert_eq!(seen.iter().filter(|note| note.ends_with("ends")).count(), 4);
}

/// A plugin that failed to restart is started again when the service restarts, not by the next
/// operation.
#[tokio::test(start_paused = true)]
async fn plugin_can_be_removed_while_the_restart_of_another_fails() {
    struct Once(std::sync::atomic::AtomicBool);
    #[nebula::plugin]
    impl Plugin for Once {
        async fn start(&self, _: &Host) -> nebula::Result<Children> {
            if self.0.swap(true, std::sync::atomic::Ordering::SeqCst) {
                Err(nebula::Error::msg("once is enough"))
            } else {
                Ok(Children::new())
            }
        }
    }
    let node = Site::new().node("server").await;
    let notes = Notes::default();
    let service = Service::new(Plain::new()).plugin(Once(false.into()));
    let service = node.serve(service.plugin(Slow::new("other", &notes))).await.unwrap();
    let (restarted, removed) =
        tokio::join!(service.restart_plugin("Once"), service.remove_plugin("other"));
    assert_matches!(restarted, Err(ServiceError::NotRestarted { .. }));
    removed.unwrap();
}
