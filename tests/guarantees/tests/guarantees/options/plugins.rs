//! The plugins that options and conditions give to a service.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use nebula::Children;
use nebula::plugin::{Finished, Host, Plugin};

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
}

impl Audit {
    pub(crate) fn new(provider: Provider) -> Self {
        Self { provider, is_stopped: AtomicBool::new(false) }
    }
}

#[nebula::plugin]
impl Plugin for Audit {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        self.is_stopped.store(false, Relaxed);
        Ok(Children::new())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.is_stopped.store(true, Relaxed);
        Ok(())
    }

    fn after(&self, _: &mut Finished<'_>) {
        if self.is_stopped.load(Relaxed) {
            let Provider { id, workload, .. } = &self.provider;
            workload.history.lock().late_hooks.push((workload.now(), *id));
        }
    }
}
