//! Checks whether the peers still answer, and handles the end of their processes.

use std::sync::Arc;
use std::time::Duration;

use crate::membership::MembershipInput;
use crate::mesh::MeshInner;
use crate::rpc::channel::{Channel, PeerHealthChange, TICK};

/// The number of ticks between two checks for unused buffers: 200 ms.
const TRIM_TICKS: u64 = 4;
/// The time to read the last packets of a process that has ended.
const LAST_PACKETS_TIME: Duration = Duration::from_millis(10);

impl MeshInner {
    /// Checks at each tick whether the peers with open calls still answer.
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
                let peer = channel.link.peer.id;
                let change = channel.check_health();
                if channel.link.has_hidden_node && !self.is_hidden {
                    // It calls this node, and never the other way round.
                    if matches!(change, PeerHealthChange::Ended) {
                        channel.link.close();
                    }
                    continue;
                }
                match change {
                    PeerHealthChange::None => {}
                    PeerHealthChange::FellSilent => self.log_silent(peer),
                    PeerHealthChange::Answers => self.log_answers(peer),
                    PeerHealthChange::Ended => self.close_after_exit(channel),
                }
                if channel.is_silent() {
                    self.use_relay_again(channel);
                }
                lost |= matches!(change, PeerHealthChange::FellSilent | PeerHealthChange::Ended);
            }
            if lost {
                // The same failure may affect other peers: a machine, a switch, a deployment.
                channels.iter().for_each(|channel| channel.check_peer());
            }
        }
    }

    /// Handles the end of the peer's process: its calls are lost, and it is no longer a member.
    fn close_after_exit(self: &Arc<Self>, channel: &Arc<Channel>) {
        tracing::debug!(peer = %channel.link.peer.id, "the process of a peer has ended");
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
