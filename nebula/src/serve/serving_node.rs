//! The node state that services share, and the registry of local services by name.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use macula::Mesh;
use nebula_util::sync::Mutex;
use nebula_util::task::Process;
use tokio::sync::watch;
use tokio::time::Instant;

use super::admission::admitted::AdmittedWork;
use super::instance::{ServiceError, ServiceHandle};
use super::replica_count::ReplicaCount;
use super::slot::ServiceSlots;
use super::unfinished::UnfinishedWork;
use crate::cluster::callers::CallerDirectory;
use crate::cluster::live::LiveCluster;
use crate::contract::info::by_name::ContractRegistry;
use crate::lease::registry::Leases;
use crate::observe::WorkLog;
use crate::serve::events::ServiceEventBus;

/// The state that all services of a node share. The node owns it. A service must not keep it, since
/// that would keep the node alive.
pub(crate) struct ServingNode {
    pub(crate) mesh: Mesh,
    pub(crate) live: Arc<LiveCluster>,
    pub(crate) leases: Arc<Leases>,
    /// The slots in which calls look up the services.
    pub(crate) slots: Arc<ServiceSlots>,
    /// The contracts of services and clients.
    pub(crate) contracts: Arc<ContractRegistry>,
    pub(crate) work: Arc<WorkLog>,
    /// The services of this node, by name.
    pub(crate) services: LocalServiceRegistry,
    /// Notified whenever a service of this node changes.
    pub(crate) changes: watch::Sender<()>,
    /// The event bus for changes of services.
    pub(crate) events: Arc<ServiceEventBus>,
    /// The callers of exported services.
    pub(crate) callers: CallerDirectory,
    pub(crate) admitted: AdmittedWork,
    pub(crate) unfinished: UnfinishedWork,
    pub(crate) grace: Duration,
    /// The end of the grace period, once the shutdown has stopped admitting work.
    pub(crate) grace_deadline: OnceLock<Instant>,
    pub(crate) has_overload_protection: bool,
    /// The replica count of services that declare none.
    pub(crate) replicas: ReplicaCount,
    /// The node itself, for plugins that need it.
    pub(crate) node: OnceLock<Weak<dyn Any + Send + Sync>>,
    pub(crate) process: Process,
}

impl ServingNode {
    /// Reserves a name for a service.
    pub(crate) fn reserve(&self, name: &Arc<str>) -> Result<NameReservation<'_>, ServiceError> {
        if self.mesh.is_draining() {
            Err(ServiceError::NodeStopped)
        } else {
            self.services.reserve(name)
        }
    }

    /// Reports a change of a service of this node.
    pub(crate) fn service_changed(&self) {
        self.changes.send_replace(());
    }
}

/// A registry of services. A name is reserved from before its service starts until after the
/// service has stopped.
#[derive(Debug, Default)]
pub(crate) struct LocalServiceRegistry(Mutex<ServiceNames>);

#[derive(Debug, Default)]
struct ServiceNames {
    /// `None` while the service is being created.
    reserved: BTreeMap<Arc<str>, Option<ServiceHandle>>,
    /// The node is shutting down, and accepts no new services.
    closed: bool,
}

/// A reserved name for a service that is being created. Dropping it releases the name.
#[derive(Debug)]
pub(crate) struct NameReservation<'s> {
    services: &'s LocalServiceRegistry,
    name: Option<Arc<str>>,
}

impl LocalServiceRegistry {
    /// Reserves a name.
    pub(crate) fn reserve(&self, name: &Arc<str>) -> Result<NameReservation<'_>, ServiceError> {
        let mut names = self.0.lock();
        if names.closed {
            return Err(ServiceError::NodeStopped);
        }
        if names.reserved.contains_key(name) {
            return Err(ServiceError::NameTaken(Arc::clone(name)));
        }
        names.reserved.insert(Arc::clone(name), None);
        Ok(NameReservation { services: self, name: Some(Arc::clone(name)) })
    }

    /// Releases a name.
    pub(crate) fn release(&self, name: &str) {
        let removed = self.0.lock().reserved.remove(name);
        // The destructor may access this registry, so the lock is released first.
        drop(removed);
    }

    pub(crate) fn get(&self, name: &str) -> Option<ServiceHandle> {
        self.0.lock().reserved.get(name)?.clone()
    }

    /// Returns all services, sorted by name.
    pub(crate) fn all(&self) -> Vec<ServiceHandle> {
        self.0.lock().reserved.values().flatten().cloned().collect()
    }

    /// Rejects new services from now on, and returns the existing ones.
    pub(crate) fn close(&self) -> Vec<ServiceHandle> {
        let mut names = self.0.lock();
        names.closed = true;
        names.reserved.values().flatten().cloned().collect()
    }

    /// Whether new services are rejected.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().closed
    }
}

impl NameReservation<'_> {
    /// Registers the service under the reserved name. If the registry was closed meanwhile, the
    /// service is rejected, so that a shutdown misses no service.
    pub(crate) fn register(mut self, service: ServiceHandle) -> Result<(), ServiceError> {
        let mut names = self.services.0.lock();
        if names.closed {
            drop(names);
            return Err(ServiceError::NodeStopped);
        }
        if let Some(name) = self.name.take() {
            names.reserved.insert(name, Some(service));
        }
        Ok(())
    }
}

impl Drop for NameReservation<'_> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            self.services.release(name);
        }
    }
}
