//! The node's open connections: finds them, sends directory messages on them, and closes those that
//! are unused or replaced, or whose peer has left.
//!
//! A [`Channel`] is one connection with its calls, and its *lane* is the ordered stream that its
//! messages share. The pool holds a channel in one of three roles:
//!
//! - *Active*: new calls to the peer use it. Each peer has at most one.
//! - *Retired*: it takes no new calls, for example because a newer connection has replaced it, but
//!   stays open for the calls in flight.
//! - *Attached*: it connects a hub and a leaf, which is a node that is not a member and reaches the
//!   cluster only through that hub.

pub(crate) mod pool;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};

use self::pool::ConnectionPool;
use super::cluster::Cluster;
use super::local::LocalNode;
use super::reach::{Reachability, relays_of};
use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::membership::Member;
use crate::rpc::channel::{Channel, TICK};
use crate::transport::link::PeerLink;
use crate::transport::relay::node_addr::NodeIdPrefix;
use crate::wire::Message;

/// How long a replaced connection must be unused before it is closed.
const RETIRED_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a replaced connection may be unresponsive while its successor works, on top of four
/// round trips. This leaves time for one more ping.
const DEAD_FLOW_TIMEOUT: Duration = Duration::from_millis(1500);
/// Grace period for the last replies of a node that left.
const LAST_REPLIES_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The per-message overhead on the lane: the length, the kind and the fields other than the body.
const HEADER_BYTES: usize = 8;
/// Maximum number of records pulled per request.
pub(crate) const MAX_RECORDS_PER_PULL: usize = 1024;

/// Owns the connection pool.
pub(crate) struct Connections {
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    cluster: Arc<Cluster>,
    pool: Mutex<ConnectionPool>,
}

