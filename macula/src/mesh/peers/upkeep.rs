//! Registers and unregisters connections, and health-checks their peers in between.

use std::sync::Arc;
use std::time::Duration;

use quinn::Connection;
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval_at, timeout_at};

use super::links::SocketNegotiator;
use crate::membership::MembershipInput;
use crate::mesh::base::Core;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reporter::Reporter;
use crate::mesh::dial::Dialler;
use crate::mesh::gossip::members::MemberTracker;
use crate::mesh::trust::TrustEnforcer;
use crate::rpc::channel::{Channel, PeerHealthChange, TICK};
use crate::transport::authentication::AdmittedPeer;
use crate::transport::link::{LaneStream, PeerLink};
use crate::transport::relay::node_addr::NodeIdPrefix;

/// The number of ticks between two checks whether the node has become idle: 1 s.
const ACTIVE_TICKS: u64 = 20;
/// The number of ticks between two checks for unused buffers: 200 ms.
const TRIM_TICKS: u64 = 4;
/// Grace period for reading the last packets from a peer process that has exited.
const EXIT_GRACE_PERIOD: Duration = Duration::from_millis(10);

/// Follows each connection from its admission until it closes.
pub(crate) struct ConnectionSupervisor {
    local: Arc<LocalNode>,
    reporter: Arc<Reporter>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    sockets: Arc<SocketNegotiator>,
    members: Arc<MemberTracker>,
    enforcer: Arc<TrustEnforcer>,
    /// On a leaf, makes the attachment check its hub every second again.
    pub(crate) hub_in_use: Notify,
}

