//! Service discovery: the known instances of services, with their node, version and start time.
//!
//! Guarantee: reading sends nothing and never waits. It lists the instances that can be called now:
//! those that other nodes announce, and the local instances that accept calls. A watcher wakes only
//! on changes.
//!
//! Limits: another node's announcements usually arrive within milliseconds. A crashed node's
//! announcements remain until its failure is detected.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::serve::supervisor::lifecycle::{ServiceState, ServiceStatus};
use macula::directory::{NodeRecord, ServiceRecord};
use macula::identity::NodeId;
use nebula_util::text::Safe;
use tokio::sync::watch;

use crate::contract::error::impl_into_error;
use crate::contract::info::ServiceInfo;
use crate::contract::info::signature::SignatureKey;
use crate::contract::wire_keys::MODULE_METADATA;

/// An instance of a service on one node, as announced by that node.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ServiceInstance {
    /// The wire name of the service.
    pub service: String,
    /// The node that serves it.
    pub node: NodeId,
    /// The name of that node.
    pub node_name: String,
    /// The service's version; empty if it has none.
    pub version: String,
    /// The service's methods, in contract order.
    pub methods: Vec<InstanceMethod>,
    /// When the instance started, by its node's clock, in whole milliseconds.
    pub started: SystemTime,
    /// Custom metadata set by the operator.
    pub metadata: BTreeMap<String, String>,
    /// Whether the instance is on the local node.
    pub local: bool,
    /// The instance's status, if it is local and has a [lifecycle](crate::Service). Remote
    /// instances are known only while they are running.
    pub status: Option<Arc<ServiceStatus>>,
}

/// A method of an instance.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct InstanceMethod {
    /// The method's wire name.
    pub name: String,
    /// The hash of the method's types on that node. Callers with other types are incompatible.
    pub key: SignatureKey,
}

impl ServiceInstance {
    /// The instance's state. Always [`Running`](ServiceState::Running) for a remote instance.
    pub fn running(&self) -> ServiceState {
        self.status.as_ref().map_or(ServiceState::Running, |status| status.running)
    }

    /// The method with this wire name.
    pub fn method(&self, name: &str) -> Option<&InstanceMethod> {
        self.methods.iter().find(|method| method.name == name)
    }

    /// Creates an instance from a service record.
    pub(crate) fn from_record(record: &NodeRecord, service: &ServiceRecord, local: bool) -> Self {
        let method = |name: &String, key| InstanceMethod {
            name: name.clone(),
            key: SignatureKey::from_bytes(key),
        };

        let pairs = service.metadata.iter().filter(|(key, _)| *key != MODULE_METADATA);

        // A method with several signature keys has one record per key. The first record has the key
        // of the full signature.
        let mut seen = BTreeSet::new();
        let methods = service.methods.iter().filter(|entry| seen.insert(entry.id));
        let methods = methods.map(|entry| method(&entry.name, entry.key));

        Self {
            service: service.name.clone(),
            node: record.node,
            node_name: record.name.clone(),
            version: service.version.clone(),
            methods: methods.collect(),
            started: system_time(service.started),
            metadata: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            local,
            status: None,
        }
    }

    /// Creates a local instance from a contract, without version, metadata or status.
    /// `started` is in milliseconds since the Unix epoch.
    pub(crate) fn from_contract(
        info: &ServiceInfo,
        node: NodeId,
        node_name: &str,
        started: u64,
    ) -> Self {
        let methods = info.methods().iter().map(|method| InstanceMethod {
            name: method.method_name().to_owned(),
            key: SignatureKey::from_bytes(method.key()),
        });

        Self {
            service: info.service_name().to_owned(),
            node,
            node_name: node_name.to_owned(),
            version: String::new(),
            methods: methods.collect(),
            started: system_time(started),
            metadata: BTreeMap::new(),
            local: true,
            status: None,
        }
    }
}

/// Converts milliseconds since the Unix epoch; returns the epoch if the result would overflow.
fn system_time(milliseconds: u64) -> SystemTime {
    let epoch = SystemTime::UNIX_EPOCH;
    epoch.checked_add(Duration::from_millis(milliseconds)).unwrap_or(epoch)
}

/// Watches the services that a node knows.
///
/// It keeps a handle of the node, and reads the services once for each change of the cluster.
#[must_use = "nothing is watched until `changed` is awaited"]
pub struct DiscoveryWatch<T> {
    /// Returns the current value, and whether the node had stopped before the value was read.
    read: Box<dyn Fn() -> (T, bool) + Send + Sync>,
    changes: DiscoveryChanges,
    last: Option<T>,
}

/// The changes that may affect service discovery.
pub(crate) struct DiscoveryChanges {
    pub(crate) cluster: watch::Receiver<u64>,
    pub(crate) local_services: watch::Receiver<()>,
}

