//! What a node has heard from the other participants of a lease.

use std::collections::BTreeMap;
use std::time::Duration;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

use super::view::{HolderId, MAX_HOLDERS, Role, Version, View};

/// A heartbeat says something about its sender for this long.
const HEARTBEAT_LIFETIME: Duration = Duration::from_secs(3);
const MAX_PEERS: usize = 4 * MAX_HOLDERS;

/// A node's state. The reply to a heartbeat is the receiver's own.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Heartbeat {
    pub(crate) id: HolderId,
    /// `None` if the node does not want the lease.
    pub(super) role: Option<Role>,
    pub(crate) duration: Duration,
    pub(super) version: Version,
    pub(super) has_reported: bool,
    pub(super) is_synced: bool,
    pub(super) has_lease: bool,
    /// A node that cannot renew is of no use as a member, so it counts as unresponsive.
    pub(super) reaches_arbiter: bool,
}

impl Heartbeat {
    /// Whether the sender renews a lease by a view that is not this one, nor an earlier one.
    fn is_ahead_of(&self, ours: Version) -> bool {
        let differs = self.version.era != ours.era || self.version.number > ours.number;
        differs && self.has_lease && self.reaches_arbiter
    }
}

#[derive(Debug, Default)]
struct Peer {
    /// The last heartbeat, and when it arrived.
    heard: Option<(Heartbeat, Duration)>,
    /// When the oldest unanswered heartbeat was sent.
    asked_at: Option<Duration>,
    /// The first heartbeat that is still [ahead](Heartbeat::is_ahead_of), and when it arrived. Later
    /// ones may always be, while the view changes faster than this node reads it.
    ahead: Option<(Heartbeat, Duration)>,
}

#[derive(Debug, Default)]
pub(super) struct Peers(BTreeMap<NodeId, Peer>);

impl Peers {
    pub(super) fn record(&mut self, heartbeat: Heartbeat, ours: Version, now: Duration) {
        if self.0.len() >= MAX_PEERS && !self.0.contains_key(&heartbeat.id.node) {
            return;
        }
        let peer = self.0.entry(heartbeat.id.node).or_default();
        if peer.heard.is_some_and(|(last, _)| last.id.succeeds(heartbeat.id)) {
            return;
        }

        peer.heard = Some((heartbeat, now));
        peer.asked_at = peer.asked_at.filter(|_| !heartbeat.reaches_arbiter);
        peer.ahead = heartbeat.is_ahead_of(ours).then(|| peer.ahead.unwrap_or((heartbeat, now)));
    }

    /// Records that heartbeats go to these sorted nodes. No other node can be suspected.
    pub(super) fn ask(&mut self, nodes: &[NodeId], now: Duration) {
        self.0.retain(|node, peer| {
            peer.asked_at = peer.asked_at.filter(|_| nodes.binary_search(node).is_ok());
            peer.asked_at.is_some() || peer.recent(now).is_some()
        });
        for node in nodes {
            self.0.entry(*node).or_default().asked_at.get_or_insert(now);
        }
    }

    /// Restarts all timers, because this node has stalled or has lost the arbiter.
    pub(super) fn excuse(&mut self) {
        self.0.values_mut().for_each(|peer| (peer.asked_at, peer.ahead) = (None, None));
    }

    pub(super) fn on_view(&mut self, previous: &View, view: &View) {
        // The last heartbeat of a holder that has exited would apply for its readmission.
        for dropped in previous.holders.iter().filter(|holder| view.get(holder.id).is_none()) {
            if let Some(peer) = self.0.get_mut(&dropped.id.node) {
                peer.heard.take_if(|(last, _)| last.id == dropped.id);
            }
        }

        let ours = view.version;
        for peer in self.0.values_mut() {
            peer.ahead.take_if(|(first, _)| !first.is_ahead_of(ours));
        }
    }

    /// For how long the node has not answered.
    pub(super) fn silence(&self, node: NodeId, now: Duration) -> Duration {
        let asked_at = self.0.get(&node).and_then(|peer| peer.asked_at);
        asked_at.map_or(Duration::ZERO, |asked_at| now.saturating_sub(asked_at))
    }

    pub(super) fn has_unanswered(&self) -> bool {
        self.0.values().any(|peer| peer.asked_at.is_some())
    }

    /// The node's last heartbeat and its arrival, unless that was long ago.
    pub(super) fn recent(&self, node: NodeId, now: Duration) -> Option<(Heartbeat, Duration)> {
        self.0.get(&node)?.recent(now)
    }

    pub(super) fn all_recent(&self, now: Duration) -> impl Iterator<Item = Heartbeat> {
        self.0.values().filter_map(move |peer| Some(peer.recent(now)?.0))
    }

    /// The peers whose view this node has not seen at its arbiter, and since when.
    pub(super) fn ahead(&self, now: Duration) -> impl Iterator<Item = (Heartbeat, Duration)> {
        self.0.values().filter_map(move |peer| Some((peer.recent(now)?.0, peer.ahead?.1)))
    }
}

impl Peer {
    fn recent(&self, now: Duration) -> Option<(Heartbeat, Duration)> {
        self.heard.filter(|(_, heard_at)| now < *heard_at + HEARTBEAT_LIFETIME)
    }
}
