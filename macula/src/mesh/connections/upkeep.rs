//! Connection maintenance: pools connections, health-checks their peers, and closes connections
//! that are unused or replaced, or whose peer has left.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quinn::Connection;
use tokio::time::{Instant, timeout};

use crate::membership::MembershipInput;
use crate::mesh::MeshInner;
use crate::rpc::channel::{Channel, PeerHealthChange, TICK};
use crate::transport::admission::AdmittedPeer;
use crate::transport::link::{LaneStream, PeerLink};
use crate::transport::relay::node_addr::NodeIdPrefix;

impl MeshInner {
    /// Creates a link from an admitted connection.
    pub(crate) fn link(
        &self,
        connection: Connection,
        admitted: AdmittedPeer,
        dialled: bool,
    ) -> (Arc<PeerLink>, LaneStream) {
        let link = PeerLink::new(connection, admitted, dialled, self.endpoint.is_udp);
        if let Some(socket) = &self.endpoint.relays
            && !link.0.is_relayed
        {
            // Lock order: this locks the connection, whose packet processing locks the table.
            let addr = link.0.peer_addr();
            socket.table.lock().add_link(link.0.token, NodeIdPrefix::new(&link.0.peer.id), addr);
        }
        if let Some(socket) = self.endpoint.tunnels.as_ref().filter(|_| link.0.is_tunnelled) {
            socket.admit(link.0.remote_addr());
        }
        self.send_trust_changes(&self.trust.policy.load(), &link.0);
        link
    }

    /// Unregisters a closed link from the sockets.
    pub(in crate::mesh) fn unlink(&self, link: &PeerLink) {
        if let Some(socket) = &self.endpoint.relays {
            socket.table.lock().remove_link(link.token);
        }
        if let Some(socket) = self.endpoint.tunnels.as_ref().filter(|_| link.is_tunnelled) {
            socket.end(link.remote_addr());
        }
    }

    /// Adds a channel to the pool, and retires the one that it replaces.
    pub(in crate::mesh) fn pool_channel(self: &Arc<Self>, channel: &Arc<Channel>) {
        let replaced = self.pool().insert(channel.clone());
        if let Some(replaced) = replaced {
            let former = replaced.link.peer.generation < channel.link.peer.generation;
            self.retire(replaced, former);
        }
        self.note_tcp_use(channel);
        if channel.link.is_tunnelled && channel.link.dialled {
            self.return_to_udp(channel);
        }
    }

    /// Removes a channel whose connection has closed.
    pub(in crate::mesh) fn remove_channel(&self, channel: &Arc<Channel>) {
        self.pool().remove(channel);
        self.unlink(&channel.link);
        self.report_distrust(&channel.link);
        self.note_tcp_use(channel);
        tracing::debug!(
            target: "macula::mesh::connections::upkeep",
            peer = %channel.link.peer.id,
            "unlinked"
        );
    }
}

/// The number of ticks between two checks for unused buffers: 200 ms.
const TRIM_TICKS: u64 = 4;
/// Grace period for reading the last packets from a peer process that has exited.
const LAST_PACKETS_TIME: Duration = Duration::from_millis(10);

impl MeshInner {
    /// Checks at each tick whether the peers with in-flight calls still respond.
    pub(crate) async fn watch_health(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for tick in 0_u64.. {
            ticks.tick().await;
            let channels = self.all_channels();
            let mut lost = false;
            for channel in &channels {
                if tick.is_multiple_of(TRIM_TICKS) {
                    channel.link.lane.trim();
                }
                self.tend_socket(&channel.link);
                let peer = channel.link.peer.id;
                let change = channel.check_health();
                if channel.link.has_hidden_node && !self.is_hidden {
                    // The peer is a hidden node: it calls this node, but is never called.
                    if matches!(change, PeerHealthChange::Ended) {
                        channel.link.close();
                    }
                    continue;
                }
                match change {
                    PeerHealthChange::None => {}
                    PeerHealthChange::FellSilent => self.log_unresponsive(peer),
                    PeerHealthChange::Answers => self.log_responsive(peer),
                    PeerHealthChange::Ended => self.close_after_exit(channel),
                }
                if channel.is_silent() {
                    self.try_another_path(channel);
                }
                lost |= matches!(change, PeerHealthChange::FellSilent | PeerHealthChange::Ended);
            }
            if lost {
                // Other peers may share the failure domain: a machine, a switch or a deployment.
                channels.iter().for_each(|channel| channel.check_peer());
            }
        }
    }

