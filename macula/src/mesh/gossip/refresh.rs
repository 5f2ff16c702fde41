//! On-demand refresh of a node's view of its cluster.
//!
//! A node immediately sends each new version of its record on its connections, which preserve
//! order. A ping therefore acts as a barrier: by the time the pong arrives, this node has the
//! record that was current when the peer received the ping.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use nebula_util::discard::Discard as _;
use nebula_util::wait::deadline_after;
use rand::RngExt;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::identity::NodeId;
use crate::limits::MAX_CONCURRENT_ATTEMPTS;
use crate::mesh::Mesh;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::join_status::JoinStatus;
use crate::mesh::base::local::LocalNode;
use crate::mesh::dial::Dialler;
use crate::rpc::channel::Channel;
use crate::wire::Message;

/// A peer that has not answered within this time is pinged again, unless it is known to be
/// unresponsive.
const PING_INTERVAL: Duration = Duration::from_millis(100);
/// If a connection is younger than this, the peer may have sent its record on another one.
const MAX_NEW_CONNECTION_AGE: Duration = Duration::from_secs(5);
/// Time for peers to learn that a node has left, after it closes its connections.
const LEAVE_PROPAGATION_DELAY: Duration = Duration::from_millis(50);

impl Mesh {
    /// Fetches the current record of each live member. Afterwards the [`view`](Self::view) contains
    /// what each member had published when this was called, and each member has this node's current
    /// record.
    ///
    /// Returns the members that did not answer within the timeout. For a member that is dead but
    /// not yet detected, the refresh waits half a second, or until a dial fails if there was no
    /// connection. If this node has not found its cluster in time, the result contains the node
    /// itself.
    ///
    /// A refresh pings each member, and dials unconnected members, 64 at a time: see
    /// [`kept_connections`](crate::Limits::kept_connections) for the cost. Concurrent refreshes are
    /// coalesced. Must be called within a Tokio runtime.
    ///
    /// This method is cancel safe.
    pub async fn refresh(&self, within: Duration) -> Vec<NodeId> {
        self.0.refresher.refresh_boxed(within).await
    }

    /// Runs anti-entropy with the connected peers now. Afterwards the view contains the record of
    /// each node that has finished a [refresh](Self::refresh). A node is dialled only if its join
    /// is still spreading, and it may have a service whose name `is_wanted`.
    ///
    /// This method is cancel safe.
    pub async fn sync_directory(&self, deadline: Instant, is_wanted: fn(&str) -> bool) {
        timeout_at(deadline, self.0.refresher.sync_boxed(is_wanted))
            .await
            .discard("anti-entropy brings the rest");
        self.0.core.cluster.publish();
    }
}

/// Runs refreshes, and coalesces concurrent ones.
pub(crate) struct Refresher {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    started_rounds: AtomicU64,
    /// The members that did not answer in the last round, or `None` if that round did not finish.
    /// Locked during a round.
    last_missing: Mutex<Option<Vec<NodeId>>>,
}

