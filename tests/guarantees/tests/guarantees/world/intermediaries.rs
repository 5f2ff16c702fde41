//! The hubs, bridges or relays of a path, which conditions can stop and start.

use std::sync::Arc;

use nebula::Node;
use nebula_federation::Bridge;

use super::World;
use crate::Task;

pub(super) struct Intermediary {
    /// Starts it again on the same machine, with a new key.
    start: Arc<dyn Fn(Arc<World>) -> Task<Running> + Send + Sync>,
    pub(super) running: Option<Running>,
    /// Whether it runs only while a condition needs it, which saves CPU time in the others.
    is_spare: bool,
}

#[derive(Clone)]
pub(crate) struct Running {
    /// The first is a member of the providers' cluster.
    pub(crate) nodes: Vec<Node>,
    bridge: Option<Bridge>,
}

impl Running {
    pub(super) async fn shutdown(self) -> Result<(), String> {
        match &self.bridge {
            Some(bridge) => bridge.shutdown().await.map_err(|error| error.to_string()),
            None => self.nodes[0].shutdown().await.map_err(|error| error.to_string()),
        }
    }
}

impl From<Node> for Running {
    fn from(node: Node) -> Self {
        Self { nodes: vec![node], bridge: None }
    }
}

impl From<Bridge> for Running {
    fn from(bridge: Bridge) -> Self {
        Self { nodes: vec![bridge.inner().clone(), bridge.outer().clone()], bridge: Some(bridge) }
    }
}

impl World {
    /// Registers an intermediary, and starts it unless it is a spare.
    pub(crate) async fn add_intermediary(
        self: &Arc<Self>,
        is_spare: bool,
        start: impl Fn(Arc<World>) -> Task<Running> + Send + Sync + 'static,
    ) {
        let intermediary = Intermediary { start: Arc::new(start), running: None, is_spare };
        self.state.lock().intermediaries.push(intermediary);
        self.restart_intermediaries().await;
    }

    /// Those that are running.
    pub(crate) fn intermediaries(&self) -> Vec<Running> {
        self.state.lock().intermediaries.iter().filter_map(|it| it.running.clone()).collect()
    }

    /// Starts those that are down, except the spares.
    pub(crate) async fn restart_intermediaries(self: &Arc<Self>) {
        self.start_intermediaries(false).await;
    }

    /// Starts the spares, which run until the repair. Returns whether there are any.
    pub(crate) async fn start_spares(self: &Arc<Self>) -> bool {
        let spares = self.start_intermediaries(true).await;
        for spare in spares.iter().cloned() {
            let world = self.clone();
            self.on_repair(async move { world.shut_down_intermediary(spare).await });
        }
        !spares.is_empty()
    }

    pub(crate) fn kill_intermediary(&self, victim: Running) {
        self.mark_stopped(&victim);
        for node in &victim.nodes {
            self.network.unplug(node.local_addr());
            node.mesh().abort();
        }
        // No other node notices this shutdown, which only ends the victim's tasks.
        tokio::spawn(victim.shutdown());
    }

    pub(crate) async fn shut_down_intermediary(&self, victim: Running) {
        self.mark_stopped(&victim);
        let addrs = Vec::from_iter(victim.nodes.iter().map(Node::local_addr));
        // An error means that calls were interrupted, which the history shows.
        let _ = victim.shutdown().await;
        addrs.into_iter().for_each(|addr| self.network.unplug(addr));
    }

    fn mark_stopped(&self, victim: &Running) {
        for intermediary in &mut self.state.lock().intermediaries {
            intermediary.running.take_if(|it| it.nodes[0].id() == victim.nodes[0].id());
        }
    }

    async fn start_intermediaries(self: &Arc<Self>, are_spares: bool) -> Vec<Running> {
        let mut started = Vec::new();
        let count = self.state.lock().intermediaries.len();
        for index in 0..count {
            let start = match &self.state.lock().intermediaries[index] {
                Intermediary { start, running: None, is_spare } if *is_spare == are_spares => {
                    start.clone()
                }
                _ => continue,
            };
            let running = start(self.clone()).await;
            self.state.lock().intermediaries[index].running = Some(running.clone());
            started.push(running);
        }
        started
    }
}