    /// Handles the exit of the peer's process: its calls are lost, and it is no longer a member.
    fn close_after_exit(self: &Arc<Self>, channel: &Arc<Channel>) {
        tracing::debug!(
            target: "macula::mesh::connections::upkeep",
            peer = %channel.link.peer.id,
            "peer process exited"
        );
        let (inner, channel) = (self.clone(), channel.clone());
        self.spawn(async move {
            tokio::time::sleep(LAST_PACKETS_TIME).await;
            channel.link.close();
            let member = inner.member_behind(&channel);
            match inner.is_hidden {
                true => inner.note_down(member),
                false => inner.membership.send(MembershipInput::Left(member)).await,
            }
        });
    }
}

impl MeshInner {
    /// Gracefully closes surplus connections that have had no calls for a while. Requests that the
    /// peer sends on them in the meantime are rejected as not executed.
    pub(crate) fn close_unused(&self) {
        let (kept, time) = (self.limits.kept_connections, self.limits.unused_connection_time);
        let needed = self.needed_nodes();
        let surplus = self.pool().surplus(kept, time, &needed);
        for channel in surplus {
            tracing::debug!(
                target: "macula::mesh::connections::upkeep",
                peer = %channel.link.peer.id,
                "closing idle connection"
            );
            self.traffic.unused.fetch_add(1, Ordering::Relaxed);
            channel.forget_unanswered();
            self.spawn(async move { channel.end(false).await });
        }
    }

    /// Sends keep-alive pings to peers from which no packet has arrived for most of the QUIC idle
    /// timeout. A request in flight at the timeout would be lost, and its caller could not know
    /// whether it ran.
    pub(crate) fn send_keep_alives(&self) {
        let quiet = self.limits.idle_timeout * 2 / 3;
        for channel in self.channels() {
            if channel.link.time_since_received() >= quiet {
                channel.ping();
            }
        }
    }
}

/// How long a replaced connection must be unused before it is closed.
const RETIRED_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Grace period for the last replies of a node that left.
const LAST_REPLIES_TIME: Duration = Duration::from_secs(1);

impl MeshInner {
    /// Closes a replaced connection once no call uses it and no packet has arrived on it for a
    /// while. The peer may still be using it, and its packets would otherwise be lost. A connection
    /// to a `former` generation of the peer is also closed as soon as it is unresponsive: the peer
    /// sends on another connection, so the former process has exited, and its calls are lost.
    pub(crate) fn retire(&self, channel: Arc<Channel>, former: bool) {
        if channel.link.is_closed() {
            return;
        }
        self.pool().retire(channel.clone());
        let since = Instant::now();
        self.spawn(async move {
            loop {
                tokio::select! {
                    () = tokio::time::sleep(TICK) => {}
                    () = channel.link.closed.cancelled() => return,
                }
                if former && channel.is_silent() {
                    return channel.link.close();
                }
                let unused =
                    since.elapsed().min(channel.link.time_since_received()) >= RETIRED_IDLE_TIMEOUT;
                if unused && channel.is_idle() {
                    return channel.end(false).await;
                }
            }
        });
    }

    /// Closes the connection to a node that has left or died, or is reported to have. The leave
    /// message may overtake the node's last replies, so this waits for them. If the node is in fact
    /// alive, it may just have sent a request, whose caller must receive an error. An unresponsive
    /// connection is closed immediately.
    pub(in crate::mesh) fn close_after_replies(&self, channel: Arc<Channel>) {
        if channel.is_silent() {
            return channel.link.close();
        }
        self.pool().retire(channel.clone());
        self.spawn(async move {
            if timeout(LAST_REPLIES_TIME, channel.end(true)).await.is_err() {
                channel.link.close();
            }
        });
    }
}
