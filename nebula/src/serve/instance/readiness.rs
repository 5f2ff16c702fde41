//! Runs the `ready` hooks of a service's plugins.
//!
//! A late check is not a failed check: a plugin keeps its last result until its hook returns or
//! times out. Otherwise one stall of a shared dependency would withdraw all replicas together. Each
//! plugin has its own periodic check, so that a late hook does not hide the failure of another.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use macula::IncidentKind;
use tokio::time::Instant;

use super::Instance;
use super::installed_plugin::InstalledPlugin;
use crate::serve::plugin::Hooks;
use crate::serve::plugin::erased::HostedPlugin;
use crate::serve::supervisor::lifecycle::NotReady;

/// After this time, a check has failed.
const READY_HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, a pending check is logged and recorded as an incident.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

type CheckResult = Result<(), String>;

/// The periodic readiness checks of one plugin.
#[derive(Default)]
pub(super) struct ReadyState {
    /// `None` until a check of the running plugin has finished.
    last: Option<CheckResult>,
    /// The start of the pending check. Its future holds the only strong reference, so a check that
    /// is cancelled no longer counts as pending.
    pending_since: Weak<Instant>,
    /// Whether the pending check has been logged as overdue.
    is_overdue: bool,
}

impl ReadyState {
    pub(super) fn forget(&mut self) {
        self.last = None;
    }

    fn last_or(&self, reason: impl Into<String>) -> CheckResult {
        self.last.clone().unwrap_or_else(|| Err(reason.into()))
    }
}

impl Instance {
    /// Calls all hooks. The last periodic check stands in for a hook that exceeds `timeout`.
    pub(super) async fn check_readiness_now(&self, timeout: Duration) -> Vec<NotReady> {
        let entries = self.with_ready_hook();
        let checks = entries.iter().map(|entry| {
            let check = tokio::time::timeout(timeout, self.call_ready_hook(entry));
            let last =
                move || entry.readiness.lock().last_or(format!("timed out after {timeout:?}"));
            check.map(move |result| result.unwrap_or_else(|_| last())).boxed()
        });
        not_ready(&entries, join_all(checks).await)
    }

    /// Calls the hooks that have no check pending, and then returns the last results of all.
    pub(super) async fn check_readiness_periodically(&self) -> Vec<NotReady> {
        let entries = self.with_ready_hook();
        join_all(entries.iter().map(|entry| self.check_unless_pending(entry).boxed())).await;

        let last =
            entries.iter().map(|entry| entry.readiness.lock().last_or("has not answered yet"));
        not_ready(&entries, last.collect())
    }

    /// Calls the hook and stores its result. If an earlier call is still pending, this only reports
    /// that call once it is overdue. A call that is cancelled leaves the last result.
    async fn check_unless_pending(&self, entry: &InstalledPlugin) {
        let pending_since = entry.readiness.lock().pending_since.upgrade();
        if let Some(since) = pending_since {
            return self.report_if_overdue(entry, since.elapsed());
        }

        let since = Arc::new(Instant::now());
        entry.readiness.lock().pending_since = Arc::downgrade(&since);
        let result = tokio::select! {
            biased;
            () = entry.cancel_check.notified() => None,
            result = self.call_ready_hook(entry) => Some(result),
        };

        let mut state = entry.readiness.lock();
        let last = result.or_else(|| state.last.take());
        *state = ReadyState { last, ..ReadyState::default() };
    }

    fn report_if_overdue(&self, entry: &InstalledPlugin, pending_for: Duration) {
        let Some(node) = self.node.upgrade().filter(|_| pending_for >= OVERDUE_AFTER) else {
            return;
        };
        let (plugin, seconds) = (entry.name(), pending_for.as_secs());
        let detail = format!("the plugin `{plugin}` has not answered for {seconds} s");
        node.mesh.note_incident(IncidentKind::ReadinessOverdue, &self.name, &detail);

        if !std::mem::replace(&mut entry.readiness.lock().is_overdue, true) {
            tracing::warn!(
                target: "nebula::service::instance",
                service = %self.name,
                %plugin,
                timeout = ?READY_HOOK_TIMEOUT,
                "readiness check is overdue; its last result applies until it times out"
            );
        }
    }

    fn call_ready_hook<'a>(&self, entry: &'a InstalledPlugin) -> BoxFuture<'a, CheckResult> {
        let HostedPlugin { plugin, host } = &entry.hosted;
        let hook = self.hook_scope().call(READY_HOOK_TIMEOUT, async { plugin.ready(host).await });
        hook.map(Result::flatten).boxed()
    }

    fn with_ready_hook(&self) -> Vec<Arc<InstalledPlugin>> {
        self.entries().into_iter().filter(|entry| entry.has(Hooks::READY)).collect()
    }
}

/// Returns the plugins whose check has failed. `results` has the order of `entries`.
fn not_ready(entries: &[Arc<InstalledPlugin>], results: Vec<CheckResult>) -> Vec<NotReady> {
    let checks = entries.iter().zip(results);
    checks
        .filter_map(|(entry, result)| Some(NotReady::new(Arc::clone(entry.name()), result.err()?)))
        .collect()
}
