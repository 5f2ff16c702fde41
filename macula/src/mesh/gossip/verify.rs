//! Verifies gossiped membership claims: that a node is dead, or that it has a new generation (which
//! increases when a node restarts or rejoins).
//!
//! A claim that a node is dead is checked with a ping, or with a dial if there is no connection. A
//! response refutes the claim, so a member with a faulty network cannot get others evicted. A claim
//! of a new generation is accepted only with a directory record that the node signed for that
//! generation. The record is pulled from the member that sent the claim.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use crate::identity::NodeId;
use crate::membership::{Member, PingTimeouts};
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::connections::pool::PeerRoute;
use crate::mesh::base::local::LocalNode;
use crate::mesh::dial::Dialler;
use crate::rpc::client::ChannelProvider;
use crate::wire::Message;

/// Interval at which the ping is resent. QUIC retransmits with exponential backoff, but sends a new
/// packet immediately, and the acknowledgement of that packet triggers retransmission of the lost
/// ones.
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(250);
/// The ping's timeout elapses in steps of this length. A pause of this process costs only one step,
/// so it does not make the peer look unresponsive.
const TIMEOUT_STEP: Duration = Duration::from_millis(50);
/// The interval at which a member that may only be paused is pinged or dialled.
const PAUSE_ROUND: Duration = Duration::from_secs(1);
/// Timeout for the record of a claimed generation to arrive.
pub(crate) const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks claims about members with pings and signed records.
pub(crate) struct ClaimVerifier {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
}

impl ClaimVerifier {
    pub(crate) fn new(core: &Core, dialler: &Arc<Dialler>) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
        })
    }

    /// Returns whether the claim about `claimed` is true. A generation later than
    /// `known_generation` requires a signed record. If the claim is that the node is dead, the node
    /// must also fail to answer the `ping`. `from` is the member that sent the claim, or `None` for
    /// a local suspicion.
    pub(crate) async fn verify(
        &self,
        claimed: Member,
        known_generation: u64,
        ping: Option<PingTimeouts>,
        from: Option<NodeId>,
    ) -> bool {
        let is_newer_generation = claimed.generation > known_generation;
        let mut is_confirmed =
            !is_newer_generation || self.has_signed_generation(&claimed, from).await;
        if is_confirmed && let Some(timeouts) = ping {
            let is_departure = timeouts == PingTimeouts::DEPARTURE;
            is_confirmed = !self.is_alive(&claimed.id, timeouts).await
                && (is_departure || !self.returns_from_pause(&claimed.id).await);
        }
        if !is_confirmed {
            tracing::debug!(
                target: "macula::mesh::verify",
                node = %claimed.id,
                teller = from.map(tracing::field::debug),
                later = is_newer_generation,
                dead = ping.is_some(),
                "membership claim rejected after verification"
            );
        }
        is_confirmed
    }

    /// Returns whether a member answers within the [acceptable pause](crate::Limits::acceptable_pause).
    /// The time is counted in rounds, so that a pause of this process is not blamed on the member.
    async fn returns_from_pause(&self, node: &NodeId) -> bool {
        let mut remaining = self.local.limits.acceptable_pause;
        while !remaining.is_zero() && self.cluster.member(node).is_some() {
            let round = sleep(PAUSE_ROUND);
            if self.is_alive(node, PingTimeouts::PROBE).await {
                return true;
            }
            round.await;
            remaining = remaining.saturating_sub(PAUSE_ROUND);
        }
        false
    }

    /// Returns whether the node has signed a record of this generation. Pulls the record if
    /// necessary.
    async fn has_signed_generation(&self, claimed: &Member, from: Option<NodeId>) -> bool {
        let has_record = || {
            let state = self.cluster.state();
            let signed_record = state.replica().get(&claimed.id);
            signed_record.is_some_and(|signed_record| {
                signed_record.record().incarnation >= claimed.generation
            })
        };
        let mut changed = self.cluster.watch_view();
        if has_record() {
            return true;
        }
        let source = from.and_then(|from| self.connections.channel(&from));
        if let Some(channel) = source.or_else(|| self.connections.channel(&claimed.id)) {
            self.connections.pull(&channel.link, vec![claimed.id]);
        }
        let arrived = async {
            while !has_record() {
                if changed.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        timeout(RECORD_TIMEOUT, arrived).await.unwrap_or(false)
    }

    /// Returns whether a member answers a ping. If there is no connection, or it is closed or
    /// replaced during the ping, a new connection counts as the answer.
    pub(crate) async fn is_alive(&self, node: &NodeId, timeouts: PingTimeouts) -> bool {
        if let Some(pinged) = self.connections.channel(node) {
            // If only this connection has failed, its health check has it replaced.
            pinged.check_peer();
            if self.responds_to_ping(node, timeouts.ping).await {
                return true;
            }
            if let Some(current) = self.connections.channel(node) {
                return !Arc::ptr_eq(&current, &pinged);
            }
        }
        // A node in a partial mesh dials only its neighbours.
        let Some(mut remaining) = timeouts.dial.filter(|_| !self.local.is_partial) else {
            return false;
        };
        let Some(member) = self.cluster.member(node) else { return false };
        {
            // Earlier failures prove nothing, because the network may just have recovered.
            let mut pool = self.connections.pool();
            if matches!(pool.route(node, member.addr, Instant::now()), PeerRoute::Backoff) {
                self.dialler.begin_dial(&mut pool, member.id, member.addr);
            }
        }
        let mut dial = pin!(self.dialler.channel_to(member.id, member.addr));
        while !remaining.is_zero() {
            if let Ok(result) = timeout(TIMEOUT_STEP, &mut dial).await {
                return result.is_ok();
            }
            remaining = remaining.saturating_sub(TIMEOUT_STEP);
        }
        false
    }

    /// Returns whether the node is reachable now: by a ping, or by a dial if there is no
    /// connection.
    pub(crate) async fn is_reachable(&self, node: &NodeId, within: Duration) -> bool {
        if *node == self.local.me().id || self.connections.any_channel(node).is_some() {
            return *node == self.local.me().id || self.responds_to_ping(node, within).await;
        }
        self.dialler.clone().connect(*node).await.is_ok()
    }

    /// Returns whether the node answers a new ping on the existing connection. A graceful close by
    /// the peer in the meantime also counts as an answer.
    async fn responds_to_ping(&self, node: &NodeId, within: Duration) -> bool {
        let Some(channel) = self.connections.any_channel(node) else { return false };
        let link = &channel.link;
        // A random number distinguishes this ping from all others.
        let nonce = rand::rng().random_range(1..=u64::MAX);
        let ping = link.pings.register(nonce);
        let within = within.max(6 * link.round_trip());
        let mut waited = Duration::ZERO;
        let mut next_ping = Duration::ZERO;
        while waited < within {
            if waited >= next_ping {
                next_ping += PING_INTERVAL;
                if link.lane.push(&Message::Ping(nonce)).is_err() {
                    return channel.is_done();
                }
            }
            let step = TIMEOUT_STEP.min(within - waited);
            tokio::select! {
                biased;
                () = ping.answered() => return true,
                () = link.closed.cancelled() => return channel.is_done(),
                () = sleep(step) => waited += step,
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
