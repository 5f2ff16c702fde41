//! Hidden nodes, which observe and call the cluster without being members.
//!
//! A hidden node has one *contact*: a member that it polls once a second, and whose view of the
//! cluster it adopts. The hidden node announces nothing about itself, and connects to other members
//! only to call them. A member that the contact does not list stays in the view as long as it
//! responds on such a connection.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::seq::IteratorRandom;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::MeshInner;
use super::fact_broadcast::BROADCAST;
use crate::directory::facts::{MAX_BATCH_ENTRIES, MAX_FACT_BYTES, encode_batch};
use crate::identity::NodeId;
use crate::membership::{Member, MembershipInput, MembershipOutput, read_members};
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::transport::link::{LaneStream, PeerLink};
use crate::wire::Message;

/// The interval at which the contact's view is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of members that are dialled in a round to find another contact.
const CONTACT_ATTEMPTS: usize = 4;

impl MeshInner {
    /// Rejects all incoming connections.
    pub(super) async fn reject_peers(self: Arc<Self>) {
        while let Some(incoming) = self.endpoint.accept().await {
            incoming.refuse();
        }
    }

    /// Sets up a connection that this hidden node has dialled.
    pub(super) fn meet_member(self: &Arc<Self>, link: (Arc<PeerLink>, LaneStream)) -> Arc<Channel> {
        let messages = MemberMessageHandler(Arc::clone(self));
        let channel = Channel::start(link, self.server.clone(), messages);
        self.pool_channel(&channel);
        // The pool may have kept another connection to the same member.
        let channel = self.channel(&channel.link.peer.id).unwrap_or(channel);
        self.on_membership(MembershipOutput::Up(channel.link.peer));
        self.publish();
        if !*self.introduced.borrow() {
            self.request_view(&channel.link);
        }
        channel
    }

    /// Polls the contact for cluster changes while the node runs.
    pub(super) async fn follow_cluster(self: Arc<Self>) {
        let mut rounds = interval(POLL_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            rounds.tick().await;
            self.run_maintenance();
            let answers = |channel: &&Arc<Channel>| channel.is_open() && !channel.is_silent();
            let contact = self.pool().channels().find(answers).cloned();
            match contact {
                Some(channel) => self.request_view(&channel.link),
                None => self.find_contact(),
            }
        }
    }

    fn request_view(&self, contact: &Arc<PeerLink>) {
        // If the link closes in the meantime, the next round asks another member.
        let _ = contact.send(Message::GetMembers);
        let _ = contact.send(Message::Summary(self.state().replica.summary()));
    }

    /// Dials some of the known members. Unresponsive members are removed, so that the seeds are
    /// dialled again when no member is left.
    fn find_contact(self: &Arc<Self>) {
        let members =
            self.state().alive.values().copied().sample(&mut rand::rng(), CONTACT_ATTEMPTS);
        for member in members {
            let inner = Arc::clone(self);
            self.spawn(async move {
                let dialled = inner.channel_to(member.id, member.addr).await;
                if dialled.is_err() && !inner.is_responsive(&member.id) {
                    inner.note_down(member);
                }
            });
        }
    }

    /// Removes a node from the view. The contact lists it again if it is alive.
    pub(super) fn note_down(self: &Arc<Self>, member: Member) {
        self.on_membership(MembershipOutput::Down(member));
        self.publish();
    }

    /// Adopts the contact's member list. The contact may not yet know that a node has started, so
    /// the list cannot remove a responsive node or replace it with an earlier generation.
    fn replace_members(self: &Arc<Self>, members: &BTreeMap<NodeId, Member>) {
        let known = self.state().alive.clone();
        for member in members.values().filter(|member| known.get(&member.id) != Some(member)) {
            let is_former =
                known.get(&member.id).is_some_and(|it| it.generation > member.generation);
            if !(is_former && self.is_responsive(&member.id)) {
                self.on_membership(MembershipOutput::Up(*member));
            }
        }
        for member in known.values().filter(|member| !members.contains_key(&member.id)) {
            if !self.is_responsive(&member.id) {
                self.on_membership(MembershipOutput::Down(*member));
            }
        }
        self.publish();
        self.introduced.send_replace(true);
    }

    /// Whether a member responds on its connection, or on a replaced one that still has calls. Also
    /// pings the member, so that the next round detects an unresponsive member even without calls.
    fn is_responsive(&self, member: &NodeId) -> bool {
        if let Some(channel) = self.channel(member).filter(|channel| !channel.is_silent()) {
            channel.check_peer();
            return true;
        }
        let channels = self.all_channels();
        let mut own = channels.iter().filter(|channel| channel.link.peer.id == *member);
        own.any(|channel| channel.is_open() && !channel.is_silent() && !channel.is_idle())
    }
}

/// Handles messages from members to this hidden node.
struct MemberMessageHandler(Arc<MeshInner>);

