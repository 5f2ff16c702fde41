//! Updates and publishes the local node's record, including its services.
//!
//! The *record* is the node's signed directory entry. Of two records of a node, peers keep the one
//! with the higher `(incarnation, version)`. Each update raises the version, signs the record,
//! sends it to the connected peers, and gossips a hint of the new version to the others.
//!
//! The record's list of services must match the *service table*, in which incoming calls look up
//! their methods, so `change_services` changes both.
//!
//! A hidden node publishes no record. If it is a leaf, its hub is told about its services instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use nebula_util::sync::Mutex;
use rustls::sign::SigningKey;
use tokio::sync::Notify;

use super::Mesh;
use super::base::Core;
use super::base::cluster::Cluster;
use super::base::connections::Connections;
use super::base::join_status::JoinStatus;
use super::base::local::LocalNode;
use super::base::reporter::Reporter;
use super::base::shared_key::DuplicateKeyVerdict;
use crate::directory::record::{NodeRecord, RecordError, SignedRecord};
use crate::directory::{MAX_RECORD_BYTES, MAX_SERVICES};
use crate::error::ServeError;
use crate::identity::{SecretKey, crypto};
use crate::join::isolation::Isolation;
use crate::membership::{MembershipInput, RecordVersionHint};
use crate::rpc::Service;
use crate::rpc::logic::service_table::ServiceTable;
use crate::wire::Message;

/// Signs this node's record, and keeps it consistent with the service table.
pub(crate) struct RecordPublisher {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    connections: Arc<Connections>,
    key: Arc<dyn SigningKey>,
    /// Notified instead of publishing a record, if this node is hidden.
    pub(crate) leaf_changed: Notify,
    /// Held across each read-modify-write of the service table.
    services_lock: Mutex<()>,
    /// While nonzero, service changes are not published to other nodes.
    service_holds: AtomicUsize,
}

impl RecordPublisher {
    pub(crate) fn new(core: &Core, key: SecretKey) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            reporter: core.reporter.clone(),
            connections: core.connections.clone(),
            key: key.signing_key(),
            leaf_changed: Notify::new(),
            services_lock: Mutex::default(),
            service_holds: AtomicUsize::default(),
        })
    }

    /// Signs with the node's identity key.
    pub(crate) fn sign(&self, message: &[u8]) -> [u8; 64] {
        crypto::sign(&*self.key, message)
    }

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
        self.try_update_record_then(change, || ())
    }

    /// Like [`try_update_record`](Self::try_update_record), but calls `before_publish` after the
    /// record has been accepted and before it is published, while the cluster state is locked.
    ///
    /// Fails if the record would exceed a limit. In that case nothing is changed, and
    /// `before_publish` is not called.
    fn try_update_record_then(
        &self,
        change: impl FnOnce(&mut NodeRecord),
        before_publish: impl FnOnce(),
    ) -> Result<(), RecordError> {
        if self.local.is_hidden() {
            // A hidden node publishes no record.
            before_publish();
            self.leaf_changed.notify_one();
            return Ok(());
        }

        let encoded = {
            let mut state = self.cluster.state();
            let mut record = NodeRecord::clone(state.local_record().record());
            change(&mut record);

            // These fields follow the node's current state, whatever the old record had.
            record.optional.is_searching = self.join_status.is_searching();
            record.optional.is_provisional = self.join_status.is_provisional();
            self.local.trust.policy.load().declare_in(&mut record);
            record.version += 1;
            let signed_record =
                SignedRecord::sign(record, self.local.realm_tag, |bytes| self.sign(bytes))?;
            let encoded = signed_record.bytes().clone();
            state.set_local_record(signed_record);
            before_publish();
            encoded
        };

        self.cluster.publish();
        self.announce();
        for channel in self.connections.channels() {
            self.connections.send_counted(&channel.link, Message::Record(encoded.clone()));
        }
        Ok(())
    }

    /// Sets whether this node is [provisional](crate::join::provisional). If that is a change,
    /// publishes the record again, which shows that.
    pub(crate) fn set_provisional(&self, is_provisional: bool) {
        if is_provisional != self.join_status.is_provisional() {
            self.join_status.set_provisional(is_provisional);
            self.update_record(|_| ());
        }
    }

    /// Advances the [`Isolation`] of this node. If it stops searching, publishes the record again,
    /// which shows that.
    pub(crate) fn advance_isolation(&self, isolation: Isolation) {
        let was_searching = self.join_status.is_searching();
        self.join_status.advance_isolation(isolation);
        if was_searching && !self.join_status.is_searching() {
            self.update_record(|_| ());
        }
    }

    /// Gossips a hint of this node's latest record version.
    pub(crate) fn announce(&self) {
        let (incarnation, version) = self.cluster.state().local_record().record().full_version();
        let hint = RecordVersionHint { node: self.local.me().id, incarnation, version };
        self.local.membership.send_detached(MembershipInput::Announce(hint));
    }

    /// Handles a received record of this node that appears newer than the current record, for
    /// example after the clock was set back. It may be from an earlier run, or be the final record
    /// of this run. The node continues with a higher incarnation.
    pub(crate) fn raise_incarnation(&self, received: &NodeRecord) {
        let local_record = self.cluster.state().local_record().record().clone();
        if received.full_version() <= local_record.full_version() {
            return;
        }

        match self.reporter.classify_newer_record(received, &local_record) {
            DuplicateKeyVerdict::EarlierRun => {
                tracing::warn!(
                    target: "macula::mesh::own_record",
                    "other nodes have a newer record of this node than the local record"
                );
            }
            verdict => {
                if let Some(addr) = received.addrs.first() {
                    self.reporter.report_duplicate_key(*addr);
                }
                if verdict == DuplicateKeyVerdict::Yield {
                    return;
                }
            }
        }

        let incarnation = received.incarnation.saturating_add(1);
        self.update_record(|record| record.incarnation = incarnation);
        // Other nodes rely on the record, so the membership generation must match it.
        self.local.membership.send_detached(MembershipInput::RaiseGeneration(incarnation));
    }
}

