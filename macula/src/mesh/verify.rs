//! Verifies a member's claims about another node.
//!
//! A node that responds on its own connection is not dead, whatever others claim. Without a
//! connection or a response, the claim is accepted. A new generation of a known node is verified
//! against a record signed by that node, which the claiming member has.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::identity::NodeId;
use crate::membership::{CLAIM_TIMEOUT, Member, SUSPECT_TIMEOUT};
use crate::mesh::MeshInner;
use crate::rpc::client::ChannelProvider;
use crate::wire::Message;

/// The interval at which the ping is resent. Each new packet is sent immediately, and its
/// acknowledgement makes QUIC retransmit lost packets. Without new packets, QUIC backs off
/// exponentially.
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(250);
/// The polling interval for the answer.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for the record of a claimed generation to arrive.
pub(crate) const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

impl MeshInner {
    /// Returns whether the claim is true. A generation later than `known` must have begun. If
    /// `dead` is set, the node must not answer.
    pub(crate) async fn verify(
        &self,
        claimed: Member,
        known: u64,
        dead: bool,
        from: Option<NodeId>,
    ) -> bool {
        let later = claimed.generation > known;
        let is_true = (!later || self.has_begun(&claimed, from).await)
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
                "not true of a node"
            );
        }
        is_true
    }

    /// Returns whether the node has signed a record of this generation. Pulls the record if
    /// necessary.
    async fn has_begun(&self, claimed: &Member, from: Option<NodeId>) -> bool {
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

    /// Returns whether the node answers now: a ping, or a dial if there is no connection to it.
    pub(crate) async fn is_reached(self: &Arc<Self>, node: &NodeId, within: Duration) -> bool {
        if *node == self.me().id || self.channel(node).is_some() {
            return *node == self.me().id || self.answers(node, within).await;
        }
        self.clone().connect(*node).await.is_ok()
    }

    /// Returns whether the node answers a new ping on the existing connection. A peer that closes
    /// the connection gracefully in the meantime is alive as well.
    async fn answers(&self, node: &NodeId, within: Duration) -> bool {
        let Some(channel) = self.channel(node) else { return false };
        let link = &channel.link;
        // No other `Ping` has this number.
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
