//! The pool's channels between a hub and its leaves.

use std::sync::Arc;

use super::ConnectionPool;
use crate::identity::NodeId;
use crate::rpc::channel::Channel;

/// A periodic sweep visits about this many leaves, but each leaf at least every [`MAX_SHARDS`] rounds.
const SHARD_SIZE: usize = 256;
const MAX_SHARDS: usize = 8;

impl ConnectionPool {
    /// Makes a retired channel the one to its peer. Retires and returns the previous one.
    pub(crate) fn attach(&mut self, channel: &Arc<Channel>) -> Option<Arc<Channel>> {
        if channel.link.is_closed() {
            return None;
        }
        self.retired.retain(|retired| !Arc::ptr_eq(retired, channel));
        let previous = self.attached.insert(channel.link.peer.id, channel.clone())?;
        self.retire(previous.clone());
        Some(previous)
    }

    /// Retires the channel if it is attached, and returns whether it was.
    pub(crate) fn detach(&mut self, channel: &Arc<Channel>) -> bool {
        let is_attached = self.is_attached(channel);
        if is_attached {
            self.attached.remove(&channel.link.peer.id);
            self.retire(channel.clone());
        }
        is_attached
    }

    pub(super) fn is_attached(&self, channel: &Arc<Channel>) -> bool {
        self.attached_channel(&channel.link.peer.id)
            .is_some_and(|attached| Arc::ptr_eq(attached, channel))
    }

    pub(crate) fn attached(&self) -> impl ExactSizeIterator<Item = &Arc<Channel>> {
        self.attached.values()
    }

    /// The attached channels whose turn it is in this round of a periodic sweep.
    pub(crate) fn attached_shard(&self, round: u8) -> impl Iterator<Item = &Arc<Channel>> {
        let count = self.attached.len();
        self.attached.iter().filter(move |(id, _)| is_due(id, round, count)).map(|entry| entry.1)
    }

    pub(crate) fn attached_channel(&self, peer: &NodeId) -> Option<&Arc<Channel>> {
        self.attached.get(peer)
    }

    /// Returns the channel to an attached peer, which is then checked at each tick.
    pub(crate) fn wake(&mut self, peer: &NodeId) -> Option<Arc<Channel>> {
        let channel = self.attached.get(peer).filter(|channel| channel.is_open())?;
        self.awake.insert(*peer);
        Some(channel.clone())
    }

    /// Returns the channels that are checked at each tick.
    pub(crate) fn ticked(&mut self) -> Vec<Arc<Channel>> {
        self.awake
            .retain(|peer| self.attached.get(peer).is_some_and(|channel| channel.needs_ticks()));
        let awake = self.awake.iter().filter_map(|peer| self.attached.get(peer));
        self.all().chain(awake).cloned().collect()
    }
}

/// The number of shards is a power of two, so that no leaf misses its turn when that changes.
fn is_due(leaf: &NodeId, round: u8, leaves: usize) -> bool {
    let shards = leaves.div_ceil(SHARD_SIZE).next_power_of_two().min(MAX_SHARDS);
    usize::from(leaf.as_bytes()[0] ^ round).is_multiple_of(shards)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_leaf_is_swept_within_eight_rounds_while_the_fleet_changes() {
        for leaf in (0..=u8::MAX).map(|byte| NodeId::from_bytes([byte; 32])) {
            let rounds = || (0..8).map(|offset| 251_u8.wrapping_add(offset));
            assert!(rounds().all(|round| is_due(&leaf, round, SHARD_SIZE)));
            assert_eq!(rounds().filter(|round| is_due(&leaf, *round, 60_000)).count(), 1);
            assert!(rounds().any(|round| is_due(&leaf, round, 600 << (round % 3))));
        }
    }
}