/// Maximum size of a record without its services, in bytes: 6 KiB for the credential, 7 KiB for the
/// standings, and the name, tags and addresses.
const MAX_BYTES_WITHOUT_SERVICES: usize = 20 << 10;

impl Mesh {
    /// Adds a service to the running node. If the service is advertised, other nodes receive it
    /// immediately in a new version of the node's record. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// The node already has a service of that name or a method with the same wire id, or the record
    /// would exceed a limit if all services were advertised. Nothing is changed.
    pub fn serve(&self, mut service: Service) -> Result<(), ServeError> {
        set_start_time(&mut service);
        self.0.publisher.change_services(|services| {
            services.push(Arc::new(service));
            Ok(())
        })
    }

    /// Batches service changes: defers publishing them until the returned guard is dropped.
    /// Otherwise each change costs a signature over all services, and a message to each peer.
    pub fn hold_services(&self) -> HeldServices {
        self.0.publisher.service_holds.fetch_add(1, Ordering::SeqCst);
        HeldServices(self.clone())
    }

    /// Removes the named service and publishes the change. Returns false if there is no such
    /// service. In-flight calls continue, and later calls are rejected as not executed. Must be
    /// called within a Tokio runtime.
    pub fn remove_service(&self, name: &str) -> bool {
        // Removing a service cannot make the record exceed a limit.
        let removed = self.0.publisher.change_services(|services| {
            let index = position(services, name)?;
            services.remove(index);
            Ok(())
        });
        removed.is_ok()
    }

    /// Publishes the current [replica counts](crate::rpc::Handler::replicas) and [`resyncs`](crate::rpc::Handler::resyncs) of the
    /// services. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// The record would exceed a limit. Nothing is changed.
    pub fn publish_replica_counts(&self) -> Result<(), ServeError> {
        self.0.publisher.change_services(|_| Ok(()))
    }

    /// Sets whether the node's record lists this service, and publishes the record. The service
    /// accepts calls either way, unless its handler rejects them. Must be called within a Tokio
    /// runtime.
    ///
    /// # Errors
    /// The node has no such service, or the record would exceed a limit. Nothing is changed.
    pub fn set_advertised(&self, name: &str, advertised: bool) -> Result<(), ServeError> {
        self.0.publisher.change_services(|services| {
            let index = position(services, name)?;
            if let Some(service) = services.get_mut(index) {
                *service = Arc::new(Service::clone(service).advertised(advertised));
            }
            Ok(())
        })
    }
}

