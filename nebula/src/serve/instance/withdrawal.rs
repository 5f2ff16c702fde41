//! Advertises a service, withdraws it, and aborts the streams that outlast its stop.
//!
//! A withdrawal closes the service and removes it from the directory. A service with a
//! [`WithdrawalHook`] delays both while only this node can run the calls for which its running
//! methods wait. Meanwhile, it must reject all other calls itself. Exclusive keyed services have
//! such a hook.

use std::sync::atomic::Ordering::SeqCst;

use super::{Instance, ServiceError, ServiceHandle};
use crate::contract::info::is_internal_service;

/// An extension of a service. Makes the service reject new work, and returns whether it must stay
/// reachable. Once that ends, the service calls [`ServiceHandle::continue_withdrawal`].
pub(crate) struct WithdrawalHook(pub(crate) Box<dyn Fn() -> bool + Send + Sync>);

impl Instance {
    /// Opens the service and lists it in the directory. This cancels a pending withdrawal.
    pub(super) fn open_and_advertise(&self) {
        let core = self.core();
        let mut is_withdrawal_pending = self.is_withdrawal_pending.lock();
        *is_withdrawal_pending = false;
        core.set_withdrawn(false);
        core.open();

        // During a shutdown, a service may stay open for the local calls of admitted work, but it
        // is not advertised.
        let is_restricted = core.is_restricted_to_nested();
        let is_node_stopping = self.node.upgrade().is_some_and(|node| node.services.is_closed());
        if self.is_removed() || (is_node_stopping && !is_restricted) {
            // The service or its node is being removed: the gate stays closed.
            core.close();
            return;
        }
        self.set_advertised(!is_restricted);
        drop(is_withdrawal_pending);
        self.notify_node();
    }

    /// Marks a withdrawal as pending, and completes it unless the hook delays it.
    pub(super) fn begin_withdrawal(&self) {
        self.invalidate_fresh_state();
        self.core().set_withdrawn(true);
        *self.is_withdrawal_pending.lock() = true;
        if !self.continue_withdrawal() {
            self.notify_node();
        }
    }

    /// Waits until the node's shutdown closes the service, because admitted work may still call it.
    /// A service does not wait if it has failed, or if its calls have outlasted a shorter grace period
    /// of its own: its stop hooks may be what ends them.
    pub(super) async fn wait_for_barrier(&self) {
        let core = self.core();
        let has_own_grace = self.node.upgrade().is_some_and(|node| core.grace() < node.grace);
        let is_overdue = has_own_grace && core.load() > 0;
        if self.is_closed_by_shutdown() && !is_overdue && self.status_cell.status().error.is_none()
        {
            core.fully_closed().await;
        }
    }

    /// Completes the pending withdrawal, if any, and returns whether it did. The hook can delay it
    /// only while the service is not closed yet.
    pub(super) fn continue_withdrawal(&self) -> bool {
        let core = self.core();
        let mut is_pending = self.is_withdrawal_pending.lock();
        let is_delayed = || self.extensions.get::<WithdrawalHook>().is_some_and(|hook| hook.0());
        if !*is_pending || (!core.is_fully_closed() && is_delayed()) {
            return false;
        }

        *is_pending = false;
        if !self.is_closed_by_shutdown() {
            core.close();
        }
        self.set_advertised(false);
        drop(is_pending);
        self.notify_node();
        true
    }

    /// Advertises or withdraws the service in the cluster.
    pub(super) fn set_advertised(&self, is_advertised: bool) {
        let Some(node) = self.node.upgrade() else { return };
        // A draining node has withdrawn all its services.
        if !self.global || node.mesh.is_draining() {
            return;
        }
        if let Err(error) = node.mesh.set_advertised(&self.name, is_advertised) {
            tracing::error!(
                target: "nebula::service::instance",
                service = %self.name,
                %error,
                "cannot announce or withdraw a service"
            );
        }
    }

    /// Aborts the streams that are still open when the plugins must stop, and records them for the
    /// result of the stop or of the node's shutdown.
    pub(super) async fn abort_streams(&self) {
        let count = self.core().abort_streams().await;
        self.aborted_streams.store(count, SeqCst);
        if let Some(node) = self.node.upgrade().filter(|node| node.services.is_closed())
            && !is_internal_service(&self.name)
        {
            node.unfinished.report_aborted_streams(&self.name, count);
        }
    }

    /// Fails if the latest stop has aborted streams that no earlier call has reported.
    pub(super) fn check_aborted_streams(&self) -> Result<(), ServiceError> {
        match self.aborted_streams.swap(0, SeqCst) {
            0 => Ok(()),
            count => Err(ServiceError::StreamsAborted(count)),
        }
    }
}

impl ServiceHandle {
    /// Completes a withdrawal that the [`WithdrawalHook`] no longer delays.
    pub(crate) fn continue_withdrawal(&self) {
        self.instance.continue_withdrawal();
    }
}
