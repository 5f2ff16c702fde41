//! Detects service name collisions: another node serves a different contract under a name that this
//! node uses.
//!
//! A node announces the trait's module with each service. Methods and types may differ between
//! releases of one contract, so only the module distinguishes two contracts. Nodes that announce no
//! module are not compared.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use macula::directory::{MAX_METADATA, MAX_METADATA_VALUE_BYTES, NodeStatus, ServiceRecord, View};
use macula::identity::NodeId;
use nebula_util::collect::CollectMap as _;
use nebula_util::text::{Safe, is_hidden};
use serde::{Deserialize, Serialize};

use crate::contract::info::{ServiceInfo, is_internal_service};
use crate::contract::wire_keys::MODULE_METADATA;

/// The maximum number of conflicts reported at a time.
const MAX_REPORTED_CONFLICTS: usize = 64;
/// The maximum number of conflicts logged during a node's lifetime.
const MAX_LOGGED_CONFLICTS: usize = 1024;

/// A contract of this node, and whether the node serves it.
type LocalContract = (&'static ServiceInfo, bool);

/// Adds a contract's module to its service's metadata, unless the metadata is full.
pub(crate) fn add_module(metadata: &mut BTreeMap<String, String>, info: &ServiceInfo) {
    if let Some(module) = module_of(info).filter(|_| metadata.len() < MAX_METADATA) {
        metadata.insert(MODULE_METADATA.to_owned(), module.to_owned());
    }
}

/// The module by which a contract is compared. `None` for nebula's internal services, whose modules
/// may move between releases.
fn module_of(info: &ServiceInfo) -> Option<&'static str> {
    let module = info.module();
    let is_valid =
        (1..=MAX_METADATA_VALUE_BYTES).contains(&module.len()) && !module.contains(is_hidden);
    (is_valid && !is_internal_service(info.service_name())).then_some(module)
}

/// The conflicts of a node.
#[derive(Debug, Default)]
pub(crate) struct ContractConflicts {
    /// The inputs from which `current` was computed.
    view: Arc<View>,
    contracts: Vec<LocalContract>,
    current: Vec<ContractConflict>,
    /// The service and both modules of each conflict that has already been reported.
    logged: BTreeSet<[String; 3]>,
}

impl ContractConflicts {
    pub(crate) fn current(&self) -> &[ContractConflict] {
        &self.current
    }

    /// Compares the contracts of the node `local_id` with the view. Returns only new conflicts.
    pub(crate) fn update(
        &mut self,
        view: Arc<View>,
        local_id: &NodeId,
        contracts: Vec<LocalContract>,
    ) -> Vec<ContractConflict> {
        let id = |(info, is_served): &LocalContract| (std::ptr::from_ref(*info), *is_served);
        if Arc::ptr_eq(&self.view, &view)
            && self.contracts.iter().map(id).eq(contracts.iter().map(id))
        {
            return Vec::new();
        }

        self.current = find_conflicts(&view, local_id, &contracts);
        self.view = view;
        self.contracts = contracts;

        let mut new = Vec::new();
        for conflict in &self.current {
            let key =
                [&conflict.service, &conflict.module, &conflict.other_module].map(String::clone);
            if self.logged.len() < MAX_LOGGED_CONFLICTS && self.logged.insert(key) {
                new.push(conflict.clone());
            }
        }
        new
    }
}

fn find_conflicts(
    view: &View,
    local_id: &NodeId,
    contracts: &[LocalContract],
) -> Vec<ContractConflict> {
    // For each local service name: the modules that other nodes serve, each with one of those
    // nodes.
    let mut served: BTreeMap<&str, BTreeMap<&str, (&str, &ServiceRecord)>> =
        contracts.iter().map(|(info, _)| (info.service_name(), BTreeMap::new())).collect_map();

    let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    let peers = records.filter(|record| record.node != *local_id);
    for record in peers.filter(|record| record.status == NodeStatus::Serving) {
        for service in &record.services {
            if let Some(modules) = served.get_mut(&*service.name)
                && let Some(module) = service.metadata.get(MODULE_METADATA)
            {
                modules.entry(module).or_insert((&record.name, service));
            }
        }
    }

    let mut found = Vec::new();
    for &(info, is_served) in contracts {
        let (Some(module), Some(modules)) = (module_of(info), served.get(info.service_name()))
        else {
            continue;
        };
        for (&other, &(node, service)) in modules.iter().filter(|(other, _)| **other != module) {
            // A program that only calls a service may have a copy of its trait, or of a part of it.
            // That is assumed if no node serves the local trait, and the other has all its methods.
            let is_copy = !is_served && !modules.contains_key(module) && has_methods(service, info);
            if !is_copy && found.len() < MAX_REPORTED_CONFLICTS {
                found.push(ContractConflict {
                    service: info.service_name().to_owned(),
                    module: module.to_owned(),
                    is_served,
                    other_module: other.to_owned(),
                    other_node: node.to_owned(),
                });
            }
        }
    }
    found
}

/// Whether a service has a method for each name in the contract.
fn has_methods(service: &ServiceRecord, info: &ServiceInfo) -> bool {
    let is_served = |id| service.methods.iter().any(|method| method.id == id);
    info.methods().iter().all(|method| is_served(method.wire_id()))
}

