//! Stores the status of one service. Its driver writes the status; all others read it.
//!
//! Guarantee: reading takes no lock. Calls do not read the status: the gates of the
//! [service](crate::service::served) admit or refuse them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::hooks::HookScope;
use super::status::{DesiredState, ServiceState, ServiceStatus};

/// The layout of the packed byte: three bits of `ServiceState`, then two of `DesiredState`.
const RUNNING: u8 = 0b111;
const ADMIN_AT: u8 = 3;

/// The status of one service.
pub(crate) struct StatusCell {
    packed: AtomicU8,
    current: ArcSwap<ServiceStatus>,
    watch: watch::Sender<Arc<ServiceStatus>>,
    /// Receives the old and the new status of each change.
    listener: Box<dyn Fn(Arc<ServiceStatus>, Arc<ServiceStatus>) + Send + Sync>,
}

impl StatusCell {
    /// Creates a cell with an initial status.
    pub(crate) fn new(
        status: ServiceStatus,
        listener: impl Fn(Arc<ServiceStatus>, Arc<ServiceStatus>) + Send + Sync + 'static,
    ) -> Self {
        let status = Arc::new(status);
        Self {
            packed: AtomicU8::new(pack(&status)),
            current: ArcSwap::new(Arc::clone(&status)),
            watch: watch::Sender::new(status),
            listener: Box::new(listener),
        }
    }

    /// Sets the status and notifies watchers and the listener.
    pub(crate) fn set(&self, status: Arc<ServiceStatus>) {
        self.packed.store(pack(&status), SeqCst);
        let old = self.current.swap(Arc::clone(&status));
        self.watch.send_replace(Arc::clone(&status));
        (self.listener)(old, status);
    }

    /// Returns the actual state.
    #[inline]
    pub(crate) fn running(&self) -> ServiceState {
        let number = self.packed.load(SeqCst) & RUNNING;
        ServiceState::ALL.get(usize::from(number)).copied().unwrap_or(ServiceState::Stopped)
    }

    /// Returns the requested state.
    #[inline]
    pub(crate) fn admin(&self) -> DesiredState {
        let number = self.packed.load(SeqCst) >> ADMIN_AT;
        DesiredState::ALL.get(usize::from(number)).copied().unwrap_or(DesiredState::Inactive)
    }

    /// Returns the complete status.
    pub(crate) fn status(&self) -> Arc<ServiceStatus> {
        self.current.load_full()
    }

    /// Watches the status. A slow receiver sees the latest status, not each one.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ServiceStatus>> {
        self.watch.subscribe()
    }

    /// The scope of the hooks of this service.
    pub(crate) fn hook_scope(&self) -> HookScope {
        HookScope(std::ptr::from_ref(self).addr())
    }
}

fn pack(status: &ServiceStatus) -> u8 {
    status.running as u8 | (status.admin as u8) << ADMIN_AT
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn all_reads_of_a_status_cell_return_the_last_stored_status() {
        // LC-19: the value read without a lock follows each transition.
        let fresh = ServiceStatus::fresh(SystemTime::UNIX_EPOCH);
        let cell = StatusCell::new(fresh.clone(), |_, _| {});
        let mut watch = cell.watch();
        for admin in DesiredState::ALL {
            for running in ServiceState::ALL {
                for draining in [false, true] {
                    let status = ServiceStatus { admin, running, draining, ..fresh.clone() };
                    cell.set(Arc::new(status.clone()));
                    assert_eq!((cell.admin(), cell.running()), (admin, running));
                    assert_eq!(*cell.status(), status);
                    assert!(watch.has_changed().unwrap());
                    assert_eq!(**watch.borrow_and_update(), status);
                }
            }
        }
    }
}
