//! A separate cluster for each test.

use std::cell::{Cell, OnceCell};
use std::net::SocketAddr;
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::{Node, NodeBuilder};
use tokio::time::timeout;

use crate::calls::failures::scripted_service::TestHandler;

/// Timeout for expected events; only a failing test waits this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A network with a single cluster.
pub(crate) struct Site {
    pub(crate) network: MemoryNetwork,
    next: Cell<u8>,
    seed: OnceCell<SocketAddr>,
}

impl Site {
    pub(crate) fn new() -> Self {
        Self { network: MemoryNetwork::new(7), next: Cell::new(1), seed: OnceCell::new() }
    }

    /// Returns an unused address.
    pub(crate) fn addr(&self) -> SocketAddr {
        let host = self.next.get();
        self.next.set(host + 1);
        SocketAddr::from(([10, 0, 0, host], 7000))
    }

    /// Returns the builder of a node at `addr` without seeds.
    pub(crate) fn node_without_seeds(&self, name: &str, addr: SocketAddr) -> NodeBuilder {
        let node = Node::builder(name).memory(self.network.clone(), addr);
        node.realm("bad-days").cookie("of these tests")
    }

    /// Returns the builder of a node that joins the first node of this site.
    pub(crate) fn node(&self, name: &str) -> NodeBuilder {
        let addr = self.addr();
        let node = self.node_without_seeds(name, addr);
        let seed = *self.seed.get_or_init(|| addr);
        if seed == addr { node } else { node.seed(seed.to_string()) }
    }

    pub(crate) async fn serve(&self, name: &str, handler: &TestHandler) -> Node {
        self.node(name).serve(handler.clone()).start().await.unwrap()
    }

    pub(crate) async fn client(&self) -> Node {
        self.node("client").start().await.unwrap()
    }
}

/// Waits until these nodes are the whole cluster and each has the records of all others.
pub(crate) async fn met(nodes: &[&Node]) {
    for node in nodes {
        let mut news = node.mesh().watch_view();
        let wait = async {
            loop {
                let view = node.mesh().view();
                if view.nodes().len() == nodes.len() && view.is_complete() {
                    return;
                }
                news.changed().await.unwrap();
            }
        };
        timeout(PATIENCE, wait)
            .await
            .unwrap_or_else(|_| panic!("{node:?} has not discovered all nodes"));
    }
}
