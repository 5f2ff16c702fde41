//! Runs the [`resync`](crate::plugin::Plugin::resync) hooks of a service, so that a provider that
//! misses a call to all nodes never serves its old state.
//!
//! A *provider* is a node that runs the service. It has a *doubt* when a stall or a partition may
//! have made it miss such a call. Other providers keep counting a lost provider until its *lease*
//! expires. Each invalidation of the local state begins a new *epoch*, and the state is *fresh*
//! once the hooks have succeeded in the current epoch. The service is *wanted* while nothing but a
//! resynchronization keeps it from serving.
//!
//! Each such service has two tasks: `watch_contact` detects doubts, and `keep_fresh` runs the
//! protocol once per epoch.
//!
//! # Protocol
//! A provider announces its [phase](ResyncPhase) in its record. To go from *idle* to *serving*, and
//! after each [doubt](crate::cluster::logic::contact), it closes its
//! [gate](crate::serve::admission::freshness), announces *loading*, waits until the other providers have that
//! record, waits for its running calls, runs the hooks, and opens the gate unless a new doubt has
//! arisen.
//!
//! A caller omits idle and lost providers, and sends a digest of the others. Each target is a
//! *witness*: if it knows of other providers that load, serve or still hold a lease, it lists them in
//! its reply, and the result is incomplete. So the caller's view needs no timing assumption, and the
//! caller may be hidden, new or stalled.
//!
//! # Proof sketch
//! Let the source of truth be written before a call whose result is complete. That call has a
//! witness W. Take a provider P that did not run the method. The caller did not count P as loading
//! or serving, since P would then have been a target or missing, so neither did W when the call
//! arrived. For W, P was therefore one of these:
//!
//! 1. **Idle, stopping or unknown, and in contact.** P's gate is closed, and its next load begins
//!    after W, or a provider that W lists, has its announcement, and so after the write.
//! 2. **Lost, with an expired lease.** Either P has stalled, which its gate sees on the clock before
//!    it admits a call, or P has lost W's side too. P doubts its state when the first node of that
//!    side returns or calls, by the same bounds that W keeps. Then case 1 applies. A W that has started
//!    since the loss takes the lease from the departures, which it fetches before it serves. If P
//!    knew no provider on that side, it waits for the uptime of the node that returns, and ignores a
//!    new process that has not served. W is not that process, and is itself case 3 if it appears.
//! 3. **Unknown, behind a partition.** W's first record shows P that W has served, also if W is
//!    loading again by then, which is a doubt.
//!
//! No method runs during a load, so a load cannot overwrite one: the call fails, and its result is
//! incomplete.
//!
//! # Limits
//! The hook's documentation has the limits and the timing assumptions.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::directory::standing::ResyncPhase;
use macula::{IncidentKind, Mesh};
use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::installed_plugin::InstalledPlugin;
use super::{Instance, any_has_hook};
use crate::cluster::logic::contact::DETECTION_SKEW;
use crate::serve::admission::freshness::{Freshness, Progress};
use crate::serve::plugin::Hooks;
use crate::serve::plugin::erased::HostedPlugin;
use crate::serve::settings::SectionId;
use crate::serve::supervisor::lifecycle::managed::{RESYNCHRONIZING, SERVICE};
use crate::serve::supervisor::lifecycle::{Meanwhile, NotReady};

/// The time in which a peer that has answered a ping lists this node and sees that it is loading.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The pause between two rounds of pings to the witnesses.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// The state of a service that has the hook. Dropping it aborts its tasks.
pub(super) struct Resync {
    freshness: Arc<Freshness>,
    _tasks: JoinSet<()>,
}

impl Instance {
    fn freshness(&self) -> Option<Arc<Freshness>> {
        self.resync.lock().as_ref().map(|resync| Arc::clone(&resync.freshness))
    }