impl Connections {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        reach: &Arc<Reachability>,
        cluster: &Arc<Cluster>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            reach: reach.clone(),
            cluster: cluster.clone(),
            pool: Mutex::new(ConnectionPool::new(local.me().id)),
        })
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, ConnectionPool> {
        self.pool.lock()
    }

    /// Returns the channel on which calls to a peer are sent, if there is one.
    pub(crate) fn channel(&self, peer: &NodeId) -> Option<Arc<Channel>> {
        self.pool().channel(peer).cloned()
    }

    pub(crate) fn channels(&self) -> Vec<Arc<Channel>> {
        self.pool().channels().cloned().collect()
    }

    /// Returns the active, the retired and the attached channels.
    pub(crate) fn all_channels(&self) -> Vec<Arc<Channel>> {
        let pool = self.pool();
        pool.all().chain(pool.attached()).cloned().collect()
    }

    /// Returns the channel to a member or to an attached peer.
    pub(crate) fn any_channel(&self, node: &NodeId) -> Option<Arc<Channel>> {
        self.channel(node).or_else(|| self.pool().attached_channel(node).cloned())
    }

    /// Uses the channel between a hub and a leaf for new calls.
    pub(crate) fn attach(&self, channel: &Arc<Channel>) {
        let previous = self.pool().attach(channel);
        if let Some(previous) = previous {
            let successor = channel.clone();
            self.close_if_dead(previous, move || Some(successor.clone()));
        }
    }

    /// Returns the peer's address and generation as the member table has them. If the peer is not a
    /// member, or another channel to it is active, returns those with which `channel` was opened.
    pub(crate) fn peer_identity(&self, channel: &Arc<Channel>) -> Member {
        let peer = channel.link.peer;
        let known = self.cluster.member(&peer.id);
        let is_current =
            self.channel(&peer.id).is_none_or(|current| Arc::ptr_eq(&current, channel));
        known.filter(|_| is_current).unwrap_or(peer)
    }

    /// Sends a message about the directory, and counts it. Anti-entropy repairs its loss.
    pub(crate) fn send_counted(&self, link: &Arc<PeerLink>, message: Message) {
        self.local.traffic.directory.add(HEADER_BYTES + message.body_len());
        link.send_if_open(message);
    }

    /// Answers a peer's request for records or revocations. `message` wraps each of them.
    ///
    /// As many as fit on the lane are sent immediately, so that they arrive before the reply to any
    /// ping that followed the request. A task sends the rest as the lane drains, so that calls are
    /// not delayed.
    pub(crate) fn send_batch(
        &self,
        link: &Arc<PeerLink>,
        records: Vec<Bytes>,
        message: fn(Bytes) -> Message,
    ) {
        let mut records = records.into_iter();
        while link.lane.has_capacity() {
            let Some(record) = records.next() else { return };
            self.send_counted(link, message(record));
        }

        let records: Vec<_> = records.collect();
        if records.is_empty() {
            return;
        }

        // Ignore the request if the previous records are still being sent. The peer compares
        // digests again later.
        let Ok(transfer) = link.transfers.clone().try_acquire_owned() else { return };
        let count_traffic =
            |record: &Bytes| self.local.traffic.directory.add(HEADER_BYTES + record.len());
        records.iter().for_each(count_traffic);

        let link = link.clone();
        self.local.tasks.spawn(async move {
            for record in records {
                // If the link closes in the meantime, the next round compares with another peer.
                if link.lane.ready().await.is_err() || link.send(message(record)).is_err() {
                    return;
                }
            }
            drop(transfer);
        });
    }

    /// Asks the peer for the records of these nodes.
    pub(crate) fn pull(&self, link: &Arc<PeerLink>, wanted: Vec<NodeId>) {
        for nodes in wanted.chunks(MAX_RECORDS_PER_PULL) {
            self.send_counted(link, Message::Pull(nodes.to_vec()));
        }
    }

    /// Gracefully closes surplus connections that have had no calls for a while. Requests that the
    /// peer sends on them in the meantime are rejected as not executed.
    pub(crate) fn close_unused(&self) {
        let max_connections = self.local.limits.kept_connections;
        let min_idle = self.local.limits.unused_connection_time;
        let needed = self.needed_nodes();
        let surplus = self.pool().evict_idle(max_connections, min_idle, &needed);
        for channel in surplus {
            tracing::debug!(
                target: "macula::mesh::connections::upkeep",
                peer = %channel.link.peer.id,
                "closing idle connection"
            );
            self.local.traffic.closed_idle.fetch_add(1, Ordering::Relaxed);
            channel.expire_unanswered();
            let is_peer_declared_dead = false;
            self.local
                .tasks
                .spawn(async move { channel.close_gracefully(is_peer_declared_dead).await });
        }
    }

    /// The nodes whose connections must stay open even without calls: the relays and, if this node
    /// is a relay, its clients, because a relay cannot dial them. A node in a partial mesh connects
    /// only to the peers that it needs, so it keeps all its connections.
    fn needed_nodes(&self) -> BTreeSet<NodeId> {
        if self.local.is_partial {
            return self.pool().channels().map(|channel| channel.link.peer.id).collect();
        }
        let Some(socket) = &self.local.endpoint.relays else { return BTreeSet::new() };

        let mut needed: Vec<_> = self.cluster.known_relays().into_keys().collect();
        if self.reach.is_relay() {
            let me = NodeIdPrefix::new(&self.local.me().id);
            let recently_relayed = socket
                .table
                .lock()
                .recently_relayed_nodes(self.local.limits.unused_connection_time, Instant::now());
            let view = self.cluster.view();
            let is_relay_client = |record: &NodeRecord| {
                recently_relayed.contains(&NodeIdPrefix::new(&record.node))
                    || relays_of(record).any(|relay| relay == me)
            };
            let relay_clients = view
                .nodes()
                .iter()
                .filter(|node| node.record.as_deref().is_some_and(is_relay_client));
            needed.extend(relay_clients.map(|node| node.id));

            let tunnelled = self.channels().into_iter().filter(|channel| channel.link.is_tunnelled);
            needed.extend(tunnelled.map(|channel| channel.link.peer.id));
        }
        BTreeSet::from_iter(needed)
    }

    /// Sends keep-alive pings to peers from which no packet has arrived for most of the QUIC idle
    /// timeout. A request in flight at the timeout would be lost, and its caller could not know
    /// whether it ran.
    pub(crate) fn send_keep_alives(&self) {
        let keep_alive_interval = self.local.limits.idle_timeout * 2 / 3;
        for channel in self.channels() {
            if channel.link.time_since_received() >= keep_alive_interval {
                channel.ping();
            }
        }
    }

    /// Closes a replaced connection gracefully once no call uses it and no packet has arrived on it
    /// for a while. The peer may still be using it, and its packets would otherwise be lost.
    ///
    /// A graceful close needs the peer's answer, so an unresponsive connection is left to
    /// [`close_if_dead`](Self::close_if_dead). If it leads to an earlier generation of the peer
    /// (`is_earlier_generation`), it is closed as soon as it is unresponsive.
    pub(crate) fn retire(self: &Arc<Self>, channel: Arc<Channel>, is_earlier_generation: bool) {
        if channel.link.is_closed() {
            return;
        }

        self.pool().retire(channel.clone());
        let this = Arc::clone(self);
        let peer = channel.link.peer.id;
        self.close_if_dead(channel.clone(), move || this.channel(&peer));

        let since = Instant::now();
        self.local.tasks.spawn(async move {
            while channel.link.closed.run_until_cancelled(sleep(TICK)).await.is_some() {
                if is_earlier_generation && channel.is_unresponsive() {
                    return channel.link.close();
                }
                let unused =
                    since.elapsed().min(channel.link.time_since_received()) >= RETIRED_IDLE_TIMEOUT;
                if unused && channel.is_idle() {
                    let is_peer_declared_dead = false;
                    return channel.close_gracefully(is_peer_declared_dead).await;
                }
            }
        });
    }

    /// Spawns a task that closes `channel` if it stays unresponsive while a newer channel to the
    /// same peer works. `successor` returns that channel, or `None` to end the task.
    ///
    /// The peer may have redialled because the network drops the old connection's packets. It then
    /// cannot cancel its calls on that connection, so closing it cancels them.
    pub(crate) fn close_if_dead(
        &self,
        channel: Arc<Channel>,
        successor: impl Fn() -> Option<Arc<Channel>> + Send + 'static,
    ) {
        channel.check_peer();
        let acceptable_pause = self.local.limits.acceptable_pause;
        self.local.tasks.spawn(async move {
            let mut dead_for = Duration::ZERO;
            while channel.link.closed.run_until_cancelled(sleep(TICK)).await.is_some() {
                let Some(successor) = successor() else { return };
                let is_dead = channel.is_unresponsive() && !successor.is_unresponsive();
                dead_for = if is_dead { dead_for + TICK } else { Duration::ZERO };

                let (peer, next) = (&channel.link.peer, &successor.link.peer);
                // A peer that has not restarted gets the configured pause on top.
                let has_restarted = peer.id == next.id && peer.generation != next.generation;
                let pause = if has_restarted { Duration::ZERO } else { acceptable_pause };

                if dead_for >= DEAD_FLOW_TIMEOUT + 4 * successor.link.last_round_trip() + pause {
                    // The same run of the peer answers on the successor, so it has not crashed.
                    if (peer.id, peer.generation) == (next.id, next.generation) {
                        channel.rule_out_crash();
                    }
                    return channel.link.close();
                }
            }
        });
    }

    /// Closes the connection to a node that has left or died, or is reported to have. The leave
    /// message may overtake the node's last replies, so this waits for them. If the node is in fact
    /// alive, it may just have sent a request, whose caller must receive an error. An unresponsive
    /// connection is closed immediately.
    pub(crate) fn close_after_replies(&self, channel: Arc<Channel>) {
        if channel.is_unresponsive() {
            return channel.link.close();
        }
        self.pool().retire(channel.clone());
        self.local.tasks.spawn(async move {
            let is_peer_declared_dead = true;
            let closed = channel.close_gracefully(is_peer_declared_dead);
            if timeout(LAST_REPLIES_GRACE_PERIOD, closed).await.is_err() {
                channel.link.close();
            }
        });
    }
}

#[cfg(test)]
mod tests;
