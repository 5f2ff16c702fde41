//! Two members with one address. Usually a process was restarted with a new key, and cannot reset
//! the connections of its predecessor. But both may be alive, behind a load balancer or in
//! containers without `advertise`, so the earlier member is pinged before it is evicted.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula_util::discard::Discard as _;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Dialler;
use super::redial::answers_within;
use crate::identity::{Member, NodeId};
use crate::membership::MembershipInput;
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::authentication::AdmissionError;
use crate::transport::relay::node_addr::NodeIdPrefix;

/// How long the earlier member has to answer, on top of four round trips.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the startup of a replacement waits for the members to learn of it.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_millis(250);

impl Dialler {
    /// Checks the connected peers that have the address of a new member.
    pub(crate) fn check_predecessors(self: &Arc<Self>, member: &Member) {
        let has_addr = |channel: &&Arc<Channel>| {
            channel.link.peer.addr == member.addr && channel.link.peer.id != member.id
        };
        let channels = Vec::from_iter(self.connections.pool().channels().filter(has_addr).cloned());
        for channel in channels {
            let link = &channel.link;
            // Generations are start times. Gossip may report a predecessor after its replacement.
            let is_predecessor = link.peer.generation <= member.generation;
            // Relays may share a load balancer, and containers on different hosts a private address.
            let is_connected_via_other_ip = !link.is_tunnelled
                && link.remote_addr().ip().to_canonical() != member.addr.ip().to_canonical();
            if is_predecessor && !is_connected_via_other_ip && !self.cluster.is_relay(&link.peer.id)
            {
                self.evict_unless_alive(channel);
            } else {
                channel.check_peer();
            }
        }
    }

    /// Routes calls away from the peer until it answers. The check counts as a dial, so that calls
    /// without another target wait for it, and fail as not executed.
    fn evict_unless_alive(self: &Arc<Self>, channel: Arc<Channel>) {
        let peer = self.connections.peer_identity(&channel);
        let (done, check) = watch::channel(None);
        self.connections.pool().begin_dial(peer.id, peer.addr, check.clone());
        channel.mark_unresponsive();
        let this = Arc::clone(self);
        self.local.tasks.spawn(async move {
            let ping_timeout = PREDECESSOR_TIMEOUT + 4 * channel.link.last_round_trip();
            if !answers_within(&channel, ping_timeout).await && channel.is_unresponsive() {
                this.connections.pool().remove(&channel);
                channel.link.close();
            }
            // The peer may have connected from a new address in the meantime.
            let current = this.connections.channel(&peer.id);
            if current.is_none() && !this.local.is_hidden() {
                this.local.membership.send(MembershipInput::Lost(peer)).await;
            }
            this.connections.pool().dial_done(peer.id, &check);
            done.send_replace(Some(current.ok_or(AdmissionError::OtherNode.into())));
        });
    }

    /// Connects to the members if one of them has this node's address, so that they stop calling
    /// that member before gossip would tell them.
    pub(crate) async fn announce_replacement(self: &Arc<Self>) {
        let addr = self.local.me().addr;
        let (predecessors, other_members): (Vec<Member>, Vec<_>) =
            self.cluster.state().members().values().partition(|member| member.addr == addr);
        if predecessors.is_empty() || self.local.is_hidden() || self.local.is_partial {
            return;
        }
        let announce = |member: Member| async move {
            if let Ok(channel) = self.channel_to(member.id, member.addr).await {
                answers_within(&channel, ANNOUNCEMENT_TIMEOUT).await;
            }
        };
        let announced = join_all(
            other_members.into_iter().take(self.local.limits.kept_connections).map(announce),
        );
        timeout(ANNOUNCEMENT_TIMEOUT, announced)
            .await
            .discard("gossip reaches the remaining members");
    }

    /// Describes a failed dial of `node` at `addr` for the error of a call.
    pub(super) fn describe_dial_error(
        &self,
        error: &DialError,
        node: NodeId,
        addr: SocketAddr,
    ) -> String {
        if NodeIdPrefix::from_addr(&addr).is_some() {
            return error.to_string();
        }
        match self
            .cluster
            .view()
            .nodes()
            .iter()
            .find(|other| other.addr == addr && other.id != node)
        {
            Some(other) => format!(
                "{error} (the node advertises {addr}, and so does {}; unless one has replaced the \
                 other, set `advertise` on both)",
                self.cluster.name_of(&other.id)
            ),
            None => format!("{error} (the node advertises {addr})"),
        }
    }
}
