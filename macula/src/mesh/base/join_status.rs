//! How far the node has come in joining its cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use tokio::sync::watch;

use super::cluster::Cluster;
use super::local::LocalNode;
use crate::directory::View;
use crate::join::isolation::Isolation;
use crate::join::{Joining, Tried};
use crate::wire::Introduction;

/// The stages of joining. A node never returns to an earlier one, even if it loses all its peers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum JoinStage {
    Searching,
    /// The node has stopped waiting for its other seeds.
    Standalone,
    /// The node has found its cluster, or has no other seeds.
    Complete,
}

/// The progress of joining, which other tasks can wait for.
pub(crate) struct JoinStatus {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    joining: watch::Sender<Joining>,
    /// The [`JoinStage`], for lock-free reads.
    stage: AtomicU8,
    /// The version of the view with which the node reached that stage.
    stage_view_version: AtomicU64,
    /// The [`Isolation`], for lock-free reads.
    isolation: AtomicU8,
    /// The node belongs to a [provisional](crate::join::provisional) cluster.
    is_provisional: AtomicBool,
    /// A peer has introduced itself as a member of a confirmed cluster.
    has_met_confirmed_peer: AtomicBool,
    /// True once a peer has sent its member table.
    member_table_received: watch::Sender<bool>,
}

impl JoinStatus {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        cluster: &Arc<Cluster>,
        isolation: Isolation,
    ) -> Arc<Self> {
        Arc::new(Self {
            isolation: AtomicU8::new(isolation as u8),
            local: local.clone(),
            cluster: cluster.clone(),
            joining: watch::Sender::default(),
            stage: AtomicU8::new(JoinStage::Searching as u8),
            stage_view_version: AtomicU64::default(),
            is_provisional: AtomicBool::default(),
            has_met_confirmed_peer: AtomicBool::default(),
            member_table_received: watch::Sender::default(),
        })
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.stage.load(Ordering::Acquire) != JoinStage::Searching as u8
    }

    pub(crate) fn has_joined_as_of(&self, view: &View) -> bool {
        self.has_joined() && view.version >= self.stage_view_version.load(Ordering::Acquire)
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.stage.load(Ordering::Acquire) == JoinStage::Standalone as u8
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.isolation.load(Ordering::Acquire) != Isolation::Ended as u8
    }

    pub(crate) fn is_searching(&self) -> bool {
        self.isolation.load(Ordering::Acquire) == Isolation::Searching as u8
    }

    pub(crate) fn advance_isolation(&self, isolation: Isolation) {
        if self.isolation.fetch_max(isolation as u8, Ordering::AcqRel) < isolation as u8 {
            self.joining.send_modify(|_| ());
        }
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.is_provisional.load(Ordering::Acquire)
    }

    /// Must be set before the stage advances, so that the node never appears confirmed in between.
    pub(crate) fn set_provisional(&self, is_provisional: bool) {
        self.is_provisional.store(is_provisional, Ordering::Release);
        self.joining.send_modify(|_| ());
    }

    /// Whether the node has joined a cluster that is not provisional. That is permanent.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.has_joined() && !self.is_provisional()
    }

    pub(crate) fn has_met_confirmed_peer(&self) -> bool {
        self.has_met_confirmed_peer.load(Ordering::Acquire)
    }

    /// Records what a peer has said about itself in a handshake.
    pub(crate) fn note_introduction(&self, peer: &Introduction) {
        self.has_met_confirmed_peer.fetch_or(!peer.optional.is_joining, Ordering::AcqRel);
    }

    /// Whether another node has ever been a member.
    pub(crate) fn has_met_peer(&self) -> bool {
        self.joining.borrow().met
    }

    pub(crate) fn watch_joining(&self) -> watch::Receiver<Joining> {
        self.joining.subscribe()
    }

    /// Publishes the fields of [`Joining`]. A new stage always notifies the subscribers.
    pub(crate) fn update_progress(&self, stage: JoinStage, met: bool, tried: Vec<Tried>) {
        self.joining.send_if_modified(|joining| {
            let has_advanced = self.stage.load(Ordering::Acquire) < stage as u8;
            if has_advanced {
                self.stage_view_version.store(self.cluster.view().version, Ordering::Release);
                self.stage.store(stage as u8, Ordering::Release);
            }
            let next = Joining { joined: self.has_joined(), met: joining.met || met, tried };
            let modified = has_advanced || *joining != next;
            *joining = next;
            modified
        });
    }

    /// Whether a peer has sent its member table.
    pub(crate) fn has_member_table(&self) -> bool {
        *self.member_table_received.borrow()
    }

    pub(crate) fn mark_member_table_received(&self) {
        self.member_table_received.send_replace(true);
    }

    pub(crate) fn watch_member_table(&self) -> watch::Receiver<bool> {
        self.member_table_received.subscribe()
    }

    /// What this node says about itself in a handshake.
    pub(crate) fn introduction(&self) -> Introduction {
        let alone = self.cluster.state().members().is_empty();
        let joining = alone || !self.has_member_table() || !self.is_confirmed();
        Introduction::new(self.local.me(), joining)
    }
}
