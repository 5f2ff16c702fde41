//! The state of a node that its services share.

use std::any::Any;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use macula::Mesh;
use tokio::sync::watch;

use super::contracts::ContractRegistry;
use super::instance::ServiceError;
use super::services::{LocalServiceRegistry, NameReservation};
use super::slot::ServiceSlots;
use crate::cluster::callers::CallerDirectory;
use crate::service::events::ServiceEventBus;

/// The state that all services of a node share. The node owns it. A service must not keep it, since
/// that would keep the node alive.
pub(crate) struct ServingNode {
    pub(crate) mesh: Mesh,
    /// The slots in which calls look up the services.
    pub(crate) slots: Arc<ServiceSlots>,
    /// The contracts of services and clients.
    pub(crate) contracts: Arc<ContractRegistry>,
    /// The services of this node, by name.
    pub(crate) services: LocalServiceRegistry,
    /// Notified whenever a service of this node changes.
    pub(crate) changes: watch::Sender<()>,
    /// The event bus for changes of services.
    pub(crate) events: Arc<ServiceEventBus>,
    /// The callers of exported services.
    pub(crate) callers: CallerDirectory,
    pub(crate) grace: Duration,
    /// The node itself, for plugins that need it.
    pub(crate) node: OnceLock<Weak<dyn Any + Send + Sync>>,
}

impl ServingNode {
    /// Reserves a name for a service.
    pub(crate) fn reserve(&self, name: &Arc<str>) -> Result<NameReservation<'_>, ServiceError> {
        match self.mesh.is_draining() {
            true => Err(ServiceError::NodeStopped),
            false => self.services.reserve(name),
        }
    }

    /// Reports a change of a service of this node.
    pub(crate) fn service_changed(&self) {
        self.changes.send_replace(());
    }
}
