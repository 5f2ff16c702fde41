//! Applies the outputs of the membership state machine: updates the cluster state, closes the
//! connections of dead members, and sends membership packets.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use nebula_util::discard::Discard as _;

use super::verify::ClaimVerifier;
use crate::directory::replica::NodeRecordVersion;
use crate::identity::NodeId;
use crate::membership::{
    Member, MembershipInput, MembershipOutput, Packet, PingTimeouts, RecordVersionHint,
};
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::join_status::JoinStatus;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reach::{Reachability, needs_relay};
use crate::mesh::base::reporter::Reporter;
use crate::mesh::dial::Dialler;
use crate::mesh::own_record::RecordPublisher;
use crate::rpc::channel::Channel;
use crate::util::log_throttle::{LogSubject, LogTopic};

/// The first byte of a datagram with a membership packet.
pub(crate) const MEMBERSHIP: u8 = 0;

/// With this many connections, a node gossips only on existing ones. With fewer, it dials the
/// packets' random targets, so that the connection graph stays connected regardless of which seeds
/// the nodes joined through.
const MIN_CONNECTIONS: usize = 16;
/// Like [`MIN_CONNECTIONS`], for targets behind a relay. Such a connection costs the relay about 6
/// KB, and relays link all nodes anyway.
const MIN_CONNECTIONS_FOR_RELAYED_TARGETS: usize = 4;

/// The only component that adds and removes members.
pub(crate) struct MemberTracker {
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    publisher: Arc<RecordPublisher>,
    verifier: Arc<ClaimVerifier>,
    /// Set when the node learns that it was declared dead, and cleared when it looks for the cause.
    was_declared_dead: AtomicBool,
}