impl<T: PartialEq> DiscoveryWatch<T> {
    pub(crate) fn new(
        changes: DiscoveryChanges,
        read: impl Fn() -> (T, bool) + Send + Sync + 'static,
    ) -> Self {
        Self { read: Box::new(read), changes, last: None }
    }

    /// Returns the current value on the first call. Later calls wait until the value differs from
    /// the last one returned.
    ///
    /// Intermediate values may be skipped. Returns `None` once the node has stopped. This method is
    /// cancel safe.
    pub async fn changed(&mut self) -> Option<T>
    where
        T: Clone,
    {
        loop {
            // Marked before the read, so that a change during the read wakes the wait below.
            self.changes.mark_seen();
            let (now, stopped) = (self.read)();
            if self.last.as_ref() != Some(&now) {
                self.last = Some(now.clone());
                return Some(now);
            }
            if stopped || !self.changes.changed().await {
                return None;
            }
        }
    }
}

impl DiscoveryChanges {
    /// Marks all changes so far as seen.
    pub(crate) fn mark_seen(&mut self) {
        self.cluster.mark_unchanged();
        self.local_services.mark_unchanged();
    }

    /// Waits for the next change. Returns false if no more changes can occur.
    pub(crate) async fn changed(&mut self) -> bool {
        tokio::select! {
            result = self.cluster.changed() => result.is_ok(),
            result = self.local_services.changed() => result.is_ok(),
        }
    }
}

impl<T> fmt::Debug for DiscoveryWatch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiscoveryWatch").finish_non_exhaustive()
    }
}

/// The services that no node served before the timeout of
/// [`Node::wait_for_services`](crate::Node::wait_for_services).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct MissingServices {
    /// The service names, sorted and deduplicated.
    pub missing: Vec<String>,
    /// How long the call waited.
    pub waited: Duration,
    /// Whether the wait was cut short because this node shut down.
    pub stopped: bool,
}

/// The maximum number of names in the message.
const MAX_LISTED_NAMES: usize = 3;

impl fmt::Display for MissingServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no node serves ")?;
        for (index, name) in self.missing.iter().take(MAX_LISTED_NAMES).enumerate() {
            write!(f, "{}`{}`", if index == 0 { "" } else { ", " }, Safe(name))?;
        }
        if let more @ 1.. = self.missing.len().saturating_sub(MAX_LISTED_NAMES) {
            write!(f, " and {more} more")?;
        }
        write!(f, " after {:?}: ", self.waited)?;
        f.write_str(if self.stopped {
            "this node has been shut down"
        } else {
            "check that their nodes are running and have joined this cluster, or wait longer"
        })
    }
}

impl std::error::Error for MissingServices {}

impl_into_error!(MissingServices);

#[cfg(test)]
mod tests {
    use macula::directory::{MethodRecord, NodeStatus};

    use super::*;

    #[test]
    fn service_instance_copies_its_record_and_tolerates_an_overflowing_start_time() {
        let method = MethodRecord { name: "find".into(), id: 1, key: [7; 8] };
        let service = ServiceRecord {
            name: "Users".into(),
            version: "1.2.3".into(),
            methods: vec![method],
            class: "storage".into(),
            started: 1_500,
            metadata: [("zone".to_owned(), "eu".to_owned())].iter().map(|(k, v)| (k, v)).collect(),
        };
        let mut record = NodeRecord {
            node: NodeId::from_bytes([1; 32]),
            incarnation: 1,
            version: 1,
            name: "db@h1".into(),
            tags: [].into(),
            addrs: Vec::new(),
            status: NodeStatus::Serving,
            services: vec![service],
            topology: None,
            optional: Default::default(),
        };
        let shown = ServiceInstance::from_record(&record, &record.services[0], false);
        assert_eq!(shown.started, SystemTime::UNIX_EPOCH + Duration::from_millis(1_500));
        assert_eq!(shown.metadata["zone"], "eu");
        assert_eq!(shown.method("find").unwrap().key, SignatureKey::from_bytes([7; 8]));
        assert!(shown.method("put").is_none());
        assert_eq!((shown.running(), shown.status.is_none()), (ServiceState::Running, true));
        record.services[0].started = u64::MAX;
        let shown = ServiceInstance::from_record(&record, &record.services[0], false);
        assert!(shown.started >= SystemTime::UNIX_EPOCH);
    }

    #[test]
    fn missing_services_names_at_most_three() {
        let missing = ["a", "b\n", "c", "d", "e"].map(str::to_owned).to_vec();
        let waited = Duration::from_secs(2);
        let mut error = MissingServices { missing, waited, stopped: false };
        assert_eq!(
            error.to_string(),
            "no node serves `a`, `b\\n`, `c` and 2 more after 2s: check that their nodes are \
             running and have joined this cluster, or wait longer"
        );
        error.missing.truncate(1);
        error.stopped = true;
        let text = "no node serves `a` after 2s: this node has been shut down";
        assert_eq!(error.to_string(), text);
    }
}
