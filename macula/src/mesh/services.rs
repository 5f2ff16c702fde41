use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use super::{Mesh, MeshInner};
use crate::directory::{MAX_RECORD_BYTES, MAX_SERVICES, NodeRecord};
use crate::error::ServeError;
use crate::rpc::Service;
use crate::rpc::services::ServiceTable;

/// The most bytes of a record without its services.
const MAX_BYTES_WITHOUT_SERVICES: usize = 8 << 10;

impl Mesh {
    /// Offers one more service from now on. If it is advertised, other nodes receive it at once in
    /// a new version of the node's record. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// The node has a service of that name, or a method with the same wire id, or the record would
    /// exceed a limit if all services were advertised. Nothing has changed then.
    pub fn serve(&self, mut service: Service) -> Result<(), ServeError> {
        set_start_time(&mut service);
        self.0.change_services(|services| {
            services.push(Arc::new(service));
            Ok(())
        })
    }

    /// Delays the publication of changes to the services until the returned value is dropped.
    /// Otherwise each change costs a signature over all services, and a message to each peer.
    pub fn hold_services(&self) -> HeldServices {
        self.0.service_holds.fetch_add(1, Ordering::SeqCst);
        HeldServices(self.clone())
    }

    /// Stops offering the service of this name, and publishes that. Returns false if there is no
    /// such service. Its running calls continue, and later ones are refused as not executed. Must
    /// be called within a Tokio runtime.
    pub fn remove_service(&self, name: &str) -> bool {
        // Without a service the record remains within all limits.
        let removed = self.0.change_services(|services| {
            let at = position(services, name)?;
            services.remove(at);
            Ok(())
        });
        removed.is_ok()
    }

    /// Sets whether the node's record contains this service, and publishes the record. The service
    /// accepts calls in both cases, unless its handler refuses them. Must be called within a Tokio
    /// runtime.
    ///
    /// # Errors
    /// The node has no such service, or the record would exceed a limit. Nothing has changed then.
    pub fn set_advertised(&self, name: &str, advertised: bool) -> Result<(), ServeError> {
        self.0.change_services(|services| {
            let at = position(services, name)?;
            if let Some(service) = services.get_mut(at) {
                *service = Arc::new(Service::clone(service).advertised(advertised));
            }
            Ok(())
        })
    }
}

impl MeshInner {
    /// Changes the list of services together with the record of this node, or neither.
    fn change_services(
        &self,
        change: impl FnOnce(&mut Vec<Arc<Service>>) -> Result<(), ServeError>,
    ) -> Result<(), ServeError> {
        // The handler of a removed service belongs to the application, and may call this function
        // when it is dropped. So values that contain handlers are dropped after the lock.
        let (mut services, next, mut before);
        let _turn = self.changing_services.lock();
        services = self.server.services.load().services().to_vec();
        change(&mut services)?;
        let grows = services.len() > self.server.services.load().services().len();
        if grows && self.is_hidden {
            return Err(ServeError::Hidden);
        }
        next = Arc::new(self.server.services.load().with(&services)?);
        if grows {
            self.has_room(&next)?;
        }
        before = None;
        let mut replace = || before = Some(self.server.services.swap(next.clone()));
        if self.service_holds.load(Ordering::SeqCst) > 0 {
            replace();
            return Ok(());
        }
        let records = next.records();
        if self.state().own.record().services == records {
            replace();
            return Ok(());
        }
        // The service is available before it is published.
        self.try_update_record_then(|record| record.services = records, replace)?;
        Ok(())
    }

    /// Checks that the record has room for all of these services, advertised or not, so that each
    /// can be advertised later.
    fn has_room(&self, table: &ServiceTable) -> Result<(), ServeError> {
        let services = table.services();
        if services.len() <= MAX_SERVICES
            && table.size() <= MAX_RECORD_BYTES - MAX_BYTES_WITHOUT_SERVICES
        {
            return Ok(());
        }
        let mut record = NodeRecord::clone(self.state().own.record());
        record.services = services.iter().map(|service| service.record()).collect();
        // This is the longest encoded version.
        record.version = u64::MAX;
        record.encode()?;
        Ok(())
    }
}

/// Delays the publication of changes to services: see [`Mesh::hold_services`].
#[derive(Debug)]
#[must_use = "the changes are told as soon as this is dropped"]
pub struct HeldServices(Mesh);

impl Drop for HeldServices {
    fn drop(&mut self) {
        let inner = &self.0.0;
        let _turn = inner.changing_services.lock();
        let is_last = inner.service_holds.fetch_sub(1, Ordering::SeqCst) == 1;
        if !is_last || inner.stop.is_cancelled() {
            return;
        }
        let records = inner.server.services.load().records();
        if inner.state().own.record().services != records {
            inner.update_record(|record| record.services = records);
        }
    }
}

fn position(services: &[Arc<Service>], name: &str) -> Result<usize, ServeError> {
    let at = services.iter().position(|service| service.name == name);
    at.ok_or_else(|| ServeError::UnknownService(name.to_owned()))
}

/// Sets the start time of a service to the current time, unless it is already set.
pub(super) fn set_start_time(service: &mut Service) {
    if service.started == 0 {
        service.started = now_ms();
    }
}

/// Returns the milliseconds since the Unix epoch.
pub(super) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