    /// Starts or stops the resynchronization for these plugins, and returns the gate that they need.
    pub(super) fn resync_gate(
        self: &Arc<Self>,
        entries: &[Arc<InstalledPlugin>],
    ) -> Option<HostedPlugin> {
        let node = self.node.upgrade()?;
        let mesh = node.mesh.clone();
        if !any_has_hook(entries, &[Hooks::RESYNC]) || self.is_removed() {
            if self.resync.lock().take().is_some() {
                self.publish_phase(&mesh);
            }
            return None;
        }

        let mut resync = self.resync.lock();
        let resync = resync.get_or_insert_with(|| {
            let freshness = Arc::new(Freshness::new(&node, Arc::clone(&self.name)));
            // Separate tasks, so that a busy hook does not look like a stall of the node.
            let mut tasks = JoinSet::new();
            tasks.spawn(Arc::clone(self).watch_contact(mesh.clone(), freshness.clone()).boxed());
            tasks.spawn(Arc::clone(self).keep_fresh(mesh, freshness.clone()).boxed());
            Resync { freshness, _tasks: tasks }
        });
        Some(HostedPlugin { plugin: resync.freshness.clone(), host: self.host(SectionId::Service) })
    }

    /// Makes the hooks run before the next call.
    pub(super) fn invalidate_state(&self) {
        self.freshness().inspect(|freshness| freshness.update(Progress::invalidate));
    }

    /// Invalidates the state when the service is withdrawn. If the state is not fresh, the pending
    /// load has caused the withdrawal, and must not start over.
    pub(super) fn invalidate_fresh_state(&self) {
        if self.freshness().is_some_and(|freshness| freshness.progress().is_fresh) {
            self.invalidate_state();
        }
    }

    /// Takes the result of the `ready` hooks, and marks the service as wanted only if all have
    /// passed. If they have but the state is not fresh, returns that as the reason to be not ready.
    pub(super) fn with_resync_readiness(&self, not_ready: Vec<NotReady>) -> Vec<NotReady> {
        let Some(freshness) = self.freshness() else { return not_ready };
        freshness.update(|progress| {
            progress.is_wanted = not_ready.is_empty() && self.status_cell.status().accepts_calls();
        });

        let Progress { is_fresh, failure, .. } = freshness.progress();
        if is_fresh || !not_ready.is_empty() {
            return not_ready;
        }
        vec![NotReady::new(SERVICE, failure.unwrap_or_else(|| RESYNCHRONIZING.into()))]
    }

    /// Waits until the first resynchronization after the start has succeeded or failed once.
    pub(super) async fn first_resync(&self) {
        let Some(mut progress) = self.freshness().map(|gate| gate.watch()) else { return };
        let mut statuses = self.status_cell.watch();
        let is_decided = |progress: &Progress| {
            progress.phase() != ResyncPhase::Loading || progress.failure.is_some()
        };
        tokio::select! {
            _ = progress.wait_for(is_decided).map(drop) => {}
            _ = statuses.wait_for(|status| !status.accepts_calls()).map(drop) => {}
        }
        self.lifecycle().refresh(Meanwhile::Unchanged).await.discard("the service has stopped");
    }

    /// Announces the current phase in the node's record, if it has changed.
    fn publish_phase(&self, mesh: &Mesh) {
        // Locked meanwhile, so that an older phase cannot replace a newer one.
        let resync = self.resync.lock();
        let phase = resync.as_ref().map(|resync| resync.freshness.progress().phase());
        let has_changed = self.core().core().replace_resync_phase(phase) != phase;
        drop(resync);

        // A draining node has already withdrawn all its services.
        if has_changed
            && !mesh.is_draining()
            && let Err(error) = mesh.publish_replica_counts()
        {
            tracing::error!(
                target: "nebula::service::instance",
                service = %self.name,
                %error,
                "cannot announce the resynchronization of a service"
            );
        }
    }

    /// Looks for doubts with each new view or status, and every second. `Freshness::update` does
    /// the detection, before it applies its closure.
    async fn watch_contact(self: Arc<Self>, mesh: Mesh, freshness: Arc<Freshness>) {
        let mut views = mesh.watch_view();
        let mut statuses = self.status_cell.watch();
        loop {
            freshness.update(|state| state.is_wanted &= self.status_cell.status().accepts_calls());
            if let Some(failure) = freshness.progress().failure {
                mesh.note_incident(IncidentKind::ServiceFailed, &self.name, &failure);
            }
            tokio::select! {
                Ok(()) = views.changed() => {}
                Ok(()) = statuses.changed() => {}
                () = sleep_until(mesh.next_second()) => {}
            }
        }
    }

