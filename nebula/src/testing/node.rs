use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use super::cluster::SimulatedCluster;
use crate::node::Node;

/// The handle of a node in a [`Cluster`](super::Cluster): a [`Node`], and the machine on which it
/// runs, for the methods of the cluster.
///
/// `UsersClient::new(&db)` accepts it, and `Node::from(&db)` returns the plain node. Dropping it
/// does not stop the node. After a restart, old handles and clients stay disconnected, but still
/// identify the machine: `cluster.kill(&db)` stops the node that runs there now.
#[derive(Clone)]
pub struct TestNode {
    pub(super) node: Node,
    pub(super) place: usize,
    pub(super) shared: Arc<SimulatedCluster>,
}

impl Deref for TestNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl AsRef<Node> for TestNode {
    fn as_ref(&self) -> &Node {
        &self.node
    }
}

impl From<TestNode> for Node {
    fn from(node: TestNode) -> Self {
        node.node
    }
}

impl From<&TestNode> for Node {
    fn from(node: &TestNode) -> Self {
        node.node.clone()
    }
}

impl fmt::Debug for TestNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestNode").field("node", &self.node).finish_non_exhaustive()
    }
}
