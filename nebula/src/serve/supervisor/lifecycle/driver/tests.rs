mod commands;
mod failures;
mod fake;
mod ready;

use std::time::Duration;

use super::*;
use fake::Fake;

use crate::serve::supervisor::lifecycle::LifecycleHandle;
use crate::serve::supervisor::lifecycle::managed::{Load, ManagedService, NotReady, StatusCell};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

impl LifecycleHandle {
    fn status(&self) -> Arc<ServiceStatus> {
        self.cell.status()
    }

    fn watch(&self) -> tokio::sync::watch::Receiver<Arc<ServiceStatus>> {
        self.cell.watch()
    }
}

fn service(fake: &Arc<Fake>) -> LifecycleHandle {
    with(fake, DesiredState::Active)
}

fn with(fake: &Arc<Fake>, initial: DesiredState) -> LifecycleHandle {
    let cell = Arc::new(StatusCell::new(ServiceStatus::fresh(SystemTime::now()), |_, _| {}));
    let managed: Arc<dyn ManagedService> = Arc::clone(fake) as _;
    let hooks = HookRunner { name: "users".into(), cell, managed, grace: 10 * SECOND };
    let lifecycle = LifecycleHandle::new(hooks, initial);
    *fake.lifecycle.lock().unwrap() = Some(lifecycle.clone());
    lifecycle
}

/// Waits until the service has this state, and returns its status.
async fn wait_for_status(lifecycle: &LifecycleHandle, running: ServiceState) -> Arc<ServiceStatus> {
    let mut watch = lifecycle.watch();
    let reached = watch.wait_for(|status| status.running == running);
    let reached = tokio::time::timeout(1000 * SECOND, reached).await;
    Arc::clone(
        &reached.expect("timed out waiting for the state").expect("the status cell was dropped"),
    )
}
