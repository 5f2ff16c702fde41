//! Advertises a service, withdraws it, and aborts the streams that outlast its stop.

use std::sync::atomic::Ordering::SeqCst;

use super::{Instance, ServiceError};
use crate::contract::info::is_internal_service;

impl Instance {
    /// Opens the service and lists it in the directory.
    pub(super) fn open_and_advertise(&self) {
        let core = self.core();
        let listing = self.listing_lock.lock();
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
        drop(listing);
        self.notify_node();
    }

    /// Closes the service, and removes it from the directory.
    pub(super) fn close_and_withdraw(&self) {
        self.invalidate_fresh_state();
        let listing = self.listing_lock.lock();
        self.core().set_withdrawn(true);
        if !self.is_closed_by_shutdown() {
            self.core().close();
        }
        self.set_advertised(false);
        drop(listing);
        self.notify_node();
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