impl Refresher {
    pub(crate) fn new(core: &Core, dialler: &Arc<Dialler>) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            started_rounds: AtomicU64::default(),
            last_missing: Mutex::default(),
        })
    }

    fn refresh_boxed(&self, within: Duration) -> BoxFuture<'_, Vec<NodeId>> {
        Box::pin(async move {
            let rounds_before = self.started_rounds.load(Ordering::SeqCst);
            let deadline = deadline_after(within);
            let Ok(mut last) = timeout_at(deadline, self.last_missing.lock()).await else {
                return self.cluster.state().members().keys().copied().collect();
            };
            if self.started_rounds.load(Ordering::SeqCst) > rounds_before
                && let Some(missing) = &*last
            {
                return missing.clone();
            }
            self.started_rounds.fetch_add(1, Ordering::SeqCst);
            *last = None;
            let (missing, is_complete) = self.refresh_all(deadline).await;
            *last = is_complete.then(|| missing.clone());
            missing
        })
    }

    fn sync_boxed(&self, is_wanted: fn(&str) -> bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.join_status.watch_joining().wait_for(|joining| joining.joined).await.is_err() {
                return;
            }
            let compare = |channel| self.compare_with(channel);
            let channels = stream::iter(self.connections.channels());
            channels.for_each_concurrent(MAX_CONCURRENT_ATTEMPTS, compare).await;
            let introduce = |(node, addr)| async move {
                // The connection makes each node a member for the other.
                if let Ok(channel) = self.dialler.channel_to(node, addr).await
                    && answers_ping(&channel).await
                {
                    self.refresh_one(node).await;
                }
            };
            let partially_known_nodes = stream::iter(self.partially_known_nodes(is_wanted));
            partially_known_nodes.for_each_concurrent(MAX_CONCURRENT_ATTEMPTS, introduce).await;
        })
    }

    /// The peer's digest precedes its first pong, and the pulled records precede the second.
    async fn compare_with(&self, channel: Arc<Channel>) {
        if channel.is_unresponsive() || !self.cluster.is_member(&channel.link.peer.id) {
            return;
        }
        let summary = Message::Summary(self.cluster.state().replica().summary());
        self.connections.send_counted(&channel.link, summary);
        if answers_ping(&channel).await {
            answers_ping(&channel).await;
        }
    }

    /// The nodes whose record has arrived before their membership, or the reverse.
    fn partially_known_nodes(&self, is_wanted: fn(&str) -> bool) -> Vec<(NodeId, SocketAddr)> {
        let me = self.local.me().id;
        let state = self.cluster.state();
        let without_record =
            state.members().iter().filter(|(id, _)| state.replica().get(id).is_none());
        let unconfirmed = (state.replica().unconfirmed())
            .filter(|record| record.node != me && !state.members().contains_key(&record.node))
            .filter(|record| record.services.iter().any(|service| is_wanted(&service.name)))
            .filter_map(|record| Some((record.node, *record.addrs.first()?)));
        without_record.map(|(id, member)| (*id, member.addr)).chain(unconfirmed).collect()
    }

    /// Returns the members that did not answer, and whether all members were pinged before the
    /// deadline.
    async fn refresh_all(&self, deadline: Instant) -> (Vec<NodeId>, bool) {
        let mut joining = self.join_status.watch_joining();
        let joined = joining.wait_for(|joining| joining.joined);
        if timeout_at(deadline, joined).await.is_err() || self.join_status.is_standalone() {
            return (vec![self.local.me().id], false);
        }
        let members: Vec<_> = self.cluster.state().members().keys().copied().collect();
        let mut missing: BTreeSet<_> = members.iter().copied().collect();
        let refresh = |node| async move { (node, self.refresh_one(node).await) };
        let mut answers =
            stream::iter(members).map(refresh).buffer_unordered(MAX_CONCURRENT_ATTEMPTS);
        let all = async {
            while let Some((node, is_current)) = answers.next().await {
                if is_current {
                    missing.remove(&node);
                }
            }
        };
        let is_complete = timeout_at(deadline, all).await.is_ok();
        drop(answers);
        let state = self.cluster.state();
        missing.retain(|node| state.members().contains_key(node));
        drop(state);
        // The records have arrived, but are not in the view yet.
        self.cluster.publish();
        (missing.into_iter().collect(), is_complete)
    }

    /// Fetches a member's current record. Returns false if the member does not answer.
    async fn refresh_one(&self, node: NodeId) -> bool {
        loop {
            let Some(addr) = self.cluster.member(&node).map(|member| member.addr) else {
                return true;
            };
            let Ok(channel) = self.dialler.channel_to(node, addr).await else { break };
            let is_new = channel.link.since.elapsed() < MAX_NEW_CONNECTION_AGE;
            let has_record = self.cluster.state().replica().get(&node).is_some();
            if is_new || !has_record || self.local.is_hidden() {
                channel.link.lane.push_if_open(&Message::Pull(vec![node]));
                // If the peer's lane is full, its record follows its next ping response.
                if !answers_ping(&channel).await {
                    break;
                }
            }
            if !answers_ping(&channel).await {
                break;
            }
            // A peer that is closing a connection no longer sends its record on it.
            if channel.is_open() {
                return true;
            }
        }
        sleep(LEAVE_PROPAGATION_DELAY).await;
        !self.cluster.is_member(&node)
    }
}

/// Whether the peer answers a new ping before it is found unresponsive.
pub(crate) async fn answers_ping(channel: &Channel) -> bool {
    // A unique nonce for this ping.
    let nonce = rand::rng().random_range(1..=u64::MAX);
    let ping = channel.link.pings.register(nonce);
    loop {
        if channel.link.lane.push(&Message::Ping(nonce)).is_err() {
            return channel.is_done();
        }
        tokio::select! {
            answered = timeout(PING_INTERVAL, ping.answered()) => match answered {
                Ok(()) => return true,
                Err(_) if channel.is_unresponsive() => return false,
                Err(_) => channel.check_peer(),
            },
            () = channel.link.closed.cancelled() => return channel.is_done(),
        }
    }
}

#[cfg(test)]
mod tests;