impl ControlMessageHandler for MemberMessageHandler {
    fn message(&self, channel: &Arc<Channel>, message: Message) {
        let (node, link) = (&self.0, &channel.link);
        match message {
            Message::Record(bytes) => node.on_record(link, bytes),
            Message::Digest(bytes) => node.on_digest(link, &bytes),
            Message::LoadReports(bytes) => node.on_facts(&bytes),
            Message::Members(table) => match read_members(&table, node.limits.max_members) {
                Ok(members) => node.replace_members(&members),
                Err(error) => tracing::warn!(
                    target: "macula::mesh::hidden",
                    peer = %link.peer.id,
                    %error,
                    "cannot decode member table"
                ),
            },
            Message::Goodbye => node.note_down(link.peer),
            Message::Trust(message) => node.on_trust_message(link, message),
            // A hidden node has nothing to report. The channel handles call messages.
            _ => {}
        }
    }

    fn datagram(&self, _: &Arc<Channel>, datagram: Bytes) {
        if let Some((&BROADCAST, facts)) = datagram.split_first() {
            self.0.on_broadcast(facts);
        }
    }

    fn closed(&self, channel: &Arc<Channel>) {
        self.0.remove_channel(channel);
    }
}

/// Maximum total size of the load reports sent to a hidden node.
const MAX_REPORTS_BYTES: usize = MAX_BATCH_ENTRIES * (MAX_FACT_BYTES + 64);

impl MeshInner {
    /// Serves the connection of a hidden node, if a permit is available.
    pub(super) fn serve_hidden_node(self: &Arc<Self>, link: (Arc<PeerLink>, LaneStream)) {
        let (permits, kind) = if link.0.is_leaf {
            (&self.leaf_peers, "leaves")
        } else {
            (&self.hidden_peers, "hidden nodes")
        };
        let Ok(place) = Arc::clone(permits).try_acquire_owned() else {
            self.reject_at_limit(link.0.remote_addr(), format!("too many {kind} are connected"));
            self.unlink(&link.0);
            return link.0.close();
        };
        if link.0.trust.lock().proofs.certificate.is_some() {
            let mut links = self.hidden_links.lock();
            links.entry(link.0.peer.id).or_default().push(Arc::downgrade(&link.0));
        }
        let messages =
            HiddenPeerHandler { node: Arc::clone(self), has_left: false.into(), _place: place };
        let channel = Channel::start(link, self.server.clone(), messages);
        tracing::debug!(
            target: "macula::mesh::hidden",
            peer = %channel.link.peer.id,
            "hidden node connected"
        );
        // No outgoing call uses the channel, and it closes gracefully when this node stops.
        self.pool().retire(channel);
    }

    /// Sends the member table and the load reports of all nodes.
    fn send_members(self: &Arc<Self>, link: &Arc<PeerLink>) {
        // Ignore a repeated request while the previous response is still being sent.
        let Ok(transfer) = link.transfers.clone().try_acquire_owned() else { return };
        let (inner, link) = (Arc::clone(self), Arc::clone(link));
        self.spawn(async move {
            let Some(table) = inner.membership.ask(MembershipInput::GetTable).await else { return };
            let now = Instant::now().into_std();
            let reports = inner.state().facts.batch(MAX_REPORTS_BYTES, now, &mut rand::rng());
            let reports = encode_batch(&reports).unwrap_or_default();
            // Send the broadcast facts first, so that they usually arrive before the load reports.
            inner.send_broadcasts(&link);
            // If the link closes in the meantime, these messages are not needed.
            let _ = link.send(Message::Members(table));
            let _ = link.send(Message::LoadReports(reports.into()));
            drop(transfer);
        });
    }
}

/// Answers a hidden node's requests, and ignores its claims about itself or other nodes.
struct HiddenPeerHandler {
    node: Arc<MeshInner>,
    has_left: AtomicBool,
    _place: OwnedSemaphorePermit,
}

impl ControlMessageHandler for HiddenPeerHandler {
    fn message(&self, channel: &Arc<Channel>, message: Message) {
        let (node, link) = (&self.node, &channel.link);
        match message {
            Message::GetMembers => node.send_members(link),
            Message::Summary(theirs) => node.on_summary(link, theirs),
            Message::Pull(nodes) => node.on_pull(link, &nodes),
            // A repeated goodbye has no effect.
            Message::Goodbye if !self.has_left.swap(true, Ordering::Relaxed) => {
                node.close_after_replies(channel.clone());
            }
            Message::Trust(message) => node.on_trust_message(link, message),
            _ => {}
        }
    }

    fn datagram(&self, _: &Arc<Channel>, _: Bytes) {}

    fn closed(&self, channel: &Arc<Channel>) {
        let link = &channel.link;
        if let Entry::Occupied(mut links) = self.node.hidden_links.lock().entry(link.peer.id) {
            links.get_mut().retain(|other| other.as_ptr() != Arc::as_ptr(link));
            if links.get().is_empty() {
                links.remove();
            }
        }
        self.node.remove_channel(channel);
    }
}
