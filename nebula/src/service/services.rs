//! The services that run on a node, by name.

use std::sync::Arc;

use macula::sorted::SortedMap;
use macula::sync::Mutex;

use super::instance::{ServiceError, ServiceHandle};

/// A registry of services. A name is reserved from before its service starts until after the
/// service has stopped.
#[derive(Debug, Default)]
pub(crate) struct LocalServiceRegistry(Mutex<ServiceNames>);

#[derive(Debug, Default)]
struct ServiceNames {
    /// `None` while the service is being created.
    taken: SortedMap<Arc<str>, Option<ServiceHandle>>,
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
        if names.taken.contains_key(name) {
            return Err(ServiceError::NameTaken(Arc::clone(name)));
        }
        names.taken.insert(Arc::clone(name), None);
        Ok(NameReservation { services: self, name: Some(Arc::clone(name)) })
    }

    /// Releases a name.
    pub(crate) fn release(&self, name: &str) {
        let removed = self.0.lock().taken.remove(name);
        // The destructor may access this registry, so the lock is released first.
        drop(removed);
    }

    pub(crate) fn get(&self, name: &str) -> Option<ServiceHandle> {
        self.0.lock().taken.get(name)?.clone()
    }

    /// Returns all services, sorted by name.
    pub(crate) fn all(&self) -> Vec<ServiceHandle> {
        self.0.lock().taken.values().flatten().cloned().collect()
    }

    /// Refuses new services from now on, and returns the existing ones.
    pub(crate) fn close(&self) -> Vec<ServiceHandle> {
        let mut names = self.0.lock();
        names.closed = true;
        names.taken.values().flatten().cloned().collect()
    }

    /// Whether new services are refused.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().closed
    }
}

impl NameReservation<'_> {
    /// Registers the service under the reserved name. If the registry was closed meanwhile, the
    /// service is refused, so that none is missed during a shutdown.
    pub(crate) fn fill(mut self, service: ServiceHandle) -> Result<(), ServiceError> {
        let mut names = self.services.0.lock();
        if names.closed {
            drop(names);
            return Err(ServiceError::NodeStopped);
        }
        if let Some(name) = self.name.take() {
            names.taken.insert(name, Some(service));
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
