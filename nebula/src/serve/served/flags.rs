//! The flags that close a service. Any flag rejects remote calls, and `accepts_local` lists the
//! exceptions for local ones. Several can be set at the same time.
//!
//! *Admitted work* is what a stopping node still finishes, such as running handlers. The local
//! calls that this work makes are *nested* calls.

use std::sync::atomic::Ordering::SeqCst;

use super::ServedService;
use crate::contract::context::current_service;
use crate::contract::info::is_internal_service;

/// The service accepts no calls, for example because it is not started, not ready or withdrawn.
const CLOSED: u8 = 1;
/// The service accepts no calls, because one of its plugins is stopped, or has failed to restart.
const SUSPENDED: u8 = 2;
/// The node is shutting down, and the service accepts only the local calls of admitted work.
const NESTED_ONLY: u8 = 4;
/// A plugin restarts, and the service accepts only the local calls of its own handlers.
const RESTARTING: u8 = 8;
/// Relaxes [`NESTED_ONLY`] to all local calls.
const ANY_LOCAL: u8 = 16;
/// The service must run its `resync` hooks before it accepts any call.
const STALE: u8 = 32;

impl ServedService {
    /// Whether the service currently rejects new calls.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.core.closed.load(SeqCst) != 0
    }

    /// Whether the service accepts a local call that is polled on this thread. `is_nested` says
    /// that admitted work makes the call. The backlog of a queue group is admitted work too.
    pub(crate) fn accepts_local(&self, is_nested: bool) -> bool {
        // A restart waits for the service's handlers, so these must not wait for the restart.
        let flags = self.core.closed.load(SeqCst);
        if flags & RESTARTING != 0 && current_service() != Some(self.info.service_name()) {
            return false;
        }

        // The patterns match exact values, so any further flag rejects the call.
        match flags & !RESTARTING {
            0 => true,
            NESTED_ONLY => is_nested || is_internal_service(self.info.service_name()),
            flags => flags == NESTED_ONLY | ANY_LOCAL,
        }
    }

    /// Whether a queued cast may start. It is admitted work, which a drain and a stop finish too.
    pub(crate) fn runs_queued_casts(&self) -> bool {
        let is_nested = true;
        self.accepts_local(is_nested)
            || (self.core.closed.load(SeqCst) == CLOSED && self.core.finishes_casts.load(SeqCst))
    }

    pub(in crate::serve) fn set_finishes_casts(&self, finishes_casts: bool) {
        self.core.finishes_casts.store(finishes_casts, SeqCst);
    }

    /// Rejects all but [nested calls](Self::accepts_local).
    pub(crate) fn restrict_to_admitted_work(&self) {
        self.set_flags(NESTED_ONLY);
        self.clear_flags(ANY_LOCAL);
    }

    /// Accepts all local calls again, after `restrict_to_admitted_work`. Other services keep
    /// `NESTED_ONLY`, which leaves their closing to the node's shutdown. A keyed service loses that
    /// flag, so that it can close earlier and drain.
    pub(crate) fn lift_restriction(&self) {
        if self.info.is_keyed() {
            self.clear_flags(NESTED_ONLY);
        } else if self.is_restricted_to_nested() {
            self.set_flags(ANY_LOCAL);
        }
    }

    pub(crate) fn is_restricted_to_nested(&self) -> bool {
        self.core.closed.load(SeqCst) & NESTED_ONLY != 0
    }

    /// Whether the service is closed, as opposed to [suspended](Self::suspend).
    pub(crate) fn is_fully_closed(&self) -> bool {
        self.core.closed.load(SeqCst) & CLOSED != 0
    }

    /// Whether a withdrawal has begun since the service was last advertised.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.core.is_withdrawn.load(SeqCst)
    }

    pub(in crate::serve) fn set_withdrawn(&self, is_withdrawn: bool) {
        self.core.is_withdrawn.store(is_withdrawn, SeqCst);
        self.notify_change();
    }

    /// Rejects new calls from now on.
    pub(crate) fn close(&self) {
        self.set_flags(CLOSED);
    }

    /// Accepts calls again.
    pub(crate) fn open(&self) {
        self.clear_flags(CLOSED);
    }

    /// Waits until the service is closed, or restricted to nested calls.
    pub(crate) async fn closed(&self) {
        self.wait_for_any(CLOSED | NESTED_ONLY).await;
    }

    /// Waits until the service is closed for nested calls too.
    pub(crate) async fn fully_closed(&self) {
        self.wait_for_any(CLOSED).await;
    }

    /// Closes the service for the restart of a plugin, until [`resume`](Self::resume) is called.
    pub(crate) fn begin_restart(&self) {
        self.set_flags(RESTARTING);
    }

    /// Rejects new calls until [`resume`](Self::resume) is called, whether the service is open or
    /// not. Calls that were already admitted may still start.
    pub(crate) fn suspend(&self) {
        self.set_flags(SUSPENDED);
    }

    /// Like [`suspend`](Self::suspend), but callers no longer wait for the restart.
    pub(crate) fn fail_restart(&self) {
        self.suspend();
        self.clear_flags(RESTARTING);
    }

    /// Accepts calls again, if the service is open.
    pub(crate) fn resume(&self) {
        self.clear_flags(SUSPENDED | RESTARTING);
    }

    pub(in crate::serve) fn set_stale(&self, is_stale: bool) {
        if is_stale { self.set_flags(STALE) } else { self.clear_flags(STALE) }
    }

    /// Whether a plugin has a `resync` hook.
    #[inline]
    pub(crate) fn resyncs(&self) -> bool {
        self.core.resyncs()
    }

    /// Returns the previous value.
    pub(in crate::serve) fn set_resyncs(&self, resyncs: bool) -> bool {
        self.core.resyncs.swap(resyncs, SeqCst)
    }

    pub(crate) fn set_awaits_readiness(&self, awaits_readiness: bool) {
        self.core.awaits_readiness.store(awaits_readiness, SeqCst);
    }

    /// Whether a change of a plugin has closed the service, so that a caller should wait for it.
    pub(crate) fn is_changing_plugins(&self) -> bool {
        self.core.closed.load(SeqCst) & RESTARTING != 0 || self.core.awaits_readiness.load(SeqCst)
    }

    fn set_flags(&self, flags: u8) {
        self.core.closed.fetch_or(flags, SeqCst);
        self.notify_change();
    }

    fn clear_flags(&self, flags: u8) {
        self.core.closed.fetch_and(!flags, SeqCst);
        self.notify_change();
    }

    fn notify_change(&self) {
        self.update_closing_signal();
        self.core.closing.notify_waiters();
    }

    async fn wait_for_any(&self, flags: u8) {
        loop {
            let changed = self.core.closing.notified();
            if self.core.closed.load(SeqCst) & flags != 0 {
                return;
            }
            changed.await;
        }
    }
}
