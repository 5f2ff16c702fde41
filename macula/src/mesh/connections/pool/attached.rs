//! The pool's channels between a hub and its leaves.

use std::sync::Arc;

use super::ConnectionPool;
use crate::identity::NodeId;
use crate::rpc::channel::Channel;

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
        self.attached_channel(&channel.link.peer.id).is_some_and(|it| Arc::ptr_eq(it, channel))
    }

    pub(crate) fn attached(&self) -> impl ExactSizeIterator<Item = &Arc<Channel>> {
        self.attached.values()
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
        self.awake.retain(|peer| self.attached.get(peer).is_some_and(|it| it.needs_ticks()));
        let awake = self.awake.iter().filter_map(|peer| self.attached.get(peer));
        self.all().chain(awake).cloned().collect()
    }
}
