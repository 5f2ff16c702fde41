//! Tracks a node's contact with its peers, to decide when it may have missed a call to all nodes.
//!
//! A provider that [resynchronizes](crate::service::instance::resync) has both sides of a lease here.
//! As a *witness*, it keeps listing a lost provider until that provider's lease has expired. As a
//! *holder*, it assumes that it has missed a call if a lost peer returns that may have ended its lease.
//!
//! | the witness's side of a partition | it ends a lease after | the holder doubts its state if a peer returns after |
//! |---|---|---|
//! | has at least half of the members | [`LEASE`] | any time |
//! | is smaller | [`MINORITY_LEASE`] | that time less [`DETECTION_SKEW`], if its own side is twice as large; else any time |
//!
//! So a node that flaps or stalls does not make the others resynchronize. The factor of two is a
//! margin for sides that have not counted the same members.
//!
//! Limits: one entry per member, and [`MAX_LOST`] lost ones for an hour. A provider that returns
//! later counts as a stranger, which also raises a doubt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::standing::{ResyncPhase, resync_phase};
use macula::directory::{NodeRecord, View};
use macula::identity::NodeId;
use tokio::time::Instant;

/// A longer time between two observations is a stall. Peers need over 4 s to declare a node dead.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(3);
/// The two sides of a partition declare each other lost within this time.
pub(crate) const DETECTION_SKEW: Duration = Duration::from_secs(10);
/// How long a witness lists a lost provider.
const LEASE: Duration = DETECTION_SKEW;
/// The same if most members are lost, because the witness itself is then probably partitioned.
pub(crate) const MINORITY_LEASE: Duration = Duration::from_secs(60);
/// A node that returns learns within this time that it was declared dead.
const RENEWAL_WINDOW: Duration = Duration::from_secs(30);
const LOST_RETENTION: Duration = Duration::from_secs(3600);
const MAX_LOST: usize = 1024;

/// Why a node may have missed a call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Doubt {
    Stalled,
    /// A lost peer has returned.
    Reconnected,
    /// After one of the above, the node has learned that it was declared dead.
    Readmitted,
    /// A provider has appeared that was serving without this node.
    Merged,
}

#[derive(Debug)]
struct Peer {
    /// The last record that has arrived.
    record: Option<Arc<NodeRecord>>,
    /// The phase in that record. A node without the hook is idle.
    phase: ResyncPhase,
    present_since: Instant,
    lost_at: Option<Instant>,
    /// Whether it has called since its loss.
    has_called: bool,
}

/// What one node has seen of its peers.
#[derive(Debug)]
pub(crate) struct Contact {
    me: NodeId,
    /// The hash of the service, unless this is the contact of the whole node.
    service: Option<u64>,
    stall_limit: Duration,
    observed_at: Instant,
    /// When this node last confirmed that its peers know it.
    known_since: Instant,
    /// When it last came back from a stall or a partition.
    returned_at: Option<Instant>,
    incarnation: Option<u64>,
    peers: BTreeMap<NodeId, Peer>,
}

impl Contact {
    pub(crate) fn new(
        me: NodeId,
        service: Option<u64>,
        stall_limit: Duration,
        now: Instant,
    ) -> Self {
        Self {
            me,
            service,
            stall_limit,
            observed_at: now,
            known_since: now,
            returned_at: None,
            incarnation: None,
            peers: BTreeMap::new(),
        }
    }

    /// Notes that the node has announced its service to the peers that are present.
    pub(crate) fn announce(&mut self, now: Instant) {
        self.known_since = now;
    }

    /// Call with each new view, and every second. `has_left` says whether a node that is not in the
    /// view has shut down gracefully.
    pub(crate) fn observe(
        &mut self,
        view: &View,
        has_left: impl Fn(&NodeId) -> bool,
        now: Instant,
    ) -> Option<Doubt> {
        let has_stalled = now.saturating_duration_since(self.observed_at) > self.stall_limit;
        self.observed_at = now;

        // Before the table changes, because the peers of one side return one by one.
        let has_reconnected = (self.lost())
            .any(|(id, lost_at)| view.node(id).is_some() && self.may_have_expired(lost_at, now));
        let has_merged = self.update_present(view, now);
        self.update_lost(view, has_left, now);

        // The peers list this node again only in its new incarnation, so a load before that may
        // have missed a call. At other times, the verdict is that of a returning minority.
        let incarnation = view.node(&self.me).and_then(|me| Some(me.record.as_ref()?.incarnation));
        let is_readmitted = std::mem::replace(&mut self.incarnation, incarnation) != incarnation
            && self.returned_at.is_some_and(|at| now < at + RENEWAL_WINDOW);

        if has_stalled || has_reconnected {
            self.returned_at = Some(now);
            return Some(if has_stalled { Doubt::Stalled } else { Doubt::Reconnected });
        }
        is_readmitted.then_some(Doubt::Readmitted).or(has_merged.then_some(Doubt::Merged))
    }

