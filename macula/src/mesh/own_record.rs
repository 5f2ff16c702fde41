//! Updates and publishes the local node's record, including its services.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use super::shared_key::SharedKeyVerdict;
use super::{Mesh, MeshInner};
use crate::directory::record::{NodeRecord, RecordError, ServiceRecord, SignedRecord};
use crate::directory::{MAX_RECORD_BYTES, MAX_SERVICES, credential};
use crate::error::ServeError;
use crate::membership::{MembershipInput, RecordVersionHint};
use crate::rpc::Service;
use crate::rpc::logic::service_table::ServiceTable;
use crate::wire::Message;

impl MeshInner {
    /// Changes the record of this node, and publishes it. If the new record is invalid, the old one
    /// is kept.
    pub(crate) fn update_record(&self, change: impl FnOnce(&mut NodeRecord)) {
        if let Err(error) = self.try_update_record(change) {
            tracing::error!(
                target: "macula::mesh::own_record",
                %error,
                "cannot publish this node's record"
            );
        }
    }

    /// Changes the record of this node, and publishes it.
    ///
    /// # Errors
    /// The record would exceed a limit. Nothing is changed.
    pub(crate) fn try_update_record(
        &self,
        change: impl FnOnce(&mut NodeRecord),
    ) -> Result<(), RecordError> {
        self.try_update_record_then(None, change, || ())
    }

    /// Like [`try_update_record`](Self::try_update_record), but also sets the `services`, and calls
    /// `then` after the record has been accepted and before it is published. The state of the node
    /// is locked meanwhile.
    ///
    /// Fails if the record would exceed a limit. In that case nothing is changed, and `then` is not
    /// called.
    fn try_update_record_then(
        &self,
        services: Option<Vec<ServiceRecord>>,
        change: impl FnOnce(&mut NodeRecord),
        then: impl FnOnce(),
    ) -> Result<(), RecordError> {
        if self.is_hidden {
            // A hidden node publishes no record.
            then();
            return Ok(());
        }
        let own = {
            let mut state = self.state();
            let old = state.own.record();
            let mut record = old.with_services(services.unwrap_or_else(|| old.services.clone()));
            change(&mut record);
            credential::embed(&self.trust.policy.load().credential, &mut record.services);
            record.version += 1;
            let sealed = SignedRecord::seal(record, self.realm_tag, |bytes| self.key.sign(bytes))?;
            state.own = sealed.clone();
            let own = sealed.bytes().clone();
            state.replica.insert(sealed, Instant::now().into_std());
            state.changed = Instant::now();
            state.stale.insert(self.me().id);
            then();
            own
        };
        self.publish();
        self.announce();
        for channel in self.channels() {
            let _ = self.send_counted(&channel.link, Message::Record(own.clone()));
        }
        Ok(())
    }

    /// Gossips a hint of this node's latest record version.
    pub(crate) fn announce(&self) {
        let (incarnation, version) = self.state().own.record().stamp();
        let hint = RecordVersionHint { node: self.me().id, incarnation, version };
        self.membership.send_detached(MembershipInput::Announce(hint));
    }

    /// Handles a received record of this node that appears newer than the current record, for
    /// example after the clock was set back. It may be from an earlier run, or be the final record
    /// of this run. The node continues with a higher incarnation.
    pub(super) fn raise_incarnation(&self, theirs: &NodeRecord) {
        let ours = self.state().own.record().clone();
        if theirs.stamp() > ours.stamp() {
            let verdict = {
                let mut detector = self.shared_key.lock();
                if !theirs.needs_relay() && theirs.addr() != ours.addr() {
                    detector.suspect = theirs.addr();
                }
                detector.last_record = theirs.addrs.first().map(|at| (*at, theirs.name.clone()));
                detector.judge(theirs.addrs != ours.addrs, Instant::now())
            };
            match verdict {
                SharedKeyVerdict::EarlierRun => {
                    tracing::warn!(
                        target: "macula::mesh::own_record",
                        "other nodes have a newer record of this node than the local record"
                    );
                }
                verdict => {
                    if let Some(addr) = theirs.addrs.first() {
                        self.report_shared_key(*addr);
                    }
                    if verdict == SharedKeyVerdict::Yield {
                        return;
                    }
                }
            }
            let incarnation = theirs.incarnation.saturating_add(1);
            self.update_record(|record| record.incarnation = incarnation);
            // Other nodes rely on the record, so the membership generation must match it.
            self.membership.send_detached(MembershipInput::RaiseGeneration(incarnation));
        }
    }
}

