//! How far the node has come in joining its cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use super::cluster::Cluster;
use super::local::LocalNode;
use crate::join::{Joining, Tried};
use crate::wire::Introduction;

/// The progress of joining, which other tasks can wait for.
pub(super) struct JoinStatus {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    joining: watch::Sender<Joining>,
    /// Caches the `joined` field of `joining` for lock-free reads. It never becomes false again.
    joined: AtomicBool,
    /// True once a peer has sent its member table.
    introduced: watch::Sender<bool>,
}

impl JoinStatus {
    pub(super) fn new(local: &Arc<LocalNode>, cluster: &Arc<Cluster>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            cluster: cluster.clone(),
            joining: watch::Sender::default(),
            joined: AtomicBool::default(),
            introduced: watch::Sender::default(),
        })
    }

    pub(super) fn has_joined(&self) -> bool {
        // A node joins only once, so the watch channel is read only until then.
        self.joined.load(Ordering::Acquire) || {
            let joined = self.joining.borrow().joined;
            self.joined.fetch_or(joined, Ordering::Release);
            joined
        }
    }

    /// Whether another node has ever been a member.
    pub(super) fn has_met_peer(&self) -> bool {
        self.joining.borrow().met
    }

    pub(super) fn watch_joining(&self) -> watch::Receiver<Joining> {
        self.joining.subscribe()
    }

    /// Publishes the fields of [`Joining`]. A node that has lost all its peers stays joined, as a
    /// single-node cluster.
    pub(super) fn update_progress(&self, joined: bool, met: bool, tried: Vec<Tried>) {
        self.joining.send_if_modified(|joining| {
            let next = Joining { joined: joining.joined || joined, met: joining.met || met, tried };
            let modified = *joining != next;
            *joining = next;
            modified
        });
    }

    /// Whether a peer has sent its member table.
    pub(super) fn is_introduced(&self) -> bool {
        *self.introduced.borrow()
    }

    pub(super) fn set_introduced(&self) {
        self.introduced.send_replace(true);
    }

    pub(super) fn watch_introduced(&self) -> watch::Receiver<bool> {
        self.introduced.subscribe()
    }

    /// What this node says about itself in a handshake.
    pub(super) fn introduction(&self) -> Introduction {
        let alone = self.cluster.state().members().is_empty();
        Introduction { member: self.local.me(), joining: alone || !self.is_introduced() }
    }
}