    /// Handles a call from a node that is not in the view, which may precede that node's return.
    pub(crate) fn observe_caller(&mut self, caller: &NodeId, now: Instant) -> Option<Doubt> {
        let lost_at = self.peers.get(caller).filter(|peer| !peer.has_called)?.lost_at?;
        self.may_have_expired(lost_at, now).then(|| {
            self.peers.entry(*caller).and_modify(|peer| peer.has_called = true);
            self.returned_at = Some(now);
            Doubt::Reconnected
        })
    }

    /// The names of the other providers that a complete call must have reached.
    pub(crate) fn lease_holders(&self, now: Instant) -> impl Iterator<Item = &str> {
        let lost_together = self.recently_lost(now);
        let holds_lease = move |lost_at: Instant| {
            let age = now.saturating_duration_since(lost_at);
            // Newcomers do not count, because the other side cannot count them.
            let survivors = || self.present().filter(|it| it.present_since <= lost_at).count() + 1;
            age < LEASE || (age < MINORITY_LEASE && survivors() < lost_together)
        };
        let holders = self.peers.values().filter(|peer| peer.phase.is_active());
        let holders = holders.filter(move |peer| peer.lost_at.is_none_or(holds_lease));
        holders.filter_map(|peer| Some(&*peer.record.as_ref()?.name))
    }

    /// Whether each complete call has a witness that is not among these members.
    ///
    /// An unresponsive provider lists those that were serving, and selectors cannot tell it from one
    /// with the same tags. So it is never the only witness, and a crash delays no load.
    pub(crate) fn has_witnesses_without(&self, unresponsive: &[NodeId]) -> bool {
        let present = self.peers.iter().filter(|(_, peer)| peer.lost_at.is_none());
        let (absent, reached): (Vec<_>, Vec<_>) =
            present.partition(|(id, _)| unresponsive.contains(id));
        let serving = reached.iter().filter(|(_, peer)| peer.phase == ResyncPhase::Serving);
        let serving = serving.filter_map(|(_, peer)| peer.record.as_ref());

        absent.iter().all(|(_, peer)| match &peer.record {
            Some(record) => {
                !peer.phase.is_active() || serving.clone().any(|other| other.tags == record.tags)
            }
            None => false,
        })
    }

    /// Whether the side of a peer that was lost at this time may have ended this node's lease.
    fn may_have_expired(&self, lost_at: Instant, now: Instant) -> bool {
        let is_clear_majority = 2 * self.recently_lost(now) <= self.present().count() + 1;
        // A peer that had not heard of this node holds no lease for it.
        let was_known = self.known_since < lost_at;
        !(is_clear_majority && was_known && now + DETECTION_SKEW < lost_at + MINORITY_LEASE)
    }

    /// Returns whether a provider has appeared that is already serving. A provider that starts in
    /// contact with this node is seen loading first.
    fn update_present(&mut self, view: &View, now: Instant) -> bool {
        let mut has_merged = false;
        for node in view.nodes().iter().filter(|node| node.id != self.me) {
            let peer = self.peers.entry(node.id).or_insert(Peer {
                record: None,
                phase: ResyncPhase::Idle,
                present_since: now,
                lost_at: None,
                has_called: false,
            });
            if peer.lost_at.take().is_some() {
                peer.present_since = now;
                peer.has_called = false;
            }

            let Some((service, record)) = self.service.zip(node.record.as_ref()) else { continue };
            if !peer.record.as_ref().is_some_and(|known| Arc::ptr_eq(known, record)) {
                let phase = resync_phase(record, service).filter(|_| !record.announces_shutdown());
                let before = std::mem::replace(&mut peer.phase, phase.unwrap_or(ResyncPhase::Idle));
                has_merged |= (before, peer.phase) == (ResyncPhase::Idle, ResyncPhase::Serving);
                peer.record = Some(Arc::clone(record));
            }
        }
        has_merged
    }

    fn update_lost(&mut self, view: &View, has_left: impl Fn(&NodeId) -> bool, now: Instant) {
        self.peers.retain(|id, peer| {
            if view.node(id).is_some() {
                return true;
            }
            let age = now.saturating_duration_since(*peer.lost_at.get_or_insert(now));
            if age >= MINORITY_LEASE {
                peer.record = None;
                return age < LOST_RETENTION;
            }
            // A node's final record may arrive after the notice of its departure.
            !has_left(id)
        });

        for _ in MAX_LOST..self.lost().count() {
            let Some((&oldest, _)) = self.lost().min_by_key(|(_, lost_at)| *lost_at) else { break };
            self.peers.remove(&oldest);
        }
    }

    fn present(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(|peer| peer.lost_at.is_none())
    }

    fn lost(&self) -> impl Iterator<Item = (&NodeId, Instant)> {
        self.peers.iter().filter_map(|(id, peer)| Some((id, peer.lost_at?)))
    }

    fn recently_lost(&self, now: Instant) -> usize {
        self.lost().filter(|(_, lost_at)| now < *lost_at + MINORITY_LEASE).count()
    }
}