/// Two traits that share a service name in the cluster, so calls for one may reach the other.
/// `Display` is one sentence that names both locations.
///
/// Traits are distinguished by their module path, which a node announces as a metadata entry. A
/// conflict goes undetected if the paths are equal, or if a service already has 16 entries. A
/// client-only program with its own copy of the trait reports one only if that copy has a method
/// that the service lacks.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ContractConflict {
    /// The name of the service.
    pub service: String,
    /// The module of the reporting node's trait, such as `billing::api`.
    pub module: String,
    /// Whether the reporting node serves its trait. Otherwise it only has a client.
    pub is_served: bool,
    /// The module with the other trait.
    pub other_module: String,
    /// The name of a node that serves the other trait.
    pub other_node: String,
}

impl ContractConflict {
    /// How to resolve the conflict.
    pub const REMEDY: &str = "rename one of them with `#[service(name = \"…\")]`, or share one \
     trait if they are the same contract";
}

impl fmt::Display for ContractConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "two contracts are named `{}`, so calls may reach the wrong service: this node {} \
             the trait in `{}`, and `{}` serves the trait in `{}`",
            Safe(&self.service),
            if self.is_served { "serves" } else { "calls" },
            Safe(&self.module),
            Safe(&self.other_node),
            Safe(&self.other_module),
        )
    }
}

#[cfg(test)]
mod tests {
    use macula::directory::{MethodRecord, NodeRecord, NodeView};

    use super::*;
    use crate::contract::info::MethodInfo;

    const LIST: MethodInfo = MethodInfo::new("Jobs", "list", "()->u8");
    const STOP: MethodInfo = MethodInfo::new("Jobs", "stop", "()->u8").index(1);
    const LIST_2: MethodInfo = MethodInfo::new("Jobs", "list", "(u8)->String").version(2);
    static PRINT: ServiceInfo = ServiceInfo::new("Jobs", &[&LIST]).global_in("print::api");
    static PRINT_2: ServiceInfo =
        ServiceInfo::new("Jobs", &[&LIST_2, &STOP]).global_in("print::api");
    static HIRE: ServiceInfo = ServiceInfo::new("Jobs", &[&LIST]).global_in("hire");
    /// A contract without a module.
    static NOWHERE: ServiceInfo = ServiceInfo::new("Jobs", &[&STOP]);

    /// Builds a view in which each contract is served by a separate node.
    fn view(served: &[&ServiceInfo]) -> Arc<View> {
        Arc::new(View::of(served.iter().zip(1..).map(|(info, number)| {
            let id = NodeId::from_bytes([number; 32]);
            let mut metadata = BTreeMap::new();
            add_module(&mut metadata, info);
            let methods = info.methods().iter().map(|method| MethodRecord {
                name: method.method_name().into(),
                id: method.wire_id(),
                key: method.key(),
            });
            let service = ServiceRecord {
                name: info.service_name().into(),
                methods: methods.collect(),
                metadata: metadata.iter().collect(),
                ..ServiceRecord::default()
            };
            let record = NodeRecord {
                node: id,
                incarnation: 1,
                version: 1,
                name: format!("n{number}"),
                tags: [].into(),
                addrs: Vec::new(),
                status: NodeStatus::Serving,
                services: vec![service],
                topology: None,
                optional: Default::default(),
            };
            NodeView { id, addr: ([10, 0, 0, number], 1).into(), record: Some(record.into()) }
        })))
    }

    fn others(own: LocalContract, served: &[&ServiceInfo]) -> Vec<String> {
        let found = find_conflicts(&view(served), &NodeId::from_bytes([0; 32]), &[own]);
        found.into_iter().map(|conflict| conflict.other_module).collect()
    }

    #[test]
    fn contract_has_no_conflict_when_other_nodes_have_other_releases_of_it() {
        for is_served in [true, false] {
            for own in [&PRINT, &PRINT_2, &NOWHERE] {
                assert!(others((own, is_served), &[&PRINT, &PRINT_2, &NOWHERE]).is_empty());
            }
        }
    }

    #[test]
    fn client_has_a_conflict_when_its_trait_is_no_copy_of_the_served_one() {
        assert!(others((&HIRE, false), &[&PRINT_2]).is_empty());
        assert_eq!(others((&PRINT_2, false), &[&HIRE]), ["hire"]);
        assert_eq!(others((&PRINT, false), &[&HIRE, &PRINT]), ["hire"]);
    }

    #[test]
    fn conflict_is_new_once_when_its_nodes_come_and_go() {
        let (mut conflicts, local_id) = (ContractConflicts::default(), NodeId::from_bytes([0; 32]));
        let mut update = |served: &[&ServiceInfo]| {
            let new = conflicts.update(view(served), &local_id, vec![(&HIRE, true)]);
            (new.len(), conflicts.current().len())
        };
        assert_eq!(update(&[&HIRE]), (0, 0));
        assert_eq!(update(&[&HIRE, &PRINT, &PRINT_2]), (1, 1));
        assert_eq!(update(&[]), (0, 0));
        assert_eq!(update(&[&PRINT_2]), (0, 1));
    }

    #[test]
    fn module_is_left_out_when_the_metadata_is_full() {
        let mut full: BTreeMap<_, _> =
            (0..MAX_METADATA).map(|key| (key.to_string(), String::new())).collect();
        add_module(&mut full, &HIRE);
        assert_eq!(full.len(), MAX_METADATA);
    }
}