/// Maximum size of a record without its services, in bytes.
const MAX_BYTES_WITHOUT_SERVICES: usize = 8 << 10;

impl Mesh {
    /// Adds a service to the running node. If the service is advertised, other nodes receive it
    /// immediately in a new version of the node's record. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// The node already has a service of that name or a method with the same wire id, or the record
    /// would exceed a limit if all services were advertised. Nothing is changed.
    pub fn serve(&self, mut service: Service) -> Result<(), ServeError> {
        set_start_time(&mut service);
        self.0.change_services(|services| {
            services.push(Arc::new(service));
            Ok(())
        })
    }

    /// Batches service changes: defers publishing them until the returned guard is dropped.
    /// Otherwise each change costs a signature over all services, and a message to each peer.
    pub fn hold_services(&self) -> HeldServices {
        self.0.service_holds.fetch_add(1, Ordering::SeqCst);
        HeldServices(self.clone())
    }

    /// Removes the named service and publishes the change. Returns false if there is no such
    /// service. In-flight calls continue, and later calls are rejected as not executed. Must be
    /// called within a Tokio runtime.
    pub fn remove_service(&self, name: &str) -> bool {
        // Removing a service cannot make the record exceed a limit.
        let removed = self.0.change_services(|services| {
            let at = position(services, name)?;
            services.remove(at);
            Ok(())
        });
        removed.is_ok()
    }

    /// Sets whether the node's record lists this service, and publishes the record. The service
    /// accepts calls either way, unless its handler rejects them. Must be called within a Tokio
    /// runtime.
    ///
    /// # Errors
    /// The node has no such service, or the record would exceed a limit. Nothing is changed.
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
    /// Atomically changes the service list and this node's record.
    fn change_services(
        &self,
        change: impl FnOnce(&mut Vec<Arc<Service>>) -> Result<(), ServeError>,
    ) -> Result<(), ServeError> {
        // The handler of a removed service is application code, and may re-enter this function when
        // dropped. So values that contain handlers are dropped after the lock is released.
        let (mut services, old, next, mut before);
        let _turn = self.changing_services.lock();
        services = self.server.services.load().services().to_vec();
        change(&mut services)?;
        old = self.server.services.load_full();
        let grows = services.len() > old.services().len();
        if grows && self.is_hidden {
            return Err(ServeError::Hidden);
        }
        next = Arc::new(old.with(&services)?);
        if grows {
            self.has_room(&next)?;
        }
        before = None;
        let mut replace = || before = Some(self.server.services.swap(next.clone()));
        let is_same = advertised(&old).eq(advertised(&next));
        if is_same || self.service_holds.load(Ordering::SeqCst) > 0 {
            replace();
            return Ok(());
        }
        let records = next.records();
        if self.lists(&records) {
            replace();
            return Ok(());
        }
        // Install the service before publishing it.
        self.try_update_record_then(Some(records), |_| (), replace)?;
        Ok(())
    }

    /// Whether the record has exactly these services, apart from the credential.
    fn lists(&self, records: &[ServiceRecord]) -> bool {
        let state = self.state();
        state.own.record().services.iter().filter(|it| !credential::is_part(it)).eq(records)
    }

    /// Checks that all these services fit into the record, advertised or not, so that each can be
    /// advertised later.
    fn has_room(&self, table: &ServiceTable) -> Result<(), ServeError> {
        let services = table.services();
        if services.len() <= MAX_SERVICES - credential::MAX_SERVICES
            && table.size() <= MAX_RECORD_BYTES - MAX_BYTES_WITHOUT_SERVICES - credential::MAX_BYTES
        {
            return Ok(());
        }
        let mut records = services.iter().map(|service| service.record()).collect();
        credential::embed(&self.trust.policy.load().credential, &mut records);
        let mut record = self.state().own.record().with_services(records);
        // Assume the worst case: the version with the longest encoding.
        record.version = u64::MAX;
        record.encode()?;
        Ok(())
    }
}

/// A guard that defers publishing service changes: see [`Mesh::hold_services`].
#[derive(Debug)]
#[must_use = "the changes are published as soon as this guard is dropped"]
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
        if !inner.lists(&records) {
            inner.update_record(|record| record.services = records);
        }
    }
}

/// Pointers to the services that the record lists. A changed service has a new pointer.
fn advertised(table: &ServiceTable) -> impl Iterator<Item = *const Service> {
    table.services().iter().filter(|service| service.advertised).map(Arc::as_ptr)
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
