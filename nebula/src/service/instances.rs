//! The known instances of services: their node, version and start time.
//!
//! Promise: reading sends nothing and does not wait. It lists the instances that can be called now:
//! those that other nodes announce, and those on this node that accept calls. A watcher is woken by
//! changes only.
//!
//! Limits: the announcements of another node usually arrive within milliseconds. Those of a node
//! that has crashed stay until its failure is detected.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod missing;
pub(crate) mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use macula::directory::{NodeRecord, ServiceRecord};
use macula::identity::NodeId;

use crate::cluster::VersionRequirement;
use crate::cluster::contract_conflict::MODULE_METADATA;
use crate::service::info::ServiceInfo;
use crate::service::lifecycle::{ServiceState, ServiceStatus};
use crate::service::signature_key::SignatureKey;

pub use missing::MissingServices;
pub use watch::DiscoveryWatch;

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
    /// Its version; empty if it has none.
    pub version: String,
    /// The class of the service; empty if it has none.
    pub class: String,
    /// Its methods, in the order of the contract.
    pub methods: Vec<InstanceMethod>,
    /// When it was started, by the clock of its node, in whole milliseconds.
    pub started: SystemTime,
    /// Custom metadata of the operator.
    pub metadata: BTreeMap<String, String>,
    /// Whether it is on the local node.
    pub local: bool,
    /// Its status, if it is on this node and has a [lifecycle](crate::Service). Of other nodes,
    /// only running instances are known.
    pub status: Option<Arc<ServiceStatus>>,
}

/// A method of an instance.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct InstanceMethod {
    /// Its wire name.
    pub name: String,
    /// The hash of its types on that node. Callers with other types are incompatible.
    pub key: SignatureKey,
}

impl ServiceInstance {
    /// Whether it runs: always [`ServiceState`](ServiceState::Running) on another node.
    pub fn running(&self) -> ServiceState {
        self.status.as_ref().map_or(ServiceState::Running, |status| status.running)
    }

    /// Whether its version satisfies the requirement.
    pub fn meets(&self, requirement: &VersionRequirement) -> bool {
        requirement.takes(&self.version)
    }

    /// The method of this wire name.
    pub fn method(&self, name: &str) -> Option<&InstanceMethod> {
        self.methods.iter().find(|method| method.name == name)
    }

    /// Makes an instance of the record of a service.
    pub(crate) fn of(record: &NodeRecord, service: &ServiceRecord, local: bool) -> Self {
        let method = |name: &String, key| InstanceMethod {
            name: name.clone(),
            key: SignatureKey::from_bytes(key),
        };
        let pairs = service.metadata.iter().filter(|(key, _)| *key != MODULE_METADATA);
        // A method with several keys has several records, of which the first has its own key.
        let mut seen = BTreeSet::new();
        let methods = service.methods.iter().filter(|known| seen.insert(known.id));
        let methods = methods.map(|known| method(&known.name, known.key));
        Self {
            service: service.name.clone(),
            node: record.node,
            node_name: record.name.clone(),
            version: service.version.clone(),
            class: service.class.clone(),
            methods: methods.collect(),
            started: system_time(service.started),
            metadata: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            local,
            status: None,
        }
    }

    /// Makes an instance on this node of a contract, without version, class, metadata and status.
    /// `started` is in milliseconds since the Unix epoch.
    pub(crate) fn bare(info: &ServiceInfo, node: NodeId, node_name: &str, started: u64) -> Self {
        let methods = info.methods().iter().map(|method| InstanceMethod {
            name: method.method_name().to_owned(),
            key: SignatureKey::from_bytes(method.key()),
        });
        Self {
            service: info.service_name().to_owned(),
            node,
            node_name: node_name.to_owned(),
            version: String::new(),
            class: String::new(),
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
        };
        let shown = ServiceInstance::of(&record, &record.services[0], false);
        assert_eq!(shown.started, SystemTime::UNIX_EPOCH + Duration::from_millis(1_500));
        assert_eq!(shown.metadata["zone"], "eu");
        assert_eq!(shown.method("find").unwrap().key, SignatureKey::from_bytes([7; 8]));
        assert!(shown.method("put").is_none());
        assert_eq!((shown.running(), shown.status.is_none()), (ServiceState::Running, true));
        assert!(shown.meets(&">=1.2".parse().unwrap()) && !shown.meets(&"^2".parse().unwrap()));
        record.services[0].started = u64::MAX;
        let shown = ServiceInstance::of(&record, &record.services[0], false);
        assert!(shown.started >= SystemTime::UNIX_EPOCH);
    }
}
