//! The tasks that send the changes of a node to the others.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use nebula::call::{CallError, NodeRef};
use nebula::nodes::ServiceInstance;
use nebula::{Node, NodeId, Service};
use tokio::time::sleep;

use super::SharedError;
use super::hub::ObjectHub;
use super::peers::ExchangeProtocol;
use super::peers::SendDecision;
use crate::builtin::{node_of, spawn};

/// The metadata of the service with the run of its node, in hexadecimal digits.
const RUN_METADATA: &str = "run";

/// The time in which changes for a node are gathered, after others were sent to it. It grows with the number
/// of nodes beyond [`MANY_NODES`], so that a node that always has changes makes a bounded number of calls.
const GATHER: Duration = Duration::from_millis(10);
const MANY_NODES: usize = 32;

/// The pause after a message that did not arrive, doubled after each further one.
const PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Sends messages to other nodes.
pub(super) trait PeerClient<S: ExchangeProtocol>: Send + Sync + 'static {
    fn send(
        &self,
        peer: NodeId,
        message: S::Message,
    ) -> impl Future<Output = Result<S::Answer, CallError>> + Send;
}

impl<S: ExchangeProtocol> ObjectHub<S> {
    /// Exchanges changes with all nodes that serve the same service, until this node stops. `run` is a random
    /// number that tells the runs of this node apart. The service must [close](Self::close) the hub when it stops.
    pub(super) async fn take_part(
        self: Arc<Self>,
        node: Node,
        service: Service,
        run: u64,
        client: impl PeerClient<S>,
    ) {
        let service = node.serve(service.metadata(RUN_METADATA, format!("{run:x}"))).await;
        let service = match service {
            Ok(service) => service,
            Err(error) => {
                if !node.mesh().is_draining() {
                    tracing::error!(%error, "this node does not take part in shared state");
                }
                return self.close(error.into());
            }
        };
        let follow = Arc::clone(&self).follow_peers(node, service.name(), Arc::new(client));
        let mut status = service.watch();
        tokio::select! {
            () = follow => {}
            _ = status.wait_for(|status| status.has_ended()) => {}
        }
        self.close(SharedError::NodeStopped);
    }

    /// Sends changes to all nodes that serve the service, as they come and go.
    async fn follow_peers(
        self: Arc<Self>,
        node: Node,
        service: &str,
        client: Arc<impl PeerClient<S>>,
    ) {
        let mut instances = node.cluster().watch(|cluster| cluster.instances(service));
        while let Some(instances) = instances.changed().await {
            let listed = instances.into_iter().filter(|one| !one.local).filter_map(listed_peer);
            let listed = listed.collect();
            for peer in self.with(|state| state.set_peers(listed)) {
                spawn(&node, Arc::clone(&self).send(peer, Arc::clone(&client)));
            }
            self.notify_changed();
            self.notify_progress();
        }
    }

    /// Sends all changes to another node until it leaves.
    async fn send(self: Arc<Self>, peer: Arc<NodeRef>, client: Arc<impl PeerClient<S>>) {
        let mut changed = self.changed.subscribe();
        let mut pause = PAUSE;
        loop {
            changed.mark_unchanged();
            if self.check_open().is_err() {
                return;
            }
            let (next, last) = self.with(|state| {
                // Another run of the node has a task of its own.
                let is_there = state.peers().has(&peer);
                let next = if is_there { state.next(peer.id) } else { SendDecision::Left };
                (next, state.last_change())
            });
            let message = match next {
                SendDecision::Left => return,
                SendDecision::Idle => {
                    let _ = changed.changed().await;
                    continue;
                }
                SendDecision::Send(message) => message,
            };
            let answer = client.send(peer.id, message).await;
            let answer = answer
                .inspect_err(|error| tracing::debug!(%error, "shared state is sent again"))
                .ok();
            let (is_progress, has_all, peers) = self.with(|state| {
                let is_progress = state.peers().has(&peer) && state.answered(peer.id, answer);
                let confirmed = state.peers().get(peer.id).and_then(|peer| peer.confirmed);
                (is_progress, confirmed >= Some(last), state.peers().len())
            });
            if !is_progress {
                sleep(pause).await;
                pause = (pause * 2).min(MAX_PAUSE);
                continue;
            }
            self.notify_progress();
            pause = PAUSE;
            if has_all {
                sleep(GATHER * (peers / MANY_NODES).max(1) as u32).await;
            }
        }
    }
}

/// The node and the run of a service in the directory.
fn listed_peer(instance: ServiceInstance) -> Option<(NodeId, (NodeRef, u64))> {
    let run = u64::from_str_radix(instance.metadata.get(RUN_METADATA)?, 16).ok()?;
    Some((instance.node, (node_of(instance), run)))
}