impl MemberTracker {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        publisher: &Arc<RecordPublisher>,
        verifier: &Arc<ClaimVerifier>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            reach: core.reach.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            reporter: core.reporter.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            publisher: publisher.clone(),
            verifier: verifier.clone(),
            was_declared_dead: AtomicBool::default(),
        })
    }

    pub(crate) fn on_membership(self: &Arc<Self>, output: MembershipOutput) {
        match output {
            MembershipOutput::Send { to, packet } => self.send_packet(to, &packet),
            MembershipOutput::Up(member) | MembershipOutput::Redial(member)
                if member.id == self.local.me().id => {}
            MembershipOutput::Up(member) => {
                self.dialler.check_predecessors(&member);
                // If the node's record has not arrived yet, its name is logged on arrival.
                let is_new_with_record = self.cluster.add_member(member);
                // A node that has detected that it is behind a NAT changes its address and
                // generation, but keeps its connections, which may be the only path to it. If it
                // was restarted instead, it reconnects.
                let keeps_connection = (needs_relay(&member) || self.local.is_partial)
                    && self
                        .connections
                        .channel(&member.id)
                        .is_some_and(|channel| !channel.is_unresponsive());
                let replaced =
                    if keeps_connection { None } else { self.connections.pool().renew(&member) };
                if let Some(replaced) = replaced {
                    self.connections.retire(replaced, true);
                }
                if is_new_with_record {
                    self.reporter.log_up(member.id);
                }
            }
            MembershipOutput::Down(member) => self.on_down(member),
            // A node in a partial mesh redials only its neighbours.
            MembershipOutput::Redial(_) if self.local.is_partial => {}
            MembershipOutput::Redial(member) => {
                let this = self.clone();
                self.local.tasks.spawn(async move {
                    // If the node is alive, which is rare, the new connection reports that to the
                    // membership task.
                    this.dialler
                        .channel_to(member.id, member.addr)
                        .await
                        .discard("only success is news");
                });
            }
            MembershipOutput::Renewed(me) => self.on_renewed(me),
            MembershipOutput::Verify { claimed, known_generation, ping, from } => {
                let this = self.clone();
                self.local.tasks.spawn(async move {
                    let is_confirmed =
                        this.verifier.verify(claimed, known_generation, ping, from).await;
                    this.local
                        .membership
                        .send(MembershipInput::Verified(claimed, is_confirmed))
                        .await;
                });
            }
            MembershipOutput::Ping(member) => {
                let this = self.clone();
                self.local.tasks.spawn(async move {
                    let is_alive = this.verifier.is_alive(&member.id, PingTimeouts::PROBE).await;
                    this.local.membership.send(MembershipInput::Pinged(member, is_alive)).await;
                });
            }
            MembershipOutput::Hint { hint, from } => self.on_hint(&hint, from),
            MembershipOutput::MemberTableReceived => {
                // Tasks that wait for `member_table_received` read the view next, so it is published first.
                self.cluster.publish();
                self.join_status.mark_member_table_received();
            }
            MembershipOutput::Idle => self.cluster.publish(),
        }
    }

    fn on_down(&self, member: Member) {
        if !self.cluster.remove_member(&member) {
            return;
        }

        // A node that hears from no peer may itself be at fault.
        let is_alone = self.connections.channels().iter().all(|channel| channel.is_unresponsive());
        let channels = self.connections.pool().forget(&member);
        channels.iter().filter(|_| is_alone).for_each(|channel| channel.rule_out_crash());
        channels.into_iter().for_each(|channel| self.connections.close_after_replies(channel));

        self.reporter.log_down(member.id);
    }

    /// Adopts a new generation or address of this node.
    fn on_renewed(&self, me: Member) {
        // If this node has raised its generation itself, its record already has it.
        let is_raised = self.cluster.state().local_record().record().incarnation >= me.generation;
        let was_declared_dead = !is_raised && self.local.me().addr == me.addr;
        self.was_declared_dead.fetch_or(was_declared_dead, Ordering::Relaxed);
        if was_declared_dead
            && let Some(suppressed) = self.reporter.may_log(LogTopic::Renewed, LogSubject::ThisNode)
        {
            let generation = me.generation;
            tracing::warn!(
                target: "macula::mesh::connections",
                generation,
                left_out = suppressed,
                "declared dead by other nodes; rejoined"
            );
        }

        *self.local.identity.lock() = me;
        // The signed record proves the new generation to other nodes.
        self.publisher.update_record(|record| {
            record.incarnation = record.incarnation.max(me.generation);
            record.addrs = self.reach.addrs(&me);
        });
    }

    /// Removes a node from the view. The contact lists it again if it is alive.
    pub(crate) fn mark_down(self: &Arc<Self>, member: Member) {
        self.on_membership(MembershipOutput::Down(member));
        self.cluster.publish();
    }

    /// Returns whether this node was declared dead since the last call.
    pub(crate) fn take_declared_dead(&self) -> bool {
        self.was_declared_dead.swap(false, Ordering::Relaxed)
    }

    /// Handles a hint that the record of a node has a new version, and pulls that version if it is
    /// unknown here.
    fn on_hint(&self, hint: &RecordVersionHint, from: Option<Member>) {
        if hint.node == self.local.me().id {
            return;
        }
        let entry = NodeRecordVersion {
            node: hint.node,
            incarnation: hint.incarnation,
            version: hint.version,
        };
        if !self.cluster.state().replica().compare(&[entry]).to_request.is_empty() {
            let from = from.map(|member| member.id);
            let channel =
                self.connections.channel(&hint.node).or_else(|| self.connections.channel(&from?));
            if let Some(channel) = channel {
                self.connections.pull(&channel.link, vec![hint.node]);
            }
        }
    }

    /// Whether this peer is a preferred probe target: it is connected, or a new connection would be
    /// kept. If the cluster exceeds the connection limit, unconnected peers are preferred only
    /// until half the limit is reached, because other nodes open connections too, and each
    /// connection above the limit would evict another.
    pub(crate) fn is_preferred(&self, peer: &NodeId) -> bool {
        let max_connections = self.local.limits.kept_connections;
        if self.cluster.state().members().len() <= max_connections {
            return true;
        }
        let pool = self.connections.pool();
        pool.channel(peer).is_some() || pool.channels().count() < max_connections / 2
    }

    fn send_packet(self: &Arc<Self>, to: Member, packet: &[u8]) {
        let mut datagram = Vec::with_capacity(packet.len() + 1);
        datagram.push(MEMBERSHIP);
        datagram.extend_from_slice(packet);
        let datagram = Bytes::from(datagram);
        self.local.traffic.membership.add(datagram.len());
        if let Some(channel) = self.connections.channel(&to.id) {
            self.dialler.expect_acknowledgement(&channel);
            return channel.link.send_datagram(datagram);
        }
        // Nodes that are not members are not dialled, because a peer may name any node and any
        // address.
        let Some(member) = self.cluster.member(&to.id) else { return };
        let min_connections = if self.local.is_partial {
            1
        } else if needs_relay(&member) {
            MIN_CONNECTIONS_FOR_RELAYED_TARGETS
        } else {
            MIN_CONNECTIONS
        };
        if let Some((channel, redirected)) = self.alternative_channel(packet, min_connections) {
            return channel.link.send_datagram(redirected);
        }
        if self.local.is_partial {
            return;
        }
        let this = self.clone();
        self.local.tasks.spawn(async move {
            if let Ok(channel) = this.dialler.channel_to(member.id, member.addr).await {
                channel.link.send_datagram(datagram);
            }
        });
    }

    /// Gossip may go to any node, so it uses an existing connection if there are enough.
    fn alternative_channel(
        &self,
        packet: &[u8],
        min_connections: usize,
    ) -> Option<(Arc<Channel>, Bytes)> {
        let channel = self.connections.pool().random_channel(min_connections, &mut rand::rng())?;
        let member = self.cluster.member(&channel.link.peer.id)?;
        let mut datagram = vec![MEMBERSHIP];
        datagram.extend(Packet::redirected(packet, member)?);
        Some((channel, datagram.into()))
    }
}
