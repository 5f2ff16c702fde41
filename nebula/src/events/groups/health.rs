//! Outlier detection for the workers of a queue group, by the [routing engine](crate::call::routing).
//!
//! A worker that fails its events quickly is always free, so load balancing alone would give it the
//! most. The publisher therefore records each outcome in a router, which *ejects* failing workers.

use std::collections::BTreeMap;
use std::sync::Arc;

use macula::PeerState;
use macula::identity::NodeId;
use tokio::time::Instant;

use crate::call::plan::tracked::TrackedAttempt;
use crate::call::reply::NodeRef;
use crate::call::routing::health::Ticket;
use crate::call::routing::router::Router;
use crate::node::Node;
use crate::serve::discovery::ServiceInstance;

/// What a publisher knows of the health of one group's workers.
pub(crate) struct WorkerHealth {
    router: Arc<Router>,
    nodes: BTreeMap<NodeId, NodeRef>,
}

impl WorkerHealth {
    pub(crate) fn new(node: &Node, event: &str, group: &str) -> Self {
        // The group gets a router of its own, under a made-up service name without a method. That
        // of the workers' service would count a reply with a handler's error as a success.
        let router =
            node.calling_node().histories.routers.get(&format!("group {group} of {event}"), "");
        Self { router, nodes: BTreeMap::new() }
    }

    pub(crate) fn set_workers(&mut self, workers: &[ServiceInstance]) {
        let node = |w: &ServiceInstance| NodeRef { id: w.node, name: (*w.node_name).into() };
        self.nodes = workers.iter().map(|worker| (worker.node, node(worker))).collect();
    }

    /// The workers that the router has ejected as outliers.
    pub(crate) fn ejected(&self) -> Vec<NodeId> {
        self.router.ejected(self.nodes.keys().copied(), Instant::now)
    }

    /// The workers whose connection has stalled, so that an event sent to them might be lost. A
    /// worker without a connection is not listed, because an event that is never sent is not lost.
    pub(crate) fn unresponsive(&self, node: &Node) -> Vec<NodeId> {
        let has_stalled = |peer: PeerState| peer.connected && peer.suspect;
        self.nodes.keys().copied().filter(|id| has_stalled(node.mesh().peer(id))).collect()
    }

    /// Begins to track an event, unless there is no other worker to compare this one with.
    pub(crate) fn track(&self, worker: &NodeId) -> Option<TrackedAttempt> {
        let node = self.nodes.get(worker).filter(|_| self.nodes.len() > 1)?;
        let counts_for_error_rate = true;
        let requests_load = false;
        let ticket = Ticket::remote(Instant::now(), counts_for_error_rate, requests_load);
        let ticket = self.router.begin(worker, ticket);
        Some(TrackedAttempt::new(&self.router, node.clone(), ticket))
    }
}
