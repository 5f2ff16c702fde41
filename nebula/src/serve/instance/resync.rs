//! Runs the [`resync`](crate::plugin::Plugin::resync) hooks of a service, so that a provider that
//! misses a call to all nodes never serves its old state.
//!
//! A provider loads its state once its [lease](crate::lease) is open, and serves only in that
//! tenure. A call to all must reach everyone in a holder's view. So a provider that it omits opens,
//! and loads, after the call has begun.
//!
//! A provider that loads is a holder, and so blocks such calls. To bound that, it gives up its lease
//! if the hooks fail or are slow, and tries them without it. Only once they have succeeded does it
//! take the lease and load again, for about as long as that trial has taken.
//!
//! The service is *wanted* while nothing but a resynchronization keeps it from serving. Each change
//! of that, and each invalidation of the state, begins a new *epoch*.

use std::convert::Infallible;
use std::future::pending;
use std::mem::DropGuard;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::IncidentKind;
use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::task;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::installed_plugin::InstalledPlugin;
use super::{Instance, any_has_hook};
use crate::lease::handle::{Lease, Purpose};
use crate::lease::logic::view::Role;
use crate::lease::tenure::Tenure;
use crate::serve::admission::freshness::Freshness;
use crate::serve::events::{Events, NodeEvent};
use crate::serve::plugin::Hooks;
use crate::serve::plugin::erased::HostedPlugin;
use crate::serve::settings::SectionId;
use crate::serve::supervisor::lifecycle::managed::{RESYNCHRONIZING, SERVICE};
use crate::serve::supervisor::lifecycle::{Meanwhile, NotReady};

/// How long untried hooks may block calls to all. A wait for the lease is reported after it, too.
const PATIENCE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// An extension of a service: what to clear after its hooks, before it serves again. A plugin adds
/// itself whenever it starts, even if that start is then rolled back.
#[derive(Default)]
pub(crate) struct ClearedByResync(Mutex<Vec<Weak<dyn Clear>>>);

pub(crate) trait Clear: Send + Sync {
    fn clear(self: Arc<Self>);
}

impl ClearedByResync {
    #[cfg(feature = "plugins")]
    pub(crate) fn add(&self, state: Weak<dyn Clear>) {
        let mut states = self.0.lock();
        states.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&state));
        states.push(state);
    }

    fn clear(&self) {
        self.0.lock().iter().filter_map(Weak::upgrade).for_each(Clear::clear);
    }
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct Progress {
    is_wanted: bool,
    epoch: u64,
    /// Whether the hooks have succeeded in this epoch.
    is_fresh: bool,
    /// Why they have not, if an attempt has failed or cannot begin.
    failure: Option<String>,
    /// Why the state was last discarded, unless it has never been loaded.
    trigger: Option<String>,
}

/// The state of a service that has the hook.
#[derive(Default)]
struct Resync {
    gate: Arc<Freshness>,
    progress: watch::Sender<Progress>,
    /// Set when the first such plugin starts, unless no other node can call the service.
    lease: OnceLock<Lease>,
}

/// Dropping it aborts the task, and leaves the lease.
pub(super) struct ResyncTask {
    resync: Arc<Resync>,
    _task: AbortOnDropHandle<Infallible>,
}

impl Drop for ResyncTask {
    fn drop(&mut self) {
        self.resync.lease.get().inspect(|lease| lease.close());
    }
}

impl Instance {
    fn resync(&self) -> Option<Arc<Resync>> {
        self.resync.lock().as_ref().map(|task| Arc::clone(&task.resync))
    }

    /// Creates the gate and its task, unless they exist.
    fn begin_resync(self: &Arc<Self>) -> Arc<Resync> {
        let mut task = self.resync.lock();
        let task = task.get_or_insert_with(|| {
            let resync = Arc::<Resync>::default();
            let run = Arc::clone(self).keep_fresh(Arc::clone(&resync));
            ResyncTask { resync, _task: AbortOnDropHandle::new(task::spawn(run.boxed())) }
        });
        Arc::clone(&task.resync)
    }

    /// Starts or stops the resynchronization for these plugins, and returns the gate that they need.
    pub(super) fn resync_gate(
        self: &Arc<Self>,
        entries: &[Arc<InstalledPlugin>],
    ) -> Option<HostedPlugin> {
        let mesh = self.node.upgrade()?.mesh.clone();
        let resyncs = any_has_hook(entries, &[Hooks::RESYNC]) && !self.is_removed();
        let resync = resyncs.then(|| self.begin_resync());
        if !resyncs {
            self.resync.lock().take();
        }

        // A draining node has already withdrawn all its services.
        if self.core().set_resyncs(resyncs) != resyncs {
            self.core().set_stale(resyncs);
            if let Some(Err(error)) = (!mesh.is_draining()).then(|| mesh.publish_replica_counts()) {
                tracing::error!(
                    target: "nebula::service::instance",
                    service = %self.name,
                    %error,
                    "cannot announce the resynchronization of a service"
                );
            }
        }
        Some(HostedPlugin { plugin: resync?.gate.clone(), host: self.host(SectionId::Service) })
    }

