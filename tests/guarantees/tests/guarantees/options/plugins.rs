//! The plugins that options and conditions give to a service.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use nebula::Children;
use nebula::config::Schema;
use nebula::plugin::{Finished, Host, Inbound, Plugin, Refusal, Updated};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::workload::{Behaviour, Provider};

/// A readiness check that queries the database which the handlers use.
pub(super) struct DatabaseCheck {
    pub(super) provider: Provider,
    /// Otherwise the check only waits for an answer.
    pub(super) reports_errors: bool,
}

#[nebula::plugin]
impl Plugin for DatabaseCheck {
    async fn ready(&self, _: &Host) -> Result<(), String> {
        let mut behaviour = self.provider.behaviour.clone();
        let answer = behaviour.wait_for(|it| *it != Behaviour::Hangs).await.map(|it| *it);
        match answer {
            Ok(Behaviour::Errors) if self.reports_errors => Err("the database is down".into()),
            _ => Ok(()),
        }
    }
}

/// Stands for a plugin that buffers a record of each call, and flushes its buffer when it stops.
pub(crate) struct Audit {
    provider: Provider,
    is_stopped: AtomicBool,
    last_stop: Mutex<Option<Instant>>,
}

/// The configuration of [`Audit`].
#[derive(Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "kind")]
pub(crate) enum Sink {
    File { path: String },
    Cloud { bucket: String },
}

impl Sink {
    fn is_invalid(host: &Host) -> bool {
        matches!(host.config().as_deref(), Some(Self::File { path }) if path.is_empty())
    }
}

impl Audit {
    pub(crate) fn new(provider: Provider) -> Self {
        Self { provider, is_stopped: AtomicBool::new(false), last_stop: Mutex::default() }
    }
}

#[nebula::plugin]
impl Plugin for Audit {
    fn config(&self) -> Option<Schema> {
        Some(Schema::new(Sink::File { path: "audit.log".into() }))
    }

    async fn updated(&self, host: &Host) -> nebula::Result<Updated> {
        // Calls arrive while the plugin tries its new sink.
        sleep(Duration::from_millis(100)).await;
        if Sink::is_invalid(host) {
            Err(nebula::Error::msg("no path"))
        } else {
            Ok(Updated::Restart)
        }
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        self.is_stopped.store(false, Relaxed);
        Ok(Children::new())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.is_stopped.store(true, Relaxed);
        *self.last_stop.lock().unwrap() = Some(Instant::now());
        Ok(())
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        if Sink::is_invalid(call.host()) { Err(Refusal::Failed("no path".into())) } else { Ok(()) }
    }

    fn after(&self, call: &mut Finished<'_>) {
        let last_stop = *self.last_stop.lock().unwrap();
        let has_restarted = last_stop.is_some_and(|stop| stop.elapsed() < call.elapsed());
        if has_restarted || self.is_stopped.load(Relaxed) {
            let Provider { id, workload, .. } = &self.provider;
            workload.history.lock().late_hooks.push((workload.now(), *id));
        }
    }
}