impl ConnectionSupervisor {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        sockets: &Arc<SocketNegotiator>,
        members: &Arc<MemberTracker>,
        enforcer: &Arc<TrustEnforcer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            reporter: core.reporter.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            sockets: sockets.clone(),
            members: members.clone(),
            enforcer: enforcer.clone(),
            hub_in_use: Notify::new(),
        })
    }

    /// Creates a link from an admitted connection.
    pub(crate) fn link(
        &self,
        connection: Connection,
        admitted: AdmittedPeer,
        dialled: bool,
    ) -> (Arc<PeerLink>, LaneStream) {
        let (link, stream) =
            PeerLink::new(connection, admitted, dialled, Some(&self.local.endpoint.prober));
        if let Some(socket) = &self.local.endpoint.relays
            && !link.is_relayed
        {
            // Lock order: this locks the connection, whose packet processing locks the table.
            let addr = link.peer_addr();
            socket.table.lock().add_link(link.token, NodeIdPrefix::new(&link.peer.id), addr);
        }
        if let Some(socket) = self.local.endpoint.tunnels.as_ref().filter(|_| link.is_tunnelled) {
            socket.admit(link.remote_addr());
        }
        self.enforcer.send_trust_changes(&self.local.trust.policy.load(), &link, false);
        (link, stream)
    }

    /// Unregisters a closed link from the sockets.
    pub(crate) fn unlink(&self, link: &PeerLink) {
        if let Some(socket) = &self.local.endpoint.relays {
            socket.table.lock().remove_link(link.token);
        }
        if let Some(socket) = self.local.endpoint.tunnels.as_ref().filter(|_| link.is_tunnelled) {
            socket.end(link.remote_addr());
        }
    }

    /// Adds a channel to the pool, and retires the one that it replaces.
    pub(crate) fn pool_channel(self: &Arc<Self>, channel: &Arc<Channel>) {
        let replaced = self.connections.pool().insert(channel.clone());
        if let Some(replaced) = replaced {
            // The winner of a tie-break may be the dead flow because of which the peer redialled.
            if Arc::ptr_eq(&replaced, channel)
                && let Some(winner) = self.connections.channel(&channel.link.peer.id)
            {
                winner.check_peer();
            }
            let is_earlier_generation =
                replaced.link.peer.generation < channel.link.peer.generation;
            self.connections.retire(replaced, is_earlier_generation);
        }
        self.dialler.update_uses_tcp(channel);
        if channel.link.is_tunnelled && channel.link.dialled {
            self.dialler.return_to_udp(channel);
        }
    }

    /// Removes a channel whose connection has closed.
    pub(crate) fn remove_channel(&self, channel: &Arc<Channel>) {
        self.connections.pool().remove(channel);
        self.unlink(&channel.link);
        self.enforcer.report_distrust(&channel.link);
        self.dialler.update_uses_tcp(channel);
        tracing::debug!(
            target: "macula::mesh::connections::upkeep",
            peer = %channel.link.peer.id,
            "unlinked"
        );
    }

    /// Checks the connections at each tick while the node is active, and rarely while it is idle.
    pub(crate) async fn watch_health(self: Arc<Self>) {
        let LocalNode { server, tasks, .. } = &*self.local;
        let needs_ticks = || self.ticked_channels().iter().any(|channel| channel.needs_ticks());
        loop {
            let mut ticks = interval_at(tasks.next_tick(TICK), TICK);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while server.activity.take() || needs_ticks() {
                for tick in 0..ACTIVE_TICKS {
                    ticks.tick().await;
                    self.check_channels(tick.is_multiple_of(TRIM_TICKS));
                    // On a device, a second of ticks would cost far more than the call.
                    if self.local.is_via_hub() && !server.activity.take() && !needs_ticks() {
                        break;
                    }
                }
            }
            match timeout_at(self.local.next_idle_tick(), server.activity.wait()).await {
                Ok(()) => self.ticked_channels().iter().for_each(|channel| channel.resume_ticks()),
                Err(_) => self.check_channels(true),
            }
        }
    }

    fn ticked_channels(&self) -> Vec<Arc<Channel>> {
        self.connections.pool().ticked()
    }

    /// Sweeps the channels of a hub's leaves.
    pub(crate) async fn watch_attached(self: Arc<Self>) {
        for round in (0..=u8::MAX).cycle() {
            tokio::time::sleep_until(self.local.next_idle_tick()).await;
            let channels = Vec::from_iter(self.connections.pool().attached_shard(round).cloned());
            for channel in channels {
                self.check_attached(&channel);
                tokio::task::coop::consume_budget().await;
            }
        }
    }

    /// Checks a channel between a hub and a leaf, which gets ticks only while it needs them.
    pub(crate) fn check_attached(&self, channel: &Channel) {
        if channel.needs_ticks() {
            self.connections.pool().wake(&channel.link.peer.id);
            self.local.server.activity.set();
        } else {
            channel.link.lane.trim();
            if channel.check_health() == PeerHealthChange::Exited {
                channel.link.close();
            }
        }
    }

    /// Checks whether the peers with in-flight calls still respond, and maintains their sockets.
    fn check_channels(self: &Arc<Self>, trims_buffers: bool) {
        let channels = self.ticked_channels();
        let mut has_lost_peer = false;
        let mut has_recovered_peer = false;
        for channel in &channels {
            if trims_buffers {
                channel.link.lane.trim();
            }
            self.sockets.maintain_socket(&channel.link);
            let peer = channel.link.peer.id;
            let change = channel.check_health();
            if self.local.is_via_hub() || (channel.link.has_hidden_node && !self.local.is_hidden())
            {
                // The peer is not in this node's view, and is not redialled.
                if matches!(change, PeerHealthChange::Exited) {
                    channel.link.close();
                } else if self.local.is_via_hub() && change == PeerHealthChange::BecameUnresponsive
                {
                    self.hub_in_use.notify_one();
                }
                continue;
            }
            match change {
                PeerHealthChange::None => {}
                PeerHealthChange::BecameUnresponsive => self.reporter.log_unresponsive(peer),
                PeerHealthChange::Recovered => self.reporter.log_responsive(peer),
                PeerHealthChange::Exited => self.close_after_exit(channel),
            }
            if channel.is_unresponsive() {
                self.dialler.redial_unresponsive(channel);
            }
            has_lost_peer |=
                matches!(change, PeerHealthChange::BecameUnresponsive | PeerHealthChange::Exited);
            has_recovered_peer |= change == PeerHealthChange::Recovered;
        }
        if has_recovered_peer {
            // If the fault was this node's, the others recover now instead of after QUIC's backoff.
            channels
                .iter()
                .filter(|channel| channel.is_unresponsive())
                .for_each(|channel| channel.ping());
        }
        if has_lost_peer {
            // Other peers may share the failure domain: a machine, a switch or a deployment.
            channels.iter().for_each(|channel| channel.check_peer());
        }
    }

    /// Handles the exit of the peer's process: its calls are lost, and it is no longer a member.
    fn close_after_exit(self: &Arc<Self>, channel: &Arc<Channel>) {
        tracing::debug!(
            target: "macula::mesh::connections::upkeep",
            peer = %channel.link.peer.id,
            "peer process exited"
        );
        let this = self.clone();
        let channel = channel.clone();
        self.local.tasks.spawn(async move {
            tokio::time::sleep(EXIT_GRACE_PERIOD).await;
            channel.link.close();
            let member = this.connections.peer_identity(&channel);
            if this.local.is_hidden() {
                this.members.mark_down(member)
            } else if member.addr.ip() == this.local.me().addr.ip() {
                this.local.membership.send(MembershipInput::Left(member)).await;
            } else {
                // A firewall may have refused the probes, and only a lost member is redialled.
                this.local.membership.send(MembershipInput::Lost(member)).await;
            }
        });
    }
}