    /// Prepares the start of a plugin with the hook. Fails if the service cannot have its lease.
    pub(super) async fn prepare_resync(&self) -> Result<(), String> {
        let (Some(this), Some(node)) = (self.this.upgrade(), self.node.upgrade()) else {
            return Ok(());
        };
        let resync = this.begin_resync();
        if self.global && !node.mesh.is_hidden() && resync.lease.get().is_none() {
            let lease = node.leases.open(Purpose::Resync, &self.name, None).await;
            let lease = lease.map_err(|error| error.to_string())?;
            lease.set_open_to_leaves(self.is_open_to_leaves);
            resync.lease.get_or_init(|| lease);
        }
        self.invalidate(&resync, "a plugin has started", |_| true);
        Ok(())
    }

    /// Begins a new epoch if `change` returns true, which closes the service immediately.
    fn invalidate(
        &self,
        resync: &Resync,
        trigger: &str,
        change: impl FnOnce(&mut Progress) -> bool,
    ) {
        resync.progress.send_if_modified(|progress| {
            if !change(progress) {
                return false;
            }
            resync.gate.close();
            self.core().set_stale(self.core().resyncs());
            if std::mem::take(&mut progress.is_fresh) {
                progress.trigger = Some(trigger.to_owned());
            }
            progress.epoch += 1;
            progress.failure = None;
            true
        });
    }

    fn set_wanted(&self, resync: &Resync, is_wanted: bool) {
        let change = |progress: &mut Progress| {
            std::mem::replace(&mut progress.is_wanted, is_wanted) != is_wanted
        };
        self.invalidate(resync, "the service was paused, drained or not ready", change);
    }

    /// Whether the service may serve other nodes. Calls to all omit it otherwise.
    fn may_serve(&self) -> bool {
        self.status_cell.status().accepts_calls()
            && !self.core().is_restricted_to_nested()
            && self.node.upgrade().is_some_and(|node| !node.mesh.is_draining())
    }

    /// Invalidates the state when the service is withdrawn. If the state is not fresh, the pending
    /// load has caused the withdrawal, and must not start over.
    pub(super) fn invalidate_fresh_state(&self) {
        let Some(resync) = self.resync() else { return };
        self.invalidate(&resync, "the service was paused, drained or not ready", |progress| {
            progress.is_wanted &= !progress.is_fresh;
            progress.is_fresh
        });
    }

    /// Takes the result of the `ready` hooks, and marks the service as wanted only if all have
    /// passed. If they have but the state is not fresh, returns that as the reason to be not ready.
    pub(super) fn with_resync_readiness(&self, not_ready: Vec<NotReady>) -> Vec<NotReady> {
        let Some(resync) = self.resync().filter(|_| self.core().resyncs()) else {
            return not_ready;
        };
        self.set_wanted(&resync, not_ready.is_empty() && self.may_serve());

        let Progress { is_fresh, failure, .. } = resync.progress.borrow().clone();
        if is_fresh || !not_ready.is_empty() {
            return not_ready;
        }
        vec![NotReady::new(SERVICE, failure.unwrap_or_else(|| RESYNCHRONIZING.into()))]
    }

    /// Waits until the first resynchronization after the start has succeeded or failed once.
    pub(super) async fn first_resync(&self) {
        let Some(mut progress) = self.resync().map(|resync| resync.progress.subscribe()) else {
            return;
        };
        let is_decided = |progress: &Progress| {
            !progress.is_wanted || progress.is_fresh || progress.failure.is_some()
        };
        progress.wait_for(is_decided).await.discard("the service has stopped");
        self.refresh_readiness().await;
    }

    async fn refresh_readiness(&self) {
        self.lifecycle().refresh(Meanwhile::Unchanged).await.discard("the service has stopped");
    }

    /// Resynchronizes in each epoch in which the service is wanted. The next epoch cancels that.
    async fn keep_fresh(self: Arc<Self>, resync: Arc<Resync>) -> Infallible {
        let mut changes = resync.progress.subscribe();
        loop {
            let Progress { epoch, is_wanted, .. } = *changes.borrow_and_update();
            tokio::select! {
                biased;
                _ = changes.wait_for(|progress| progress.epoch != epoch).map(drop) => {}
                () = self.until_withdrawn(), if is_wanted => self.set_wanted(&resync, false),
                trigger = self.load_and_serve(&resync, epoch), if is_wanted => {
                    self.invalidate(&resync, &trigger, |_| true);
                }
            }
        }
    }

    async fn until_withdrawn(&self) {
        let mut statuses = self.status_cell.watch();
        while self.may_serve() {
            timeout(PATIENCE, statuses.changed()).await.discard("a shutdown changes no status");
        }
    }

