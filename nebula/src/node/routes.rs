//! The topology of a running node, and its routing map.
//!
//! The *topology* declares which nodes the cluster should have. The *routing map* shows which node
//! serves which method. This module gathers the map's inputs, and `cluster::routes` builds it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::Topology;
use crate::cluster::routes::Routes;
use crate::cluster::routes::build::{self, KnownMethod, LiveNode, LiveRoutesInput};
use crate::cluster::topology_cell::{
    DeclaredTopology, UncountedVotesWarning, check, warn_of_unsafe_change,
};
use crate::contract::error::Result;
use crate::contract::info::{DIAGNOSTICS_SERVICE, MethodInfo, ServiceInfo};
use crate::node::Node;
use crate::node::cluster::Diagnostics;

impl Diagnostics<'_> {
    /// The current routing map of this node: which node serves which method. Nothing is sent.
    ///
    /// For a method that this node serves or has a client for, the map also shows missing
    /// instances, provided that there is a topology and the method has a selector (`on = "…"`). For
    /// a method that is known only from other nodes' announcements, the map shows missing instances
    /// on the nodes that previously served it.
    pub fn routes(self) -> Routes {
        let mesh = self.0.mesh();
        let view = mesh.view();
        let members = view.nodes().iter().map(|node| LiveNode {
            id: node.id,
            record: node.record.clone(),
            is_unresponsive: node.id != self.0.id() && mesh.peer(&node.id).suspect,
        });

        let topology = self.0.topology();
        let previously_served = match &topology {
            Some(topology) => self.0.live().seen(mesh, |name| topology.contains(name)),
            None => Default::default(),
        };

        build::live(&LiveRoutesInput {
            node: self.0.name(),
            local_id: self.0.id(),
            is_hidden: mesh.is_hidden(),
            joined: mesh.has_joined() && !mesh.is_standalone(),
            topology: topology.as_deref(),
            methods: methods(self.0)
                .map(|(service, method)| known_method(service, method))
                .collect(),
            local_methods: local_methods(self.0),
            nodes: members.collect(),
            previously_served,
        })
    }
}

/// The methods whose attributes are known on this node.
fn methods(
    node: &Node,
) -> impl Iterator<Item = (&'static ServiceInfo, &'static MethodInfo)> + use<> {
    // Every node serves the diagnostics service.
    let all = node.contracts().all().into_iter();
    let services = all.filter(|service| service.service_name() != DIAGNOSTICS_SERVICE);
    services.flat_map(|service| service.methods().iter().map(move |method| (service, *method)))
}

fn known_method(service: &'static ServiceInfo, method: &'static MethodInfo) -> KnownMethod {
    KnownMethod {
        service: service.service_name().to_owned(),
        method: method.method_name().to_owned(),
        keys: [method.key()].into_iter().chain(method.shorter_keys()).collect(),
        // A service that is not announced is not expected on other nodes.
        selector: service.default_selector(method).filter(|_| service.is_global()),
    }
}

/// The wire ids of the methods that this node accepts calls for.
fn local_methods(node: &Node) -> BTreeSet<u64> {
    let services = node.contracts().all().into_iter();
    let served = services.filter_map(|service| node.served(service.service_name()));
    let open = served.filter(|served| !served.is_closed());
    open.flat_map(|served| served.info().methods().iter()).map(|method| method.wire_id()).collect()
}

impl Node {
    /// The current topology of this node, if it has one.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.calling_node().current_topology().map(|declared| Arc::clone(&declared.topology))
    }

    /// Replaces the topology, or sets the first one. Calls in flight keep the previous topology.
    ///
    /// The topology is validated as in [`start`](crate::NodeBuilder::start) and takes effect
    /// immediately, and its hash is announced to all other nodes. Reload the same topology on all
    /// nodes, in any order. Meanwhile, a [`majority`](crate::call::majority) counts the larger of
    /// two topologies that differ by one voter. It fails with
    /// [`TopologyMismatch`](crate::call::QuorumError::TopologyMismatch) if they differ by more. To change
    /// the tags of a node, restart it.
    ///
    /// **Add or remove one voter at a time**, and finish each change on all nodes first. Otherwise
    /// the two sides of a partition can each have a majority of their own topology. A replica logs a
    /// warning if a reload changes several of the nodes that have one of its tags.
    ///
    /// A topology can be replaced but not removed. To read it from a file:
    /// `node.reload_topology(Topology::from_file("nodes.toml")?)?`.
    ///
    /// # Errors
    ///
    /// Returns an error if the tags of this node differ from those in the topology, if an attribute
    /// of a local service refers to a node name or tag that is not in the topology, or if this
    /// node's record, which contains the hash, would exceed 64 KiB. On error, the topology is
    /// unchanged.
    pub fn reload_topology(&self, topology: Topology) -> Result<()> {
        let services = self.served_services();
        let infos = || services.iter().map(|served| served.info());
        check(self.name(), self.tags(), infos(), &topology)?;

        let serves_global = infos().any(ServiceInfo::is_global);
        self.calling_node().topology.replace(
            self.mesh(),
            DeclaredTopology::new(topology),
            |old, new| {
                if let Some(old) = old.filter(|_| serves_global) {
                    warn_of_unsafe_change(self.name(), &old.topology, &new.topology);
                }

                // `replace` logs the returned warning. Skip one that the old topology also had.
                let warning =
                    UncountedVotesWarning::for_node(self.name(), serves_global, &new.topology);
                let previous = old.and_then(|old| {
                    UncountedVotesWarning::for_node(self.name(), serves_global, &old.topology)
                });
                warning.filter(|warning| previous != Some(*warning))
            },
        )
    }
}
