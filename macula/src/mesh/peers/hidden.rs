//! Hidden nodes, which observe and call the cluster without being members.
//!
//! A hidden node has one *contact*: a member that it polls once a second, and whose view of the
//! cluster it adopts. The hidden node announces nothing about itself, and connects to other members
//! only to call them. A member that the contact does not list stays in the view as long as it
//! responds on such a connection. The contact sends its member table only if it differs.
//!
//! A hidden node with a certificate also stays connected to a second member. If its contact is
//! revoked and withholds that, the second member sends the revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use rand::seq::IteratorRandom;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::upkeep::ConnectionSupervisor;
use crate::identity::NodeId;
use crate::membership::{Member, MembershipOutput, read_members};
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::join_status::JoinStatus;
use crate::mesh::base::local::LocalNode;
use crate::mesh::dial::Dialler;
use crate::mesh::directory_sync::DirectorySync;
use crate::mesh::directory_sync::fact_broadcast::BROADCAST;
use crate::mesh::directory_sync::labels::Sender;
use crate::mesh::gossip::members::MemberTracker;
use crate::mesh::trust::TrustEnforcer;
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::transport::link::{LaneStream, PeerLink};
use crate::wire::signed_call::encode;
use crate::wire::{FleetMessage, Message};

/// The interval at which the contact's view is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time without calls after which metrics are fetched less often.
const IDLE_AFTER: Duration = Duration::from_secs(60);
/// The number of members that are dialled in a round to find another contact.
const CONTACT_ATTEMPTS: usize = 4;
/// The minimum time between two dials for a second member.
const SECOND_MEMBER_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the view of a hidden node current.
pub(crate) struct ClusterFollower {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    members: Arc<MemberTracker>,
    enforcer: Arc<TrustEnforcer>,
    directory: Arc<DirectorySync>,
    supervisor: Arc<ConnectionSupervisor>,
}