    /// Loads the state and opens the gate. Returns why the state must be loaded again.
    async fn load_and_serve(&self, resync: &Resync, epoch: u64) -> String {
        let lease = resync.lease.get();
        let _leave =
            DropGuard::new(lease, |lease| lease.iter().for_each(|held| held.set_role(None)));
        let mut events = self
            .node
            .upgrade()
            .filter(|_| lease.is_none())
            .map(|node| Events::new(&node.events, node.mesh.watch_member_changes()));
        let fail = |reason: String| {
            resync.progress.send_modify(|progress| progress.failure = Some(reason));
        };

        // The readiness check now fails. That withdraws the service, and asks its streams to end.
        self.refresh_readiness().await;
        // A call from before could store what it has read then. Each has a deadline.
        while self.core().has_calls_without_streams() {
            sleep(POLL_INTERVAL).await;
        }
        let tenure = self.load(lease, &fail).await;

        self.extensions.get::<ClearedByResync>().inspect(|states| states.clear());
        resync.progress.send_if_modified(|progress| {
            if progress.epoch == epoch {
                (progress.is_fresh, progress.failure) = (true, None);
                resync.gate.open(tenure.clone());
                self.core().set_stale(false);
                if let Some((trigger, node)) = progress.trigger.take().zip(self.node.upgrade()) {
                    node.mesh.note_incident(IncidentKind::Resynchronized, &self.name, &trigger);
                }
            }
            true
        });
        self.refresh_readiness().await;

        let trigger = match (tenure.zip(lease), &mut events) {
            (Some((tenure, lease)), _) => {
                tenure.ended().await;
                lease.watch().borrow().last_lapse.map(|lapse| lapse.to_string())
            }
            (None, Some(events)) => loop {
                match events.next().await {
                    Some(NodeEvent::Rejoined | NodeEvent::Missed(_)) => break None,
                    Some(_) => {}
                    None => pending().await,
                }
            },
            (None, None) => pending().await,
        };
        let trigger = trigger.unwrap_or_else(|| "the node has stalled or reconnected".to_owned());
        tracing::warn!(
            target: "nebula::service::instance",
            service = %self.name,
            %trigger,
            "service may have missed a call to all nodes; resynchronizing"
        );
        trigger
    }

    /// Runs the hooks until they have succeeded within one tenure, and returns that.
    async fn load(&self, lease: Option<&Lease>, fail: &impl Fn(String)) -> Option<Arc<Tenure>> {
        let mut backoff = RETRY_BACKOFF;
        // How long the hooks may run under the lease. `None` after a failure.
        let mut allowance = Some(PATIENCE);
        loop {
            let held = lease.zip(allowance);
            let tenure = match held {
                Some((lease, _)) => Some(open_tenure(lease, fail).await),
                None => None,
            };

            let started = Instant::now();
            let result = tokio::select! {
                biased;
                result = self.run_resync_hooks() => result,
                never = leave_after(held) => match never {},
            };

            let Err(reason) = result else {
                if lease.is_none() || tenure.as_ref().is_some_and(|tenure| tenure.is_held()) {
                    return tenure;
                }
                allowance = Some(PATIENCE + 2 * started.elapsed());
                continue;
            };

            lease.inspect(|lease| lease.set_role(None));
            allowance = None;
            let retry_in = backoff.next_delay();
            tracing::error!(
                target: "nebula::service::instance",
                service = %self.name,
                %reason,
                ?retry_in,
                "cannot resynchronize a service"
            );
            if let Some(node) = self.node.upgrade() {
                node.mesh.note_incident(IncidentKind::ServiceFailed, &self.name, &reason);
            }
            fail(format!("cannot resynchronize: {reason}"));
            sleep(retry_in).await;
        }
    }

    /// Runs the hooks, the innermost first.
    async fn run_resync_hooks(&self) -> Result<(), String> {
        // No plugin stops or changes during its hook.
        let _guard = self.change_lock.lock().await;
        for entry in self.entries().iter().rev().filter(|entry| entry.has(Hooks::RESYNC)) {
            let HostedPlugin { plugin, host } = &entry.hosted;
            let hook = async { plugin.resync(host).await.map_err(|error| format!("{error:#}")) };
            let result = if entry.is_started() {
                self.hook_scope().call(self.start_timeout, hook).await.flatten()
            } else {
                Err("it is not running".to_owned())
            };
            result.map_err(|reason| format!("the plugin `{}`: {reason}", entry.name()))?;
        }
        Ok(())
    }
}

/// Applies for the lease, and waits until it is open.
async fn open_tenure(lease: &Lease, fail: &impl Fn(String)) -> Arc<Tenure> {
    let mut states = lease.watch();
    lease.set_role(Some(Role::Serving));
    loop {
        if let Some(tenure) = lease.open_tenure() {
            return tenure;
        }
        if timeout(PATIENCE, states.changed()).await.is_err() {
            fail(format!("cannot resynchronize: {}", lease.obstacle()));
        }
    }
}

/// Gives up the lease after this time, unless no other node holds it, because the hooks would then run twice.
async fn leave_after(held: Option<(&Lease, Duration)>) -> Infallible {
    if let Some((lease, allowance)) = held {
        sleep(allowance).await;
        let mut states = lease.watch();
        states.wait_for(|state| state.view.holders.len() > 1).await.discard("it has the sender");
        lease.set_role(None);
    }
    pending().await
}
