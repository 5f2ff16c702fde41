//! Verifies gossiped membership claims: that a node is dead, or that it has a new generation (which
//! increases when a node restarts or rejoins).
//!
//! A claim that a node is dead is checked with a ping on the existing connection to that node. A
//! response refutes the claim; without a connection or a response, the claim is accepted. A claim
//! of a new generation is accepted only with a directory record that the node signed for that
//! generation. The record is pulled from the member that sent the claim.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::identity::NodeId;
use crate::membership::{CLAIM_TIMEOUT, Member, SUSPECT_TIMEOUT};
use crate::mesh::MeshInner;
use crate::rpc::client::ChannelProvider;
use crate::wire::Message;

/// Interval at which the ping is resent. QUIC retransmits with exponential backoff, but sends a new
/// packet immediately, and the acknowledgement of that packet triggers retransmission of the lost
/// ones.
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which the ping is checked for a response.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for the record of a claimed generation to arrive.
pub(crate) const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

impl MeshInner {
    /// Returns whether the claim about `claimed` is true. A generation later than `known` requires
    /// a signed record. If the claim is that the node is `dead`, the node must also fail to answer
    /// a ping. `from` is the member that sent the claim, or `None` for a local suspicion.
    pub(crate) async fn verify(
        &self,
        claimed: Member,
        known: u64,
        dead: bool,
        from: Option<NodeId>,
    ) -> bool {
        let later = claimed.generation > known;
        let is_true = (!later || self.has_signed_generation(&claimed, from).await)
            && !(dead
                && self
                    .answers(&claimed.id, from.map_or(SUSPECT_TIMEOUT, |_| CLAIM_TIMEOUT))
                    .await);
        if !is_true {
            let teller = from.map(tracing::field::debug);
            tracing::debug!(
                target: "macula::mesh::verify",
                node = %claimed.id,
                teller,
                later,
                dead,
                "membership claim rejected after verification"
            );
        }
        is_true
    }

    /// Returns whether the node has signed a record of this generation. Pulls the record if
    /// necessary.
    async fn has_signed_generation(&self, claimed: &Member, from: Option<NodeId>) -> bool {
        let signed = || {
            let state = self.state();
            let sealed = state.replica.get(&claimed.id);
            sealed.is_some_and(|sealed| sealed.record().incarnation >= claimed.generation)
        };
        let mut changed = self.changed.subscribe();
        if signed() {
            return true;
        }
        let teller = from.and_then(|from| self.channel(&from));
        if let Some(channel) = teller.or_else(|| self.channel(&claimed.id)) {
            self.pull(&channel.link, vec![claimed.id]);
        }
        let arrived = async {
            while !signed() {
                if changed.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        timeout(RECORD_TIMEOUT, arrived).await.unwrap_or(false)
    }

    /// Returns whether the node is reachable now: by a ping, or by a dial if there is no
    /// connection.
    pub(crate) async fn is_reachable(self: &Arc<Self>, node: &NodeId, within: Duration) -> bool {
        if *node == self.me().id || self.channel(node).is_some() {
            return *node == self.me().id || self.answers(node, within).await;
        }
        self.clone().connect(*node).await.is_ok()
    }

    /// Returns whether the node answers a new ping on the existing connection. A graceful close by
    /// the peer in the meantime also counts as an answer.
    async fn answers(&self, node: &NodeId, within: Duration) -> bool {
        let Some(channel) = self.channel(node) else { return false };
        let link = &channel.link;
        // A random number distinguishes this ping from all others.
        let number = rand::rng().random_range(1..=u64::MAX);
        let ping = link.pings.open(number);
        let within = within.max(6 * link.round_trip());
        let mut polls = interval(POLL_INTERVAL);
        // Count time in ticks, so that a pause of this process does not make the node look
        // unresponsive.
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for poll in 0..=within.div_duration_f64(POLL_INTERVAL) as u64 {
            tokio::select! {
                _ = polls.tick() => {}
                () = link.closed.cancelled() => return channel.is_done(),
            }
            if ping.is_answered() {
                return true;
            }
            let asks =
                poll.is_multiple_of((PING_INTERVAL.as_millis() / POLL_INTERVAL.as_millis()) as u64);
            if asks && link.lane.push(&Message::Ping(number)).is_err() {
                return channel.is_done();
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