impl ClusterFollower {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        members: &Arc<MemberTracker>,
        enforcer: &Arc<TrustEnforcer>,
        directory: &Arc<DirectorySync>,
        supervisor: &Arc<ConnectionSupervisor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            members: members.clone(),
            enforcer: enforcer.clone(),
            directory: directory.clone(),
            supervisor: supervisor.clone(),
        })
    }

    /// Rejects all incoming connections.
    pub(crate) async fn reject_peers(self: Arc<Self>) {
        while let Some(incoming) = self.local.endpoint.accept().await {
            incoming.refuse();
        }
    }

    /// Sets up a connection that this hidden node has dialled.
    pub(crate) fn open_member_channel(
        self: &Arc<Self>,
        link: Arc<PeerLink>,
        stream: LaneStream,
    ) -> Arc<Channel> {
        let messages = MemberMessageHandler { follower: Arc::clone(self) };
        let channel = Channel::start(link, stream, self.local.server.clone(), Box::new(messages));
        self.supervisor.pool_channel(&channel);

        // The pool may have kept another connection to the same member.
        let channel = self.connections.channel(&channel.link.peer.id).unwrap_or(channel);
        self.members.on_membership(MembershipOutput::Up(channel.link.peer));
        self.cluster.publish();
        if !self.join_status.has_member_table() {
            let wants_metrics = true;
            self.request_view(&channel.link, wants_metrics);
        }
        channel
    }

    /// Polls the contact for cluster changes while the node runs.
    pub(crate) async fn follow_cluster(self: Arc<Self>) {
        let mut rounds = interval(POLL_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let has_certificate = self.local.trust.policy.load().certs.is_some();
        // The earliest time of the next dial for a second member.
        let mut next_dial = Instant::now();
        // When metrics were last requested.
        let mut metrics_at = Instant::now();

        loop {
            rounds.tick().await;
            self.directory.run_maintenance();

            let is_responsive =
                |channel: &&Arc<Channel>| channel.is_open() && !channel.is_unresponsive();
            // The contact is the first responsive member after this node's id, which spreads hidden
            // nodes over the members.
            let channels = self.connections.pool().next_channels(&self.local.me().id, usize::MAX);
            match channels.iter().find(is_responsive) {
                Some(channel) => {
                    // The last poll got no response, and there may be no call that would notice.
                    if channel.link.time_since_received() > POLL_INTERVAL * 3 / 2 {
                        channel.check_peer();
                    }

                    // Metrics are fetched with every poll while this node makes calls, and
                    // otherwise with the poll that is nearest to the end of the idle interval.
                    let is_active =
                        channels.iter().any(|channel| channel.time_since_last_call() < IDLE_AFTER);
                    let wants_metrics = is_active
                        || metrics_at.elapsed() + POLL_INTERVAL / 2
                            >= self.local.limits.idle_metrics_interval;
                    if wants_metrics {
                        metrics_at = Instant::now();
                    }

                    self.request_view(&channel.link, wants_metrics);
                    let may_dial = has_certificate && next_dial <= Instant::now();
                    if may_dial && self.dial_second_member() {
                        next_dial = Instant::now() + SECOND_MEMBER_INTERVAL;
                    }
                }
                None => self.find_contact(),
            }
        }
    }

    /// Asks the contact for its member table, and sends a summary of this node's directory, so that
    /// the contact can tell whether records differ.
    fn request_view(&self, contact: &Arc<PeerLink>, wants_metrics: bool) {
        // A `Poll` carries a hash of the known members, and gets a table only if that differs. The
        // hash lacks the *omitted* members, whose certificates this node has rejected. While there
        // are any, the whole table is requested, because only that shows when they leave.
        let has_all_members =
            self.join_status.has_member_table() && self.cluster.state().omitted.is_empty();
        let request = if has_all_members {
            let members = hash_members(self.cluster.state().members().values());
            FleetMessage::Poll { members, wants_metrics }.into()
        } else {
            Message::GetMembers
        };

        contact.send_if_open(request);
        contact.send_if_open(Message::Summary(self.cluster.state().replica().summary()));
        self.directory.compare_labels(contact);
    }

    /// Dials some of the known members. Unresponsive members are removed, so that the seeds are
    /// dialled again when no member is left.
    fn find_contact(self: &Arc<Self>) {
        let members = self
            .cluster
            .state()
            .members()
            .values()
            .copied()
            .sample(&mut rand::rng(), CONTACT_ATTEMPTS);

        for member in members {
            let this = Arc::clone(self);
            self.local.tasks.spawn(async move {
                let dialled = this.dialler.channel_to(member.id, member.addr).await;
                if dialled.is_err() && !this.check_responsive(&member.id) {
                    this.members.mark_down(member);
                }
            });
        }
    }

    /// Dials another member if one revocation could cover all connected ones. A revocation applies
    /// to a certificate name, so that is the case if they all have the same name. Returns whether a
    /// dial was started.
    fn dial_second_member(self: &Arc<Self>) -> bool {
        let channels = self.connections.channels();
        let responsive =
            channels.iter().filter(|channel| channel.is_open() && !channel.is_unresponsive());
        let connected = BTreeSet::from_iter(responsive.map(|channel| channel.link.peer.id));

        let chosen = {
            let state = self.cluster.state();
            let name = |node: &NodeId| {
                state.certificate(node).map(|certificate| certificate.id.name.clone())
            };
            let names = BTreeSet::from_iter(connected.iter().map(name));
            if names.len() > 1 {
                return false;
            }

            // Prefer a member with another name. Failing that, any member will do as the second
            // one.
            let others = state.members().values().filter(|member| !connected.contains(&member.id));
            let rng = &mut rand::rng();
            let independent =
                others.clone().filter(|member| !names.contains(&name(&member.id))).choose(rng);
            independent.or_else(|| others.filter(|_| connected.len() < 2).choose(rng)).copied()
        };

        let Some(member) = chosen else { return false };
        let dialler = Arc::clone(&self.dialler);
        // After a failure, a later round chooses again.
        self.local
            .tasks
            .spawn(async move { drop(dialler.channel_to(member.id, member.addr).await) });
        true
    }

    /// Adopts the contact's member list. The contact may not yet know that a node has started, so
    /// the list cannot remove a responsive node or replace it with an earlier generation.
    fn replace_members(self: &Arc<Self>, members: &BTreeMap<NodeId, Member>) {
        self.cluster.state().omitted.retain(|node, _| members.contains_key(node));
        let known = self.cluster.state().members().clone();
        for member in members.values().filter(|member| known.get(&member.id) != Some(member)) {
            let is_earlier_generation =
                known.get(&member.id).is_some_and(|current| current.generation > member.generation);
            if !(is_earlier_generation && self.check_responsive(&member.id)) {
                self.members.on_membership(MembershipOutput::Up(*member));
            }
        }

        for member in known.values().filter(|member| !members.contains_key(&member.id)) {
            if !self.check_responsive(&member.id) {
                self.members.on_membership(MembershipOutput::Down(*member));
            }
        }

        self.cluster.publish();
        self.join_status.mark_member_table_received();
    }

    /// Whether a member responds on its connection, or on a replaced one that still has calls. Also
    /// pings the member, so that the next round detects an unresponsive member even without calls.
    fn check_responsive(&self, member: &NodeId) -> bool {
        if let Some(channel) =
            self.connections.channel(member).filter(|channel| !channel.is_unresponsive())
        {
            channel.check_peer();
            return true;
        }

        let channels = self.connections.all_channels();
        let mut to_member = channels.iter().filter(|channel| channel.link.peer.id == *member);
        to_member
            .any(|channel| channel.is_open() && !channel.is_unresponsive() && !channel.is_idle())
    }
}

/// A hash of a member table that does not depend on its order.
pub(crate) fn hash_members<'a>(members: impl Iterator<Item = &'a Member>) -> u64 {
    members.map(|member| fnv1a(FNV_OFFSET, &encode(member))).fold(0, u64::wrapping_add)
}

/// Handles messages from members to this hidden node.
struct MemberMessageHandler {
    follower: Arc<ClusterFollower>,
}

impl ControlMessageHandler for MemberMessageHandler {
    fn message(&self, channel: &Arc<Channel>, message: Message) {
        let follower = &self.follower;
        let link = &channel.link;
        match message {
            Message::Record(bytes) => follower.directory.on_record(link, bytes),
            Message::Digest(bytes) => follower.directory.on_digest(link, &bytes),
            Message::Labels(bytes) => follower.directory.on_labels(link, &bytes, Sender::Member),
            Message::LoadReports(bytes) => follower.directory.on_load_reports(&bytes),
            Message::Members(table) => {
                match read_members(&table, follower.local.limits.max_members) {
                    Ok(members) => follower.replace_members(&members),
                    Err(error) => tracing::warn!(
                        target: "macula::mesh::hidden",
                        peer = %link.peer.id,
                        %error,
                        "cannot decode member table"
                    ),
                }
            }
            Message::Goodbye => follower.members.mark_down(link.peer),
            Message::Trust(message) => follower.enforcer.on_trust_message(link, message),
            // A hidden node has nothing to report. The channel handles call messages.
            _ => {}
        }
    }

    fn datagram(&self, _: &Arc<Channel>, datagram: Bytes) {
        if let Some((&BROADCAST, facts)) = datagram.split_first() {
            self.follower.directory.on_broadcast(facts);
        }
    }

    fn closed(&self, channel: &Arc<Channel>) {
        self.follower.supervisor.remove_channel(channel);
    }
}