    /// Resynchronizes in each epoch in which the service is wanted. The next epoch cancels that.
    async fn keep_fresh(self: Arc<Self>, mesh: Mesh, freshness: Arc<Freshness>) {
        let mut changes = freshness.watch();
        loop {
            let Progress { epoch, is_wanted, .. } = freshness.progress();
            self.publish_phase(&mesh);
            tokio::select! {
                biased;
                _ = changes.wait_for(|progress| progress.epoch != epoch).map(drop) => {}
                _ = self.resync_in(epoch, &mesh, &freshness), if is_wanted => {}
            }
        }
    }

    /// Resynchronizes until the hooks succeed. Never returns, so that `keep_fresh` repeats it only
    /// in the next epoch.
    async fn resync_in(&self, epoch: u64, mesh: &Mesh, freshness: &Freshness) -> Infallible {
        let report = |result: Result<(), String>| {
            freshness.update(|progress| {
                if progress.epoch == epoch {
                    progress.is_fresh = result.is_ok();
                    progress.failure = result.err();
                }
            });
        };

        // The readiness check now fails. That withdraws the service, and asks its streams to end.
        self.lifecycle().refresh(Meanwhile::Unchanged).await.discard("the service has stopped");

        // Join before loading. If the other providers first saw this node when it already serves,
        // they would have a doubt and resynchronize.
        let mut joining = mesh.joining();
        while !mesh.has_joined() {
            if timeout(SETTLE_TIME, joining.changed()).await.is_err() {
                report(Err("cannot resynchronize: the node has not joined its cluster".into()));
            }
        }

        // As a witness, this node must also list providers that were lost before it started. It
        // learns of their leases from its peers' tables of departures.
        let inherit_leases = async {
            while !freshness.request_departures() {
                sleep(ANNOUNCE_INTERVAL).await;
            }
        };

        // The hooks wait for all calls, and a stream has no deadline.
        let end_streams = async {
            let core = self.core();
            if timeout(core.grace(), core.streams_ended()).await.is_err() {
                core.abort_streams().await;
            }
        };
        tokio::join!(announce(mesh, freshness), inherit_leases, end_streams);

        let mut backoff = RETRY_BACKOFF;
        while let Err(reason) = self.run_resync_hooks().await {
            let retry_in = backoff.next_delay();
            tracing::error!(
                target: "nebula::service::instance",
                service = %self.name,
                %reason,
                ?retry_in,
                "cannot resynchronize a service"
            );
            report(Err(format!("cannot resynchronize: {reason}")));
            sleep(retry_in).await;
        }
        report(Ok(()));
        self.publish_phase(mesh);
        self.lifecycle().refresh(Meanwhile::Unchanged).await.discard("the service has stopped");
        std::future::pending().await
    }

    /// Runs the hooks, the innermost first.
    async fn run_resync_hooks(&self) -> Result<(), String> {
        // A call from before the doubt could store what it has read then.
        let idle = timeout(self.start_timeout, self.core().idle()).await;
        idle.map_err(|_| "earlier calls are still running")?;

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

/// Sends this node's record to the other members, and waits until the witnesses list this node.
/// From then on, no call to all providers is complete without this node.
async fn announce(mesh: &Mesh, freshness: &Freshness) {
    // A hidden node, such as a leaf, is not a member, so no witness would list it.
    if mesh.is_hidden() {
        return;
    }

    // A witness that is still a member after this time has the record from other members.
    let reach_all = async {
        while !freshness.reach_witnesses(SETTLE_TIME).await {
            sleep(ANNOUNCE_INTERVAL).await;
        }
    };
    timeout(DETECTION_SKEW, reach_all).await.discard("see above");
    if mesh.view().nodes().len() > 1 {
        sleep(SETTLE_TIME).await;
    }
}