impl RecordPublisher {
    /// Atomically changes the service list and this node's record.
    fn change_services(
        &self,
        change: impl FnOnce(&mut Vec<Arc<Service>>) -> Result<(), ServeError>,
    ) -> Result<(), ServeError> {
        // The handler of a removed service is application code, and may re-enter this function when
        // dropped. So values that contain handlers are dropped after the lock is released.
        let (mut services, old, next, mut replaced);
        let _guard = self.services_lock.lock();
        services = self.local.server.services.load().services().to_vec();
        change(&mut services)?;

        old = self.local.server.services.load_full();
        let grows = services.len() > old.services().len();
        if grows && self.local.is_hidden() && !self.local.is_via_hub() {
            return Err(ServeError::Hidden);
        }
        next = Arc::new(old.with(&services)?);
        if grows {
            self.check_capacity(&next)?;
        }

        // `replaced` only keeps the previous table alive until the lock is released.
        replaced = None;
        let mut replace = || replaced = Some(self.local.server.replace_services(next.clone()));

        // The record stays as it is if other nodes would see no change, or while a hold defers it.
        let is_same = advertised(&old).eq(advertised(&next)) && old.standings() == next.standings();
        if is_same || self.service_holds.load(Ordering::SeqCst) > 0 {
            replace();
            return Ok(());
        }

        if self.is_published(&next) {
            replace();
            return Ok(());
        }

        // Install the service before publishing it.
        self.try_update_record_then(|record| next.declare_in(record), replace)?;
        Ok(())
    }

    /// Whether the record has exactly the services of this table. Always false on a leaf, whose
    /// record is never updated.
    fn is_published(&self, table: &ServiceTable) -> bool {
        let record = self.cluster.state().local_record().record().clone();
        !self.local.is_via_hub()
            && record.services == table.records()
            && record.optional.standings == table.standings()
    }

    /// Checks that all these services fit into the record, advertised or not, so that each can be
    /// advertised later.
    fn check_capacity(&self, table: &ServiceTable) -> Result<(), ServeError> {
        let services = table.services();
        // Far from the limits, the record need not be encoded.
        if services.len() <= MAX_SERVICES
            && table.size() <= MAX_RECORD_BYTES - MAX_BYTES_WITHOUT_SERVICES
        {
            return Ok(());
        }

        let records = Vec::from_iter(services.iter().map(|service| service.record()));
        let mut record = self.cluster.state().local_record().record().with_services(records);
        record.optional.standings = table.standings();
        // Assume the worst case: the flags are set, and the version has its longest encoding.
        record.optional.is_searching = true;
        record.optional.is_provisional = true;
        record.optional.label_set = Some([0; 8]);
        record.version = u64::MAX;
        record.encode()?;
        Ok(())
    }

    /// Releases one hold. The last one publishes the deferred service changes.
    fn release_hold(&self) {
        let _guard = self.services_lock.lock();
        let is_last = self.service_holds.fetch_sub(1, Ordering::SeqCst) == 1;
        if !is_last || self.local.tasks.is_stopped() {
            return;
        }

        let table = self.local.server.services.load();
        if !self.is_published(&table) {
            self.update_record(|record| table.declare_in(record));
        }
    }
}

/// A guard that defers publishing service changes: see [`Mesh::hold_services`].
#[derive(Debug)]
#[must_use = "the changes are published as soon as this guard is dropped"]
pub struct HeldServices(Mesh);

impl Drop for HeldServices {
    fn drop(&mut self) {
        self.0.0.publisher.release_hold();
    }
}

/// Pointers to the services that the record lists. A changed service has a new pointer.
fn advertised(table: &ServiceTable) -> impl Iterator<Item = *const Service> {
    table.services().iter().filter(|service| service.advertised).map(Arc::as_ptr)
}

fn position(services: &[Arc<Service>], name: &str) -> Result<usize, ServeError> {
    let index = services.iter().position(|service| service.name == name);
    index.ok_or_else(|| ServeError::UnknownService(name.to_owned()))
}

/// Sets the start time of a service to the current time, unless it is already set.
pub(crate) fn set_start_time(service: &mut Service) {
    if service.started == 0 {
        service.started = now_ms();
    }
}

/// Returns the milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
