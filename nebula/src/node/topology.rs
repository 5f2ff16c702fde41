//! Reads and replaces the topology of a running node.

use std::sync::Arc;

use crate::cluster::topology::Topology;
use crate::error::Result;
use crate::node::Node;
use crate::service::info::ServiceInfo;
use crate::service::topology_cell::{DeclaredTopology, UncountedVotesWarning, check};

impl Node {
    /// The current topology of this node, if it has one.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.calls().declared().map(|declared| Arc::clone(&declared.topology))
    }

    /// Replaces the topology, or sets the first one. Calls that are under way keep the previous
    /// one.
    ///
    /// It is checked like in [`start`](crate::NodeBuilder::start) and takes effect at once, and its
    /// hash is announced to all other nodes. While they have another topology, a
    /// [`majority`](crate::call::majority) over them is refused on this node
    /// ([`TopologyMismatch`](crate::QuorumError::TopologyMismatch)): reload the same topology on
    /// all nodes, in any order. To change the tags of a node, restart it.
    ///
    /// A topology can be replaced but not removed. To read it from a file:
    /// `node.reload_topology(Topology::from_file("nodes.toml")?)?`.
    ///
    /// # Errors
    ///
    /// Returns an error if the tags of this node differ from those in the topology, if an attribute
    /// of a service on this node has a name or tag that is not in the topology, or if the record of
    /// this node, which contains the hash, would exceed 64 KiB. Nothing has changed then.
    pub fn reload_topology(&self, topology: Topology) -> Result<()> {
        let services = self.served_here();
        let infos = || services.iter().map(|served| served.info());
        check(self.name(), self.tags(), infos(), &topology)?;
        let serves = infos().any(ServiceInfo::is_global);
        self.calls().topology.replace(self.mesh(), DeclaredTopology::new(topology), |old, new| {
            let warning = UncountedVotesWarning::of(self.name(), serves, &new.topology);
            let before =
                old.and_then(|old| UncountedVotesWarning::of(self.name(), serves, &old.topology));
            warning.filter(|warning| before != Some(*warning))
        })
    }
}
