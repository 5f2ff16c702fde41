//! Plugins of all kinds, and a record of their actions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nebula::config::Schema;
use nebula::plugin::{Hooks, Host, Inbound, Plugin, Refusal, Updated};
use nebula::{Children, Restart, ServiceHandle};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::services::misuse::callers::CALL;

/// The duration of a start and of a stop.
const HOOK_DURATION: Duration = Duration::from_millis(20);

/// The behaviour of a plugin.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Behavior {
    Normal,
    /// Always fails to start.
    Fails,
    /// Always panics on start.
    Panics,
    /// Starts once, and fails on every later start.
    Once,
}

/// The state that all plugins of a service share.
#[derive(Clone, Default)]
pub(crate) struct SharedRecords(Arc<Mutex<Records>>);

#[derive(Default)]
pub(crate) struct Records {
    /// The service of these plugins.
    pub(crate) service: Option<ServiceHandle>,
    /// The history of the service's plugin list.
    pub(crate) lists: Vec<Vec<String>>,
    /// The plugins that calls have passed through, in order.
    pub(crate) passed: Vec<String>,
    /// Like `passed`, but per call, for calls with an identifying header.
    pub(crate) calls: BTreeMap<String, Vec<String>>,
    /// By name: the number of starts minus the number of stops.
    pub(crate) up: BTreeMap<String, i32>,
    pub(crate) children: i32,
    /// The readiness that the polled plugin reports.
    pub(crate) ready: bool,
    /// Invariant violations. Must stay empty.
    pub(crate) wrong: Vec<String>,
}

impl SharedRecords {
    pub(crate) fn seen(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap()
    }

    /// Records the current plugins of the service, and returns the index of the record.
    pub(crate) fn note(&self) -> usize {
        let mut seen = self.seen();
        let plugins = seen.service.as_ref().map(ServiceHandle::plugins).unwrap_or_default();
        if seen.lists.last() != Some(&plugins) {
            seen.lists.push(plugins);
        }
        seen.lists.len() - 1
    }

    fn from_host(host: &Host) -> Self {
        let extensions = host.extensions().expect("the service still exists");
        Self::clone(&extensions.get::<Self>().expect("the service has the shared records"))
    }
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Size {
    pub(crate) size: u32,
}

/// Kind 0 has a child task. Kind 1 has a configuration. Kind 4 may not be ready. Kind 7
/// has the same name as 0.
pub(crate) struct TestPlugin<const KIND: u8> {
    behavior: Behavior,
    starts: AtomicU32,
    is_up: AtomicBool,
}

impl<const KIND: u8> TestPlugin<KIND> {
    pub(crate) fn new(behavior: Behavior) -> Self {
        Self { behavior, starts: AtomicU32::new(0), is_up: AtomicBool::new(false) }
    }
}

pub(crate) fn name(kind: u8) -> &'static str {
    ["p0", "p1", "p2", "p3", "p4", "p5", "p6", "p0"][usize::from(kind)]
}

/// A drop guard that counts live child tasks.
struct Alive(SharedRecords);

impl Alive {
    fn new(world: SharedRecords) -> Self {
        world.seen().children += 1;
        Self(world)
    }
}

impl Drop for Alive {
    fn drop(&mut self) {
        self.0.seen().children -= 1;
    }
}

impl<const KIND: u8> Plugin for TestPlugin<KIND> {
    const HOOKS: Hooks = match KIND {
        4 => Hooks::BEFORE.and(Hooks::START).and(Hooks::STOP).and(Hooks::READY),
        1 => Hooks::BEFORE.and(Hooks::START).and(Hooks::STOP).and(Hooks::UPDATED),
        _ => Hooks::BEFORE.and(Hooks::START).and(Hooks::STOP),
    };

    fn name(&self) -> Cow<'static, str> {
        name(KIND).into()
    }

    fn config(&self) -> Option<Schema> {
        (KIND == 1).then(|| Schema::new(Size { size: 1 }))
    }

    async fn start(&self, host: &Host) -> nebula::Result<Children> {
        let world = SharedRecords::from_host(host);
        sleep(HOOK_DURATION).await;
        let before = self.starts.load(SeqCst);
        let size = host.config::<Size>().map_or(0, |config| config.size);
        match self.behavior {
            Behavior::Fails => return Err(nebula::Error::msg("it never starts")),
            // The panic prints no message, since it happens many times.
            Behavior::Panics => std::panic::resume_unwind(Box::new("it never starts")),
            Behavior::Once if before > 0 => return Err(nebula::Error::msg("once is enough")),
            _ if size == 15 => return Err(nebula::Error::msg("not with 15")),
            Behavior::Normal | Behavior::Once => {}
        }
        self.starts.fetch_add(1, SeqCst);
        if self.is_up.swap(true, SeqCst) {
            world.seen().wrong.push(format!("{} was started twice", name(KIND)));
        }
        *world.seen().up.entry(name(KIND).to_owned()).or_default() += 1;
        if KIND != 0 {
            return Ok(Children::new());
        }
        Ok(Children::new().child("worker", Restart::Always, move |stop| {
            let alive = Alive::new(world.clone());
            async move {
                stop.cancelled().await;
                drop(alive);
            }
        }))
    }

    async fn stop(&self, host: &Host) -> nebula::Result<()> {
        let world = SharedRecords::from_host(host);
        if !self.is_up.swap(false, SeqCst) {
            world.seen().wrong.push(format!("{} was stopped twice", name(KIND)));
        }
        *world.seen().up.entry(name(KIND).to_owned()).or_default() -= 1;
        sleep(HOOK_DURATION).await;
        Ok(())
    }

    async fn ready(&self, host: &Host) -> Result<(), String> {
        if SharedRecords::from_host(host).seen().ready { Ok(()) } else { Err("cold".into()) }
    }

    async fn updated(&self, host: &Host) -> nebula::Result<Updated> {
        match host.config::<Size>().map(|config| config.size) {
            Some(13) => Err(nebula::Error::msg("not 13")),
            Some(14 | 15) => Ok(Updated::Restart),
            _ => Ok(Updated::Kept),
        }
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let world = SharedRecords::from_host(call.host());
        if !self.is_up.load(SeqCst) {
            world.seen().wrong.push(format!("a call passed {}, which is not started", name(KIND)));
        }
        world.note();
        let mut seen = world.seen();
        let passed = match call.header(CALL) {
            Some(call) => seen.calls.entry(call.to_owned()).or_default(),
            None => &mut seen.passed,
        };
        passed.push(name(KIND).to_owned());
        Ok(())
    }
}
