//! Deprecated methods.

use crate::client::reply::NodeRef;
use crate::cluster::NodeInfo;
use crate::cluster::instances::{DiscoveryWatch, ServiceInstance};
use crate::cluster::live::node_facts;
use crate::node::Node;

#[doc(hidden)]
impl Node {
    #[deprecated(note = "use `node.cluster().instances(..)`, and `node.nodes()` for their nodes")]
    pub fn nodes_serving(&self, service: &str) -> Vec<NodeInfo> {
        let snapshot = self.nodes();
        let view = self.mesh().view();
        let node_info = |instance: ServiceInstance| {
            snapshot.get(instance.node).or_else(|| {
                // The node has joined after the snapshot.
                let record = view.node(&instance.node)?.record.as_ref()?;
                Some(NodeInfo::new(node_facts(self.mesh(), record, None)))
            })
        };
        self.cluster().instances(service).into_iter().filter_map(node_info).collect()
    }

    #[deprecated(note = "use `node.cluster().watch(|cluster| cluster.instances(..))`")]
    pub fn watch_nodes_serving(&self, service: impl Into<String>) -> DiscoveryWatch<Vec<NodeRef>> {
        let service = service.into();
        let node = |it: ServiceInstance| NodeRef { id: it.node, name: it.node_name.into() };
        self.cluster().watch(move |it| it.instances(&service).into_iter().map(node).collect())
    }
}
