//! Opens the channel to a member, and dispatches its control messages to the components.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quinn::Connection;

use super::hidden::ClusterFollower;
use super::links::SocketNegotiator;
use super::upkeep::ConnectionSupervisor;
use crate::membership::{MembershipInput, Packet};
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::join_status::JoinStatus;
use crate::mesh::base::local::LocalNode;
use crate::mesh::dial::Dialler;
use crate::mesh::dial::hole_punching::CANDIDATES;
use crate::mesh::directory_sync::fact_broadcast::BROADCAST;
use crate::mesh::directory_sync::labels::Sender;
use crate::mesh::directory_sync::{DirectorySync, LOAD_REPORTS};
use crate::mesh::gossip::members::MEMBERSHIP;
use crate::mesh::trust::TrustEnforcer;
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::transport::authentication::AdmittedPeer;
use crate::wire::{LinkMessage, Message};

/// Connects new channels to the components that handle their messages.
pub(crate) struct Dispatcher {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    sockets: Arc<SocketNegotiator>,
    enforcer: Arc<TrustEnforcer>,
    directory: Arc<DirectorySync>,
    supervisor: Arc<ConnectionSupervisor>,
    follower: Arc<ClusterFollower>,
}

impl Dispatcher {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        sockets: &Arc<SocketNegotiator>,
        enforcer: &Arc<TrustEnforcer>,
        directory: &Arc<DirectorySync>,
        supervisor: &Arc<ConnectionSupervisor>,
        follower: &Arc<ClusterFollower>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            sockets: sockets.clone(),
            enforcer: enforcer.clone(),
            directory: directory.clone(),
            supervisor: supervisor.clone(),
            follower: follower.clone(),
        })
    }

    pub(crate) async fn open_channel(
        self: &Arc<Self>,
        connection: Connection,
        admitted: AdmittedPeer,
        dialled: bool,
    ) -> Arc<Channel> {
        self.join_status.note_introduction(&admitted.introduction);
        let peer = admitted.introduction.member;
        let joining = admitted.introduction.optional.is_joining;
        let requested_members = admitted.requested_members;
        let (link, stream) = self.supervisor.link(connection, admitted, dialled);
        if self.local.is_hidden() {
            return self.follower.open_member_channel(link, stream);
        }
        // This node requested the member table of the peer.
        let messages = PeerMessageHandler::new(self.clone(), requested_members);
        let channel = Channel::start(link, stream, self.local.server.clone(), Box::new(messages));
        if channel.link.is_relayed {
            self.dialler.seek_direct_path(&channel);
        }
        tracing::debug!(
            target: "macula::mesh::connections",
            peer = %peer.id,
            addr = %peer.addr,
            dialled,
            "linked"
        );
        self.supervisor.pool_channel(&channel);
        self.directory.send_directory_state(&channel.link, joining);
        self.local.membership.send(MembershipInput::Alive(peer)).await;
        if joining && let Some(table) = self.local.membership.ask(MembershipInput::GetTable).await {
            self.local.traffic.membership.add(table.len());
            channel.link.send_if_open(Message::Members(table));
        }
        // The pool may have kept another connection to the same peer.
        self.connections.channel(&peer.id).unwrap_or(channel)
    }
}

/// Passes the membership and directory messages of a peer to this node.
struct PeerMessageHandler {
    dispatcher: Arc<Dispatcher>,
    /// The peer has yet to send its member table.
    expects_member_table: AtomicBool,
    /// The peer has sent a goodbye message.
    has_left: AtomicBool,
}

impl PeerMessageHandler {
    fn new(dispatcher: Arc<Dispatcher>, expects_member_table: bool) -> Self {
        Self {
            dispatcher,
            expects_member_table: AtomicBool::new(expects_member_table),
            has_left: AtomicBool::new(false),
        }
    }

    /// Handles a goodbye message. On a connection to an earlier generation of the peer, it applies
    /// to that generation. On the current connection, it applies to the peer's current generation,
    /// which may have changed since the connection opened.
    fn on_goodbye(&self, channel: &Arc<Channel>) {
        let dispatcher = &self.dispatcher;
        let is_member = dispatcher.cluster.is_member(&channel.link.peer.id);
        dispatcher
            .local
            .membership
            .send_detached(MembershipInput::Left(dispatcher.connections.peer_identity(channel)));
        if !is_member {
            // The cluster was at capacity, so no membership event closes the peer's connection.
            dispatcher.connections.close_after_replies(channel.clone());
        }
    }
}

impl ControlMessageHandler for PeerMessageHandler {
    fn message(&self, channel: &Arc<Channel>, message: Message) {
        let dispatcher = &self.dispatcher;
        let link = &channel.link;
        match message {
            Message::Record(bytes) => dispatcher.directory.on_record(link, bytes),
            Message::Summary(summary) => dispatcher.directory.on_summary(link, summary),
            Message::Digest(bytes) => dispatcher.directory.on_digest(link, &bytes),
            Message::Pull(nodes) => dispatcher.directory.on_pull(link, &nodes),
            Message::Labels(bytes) => dispatcher.directory.on_labels(link, &bytes, Sender::Member),
            Message::Members(table) => {
                if self.expects_member_table.swap(false, Ordering::Relaxed) {
                    let input = MembershipInput::Table(link.peer.id, table);
                    dispatcher.local.membership.send_detached(input);
                }
            }
            Message::Goodbye => {
                // A repeated goodbye has no effect.
                if !self.has_left.swap(true, Ordering::Relaxed) {
                    self.on_goodbye(channel);
                }
            }
            Message::Link(LinkMessage::Offer(offer)) => {
                dispatcher.sockets.on_socket_offer(link, offer);
            }
            Message::Trust(message) => dispatcher.enforcer.on_trust_message(link, message),
            // The link and the channel handle these messages.
            Message::Request { .. }
            | Message::Reply { .. }
            | Message::Cancel { .. }
            | Message::Extend { .. }
            | Message::Stalled { .. }
            | Message::Ping(_)
            | Message::Pong(_)
            | Message::Done
            | Message::Link(_)
            | Message::Unknown
            | Message::StreamReply { .. }
            // Only hidden nodes ask for these.
            | Message::GetMembers
            | Message::Fleet(_)
            | Message::LoadReports(_)
            | Message::Items(_)
            | Message::ItemLimit(_)
            | Message::Credit { .. } => {}
        }
    }

    fn datagram(&self, channel: &Arc<Channel>, datagram: Bytes) {
        match datagram.split_first() {
            // Accept a packet only if its claimed sender is the connected peer.
            Some((&MEMBERSHIP, packet)) if Packet::sender(packet) == Some(channel.link.peer.id) => {
                self.dispatcher
                    .local
                    .membership
                    .try_send(MembershipInput::Datagram(datagram.slice(1..)));
            }
            Some((&LOAD_REPORTS, reports)) => self.dispatcher.directory.on_load_reports(reports),
            Some((&BROADCAST, facts)) => self.dispatcher.directory.on_broadcast(facts),
            Some((&CANDIDATES, candidates)) => {
                self.dispatcher.dialler.on_candidates(channel, candidates)
            }
            _ => tracing::debug!(
                target: "macula::mesh::connections::messages",
                "received datagram of unknown kind"
            ),
        }
    }

    fn closed(&self, channel: &Arc<Channel>) {
        self.dispatcher.supervisor.remove_channel(channel);
    }
}
