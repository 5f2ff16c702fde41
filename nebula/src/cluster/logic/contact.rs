//! Tracks a node's contact with its peers, to decide when it may have missed a call to all nodes.
//!
//! A provider that [resynchronizes](crate::serve::instance::resync) has both sides of a lease here.
//! As a *witness*, it keeps listing a lost provider until that provider's lease has expired. As a
//! *holder*, it assumes that it has missed a call if a lost peer returns that may have ended its lease.
//!
//! | the witness's side of a partition | it ends a lease after | the holder doubts its state if a peer returns after |
//! |---|---|---|
//! | has at least half of the members, and has lost at most twice [`FEW_LOST`] | [`LEASE`] | any time |
//! | is smaller, or has lost more | [`MINORITY_LEASE`] | that time less [`DETECTION_SKEW`], if its own side is twice as large and has lost at most [`FEW_LOST`]; else any time |
//!
//! So a node that flaps or stalls does not make the others resynchronize. The factor of two is a
//! margin for sides that have not counted the same members. A witness that has started since a loss
//! [inherits](Contact::inherited_holders) the lease from the table of departures. A node without the
//! service that returns as a new process has crashed, and raises no doubt among a clear majority.
//!
//! Limits: one entry per member, and [`MAX_LOST`] lost ones. A service keeps these for an hour: a
//! provider that returns later counts as a stranger, which also raises a doubt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::standing::ResyncPhase;
use macula::directory::{NodeRecord, View};
use macula::identity::NodeId;
use tokio::time::Instant;

use super::departures::DepartureTable;
use super::departures::members::started_services;

/// A longer time between two observations is a stall. Peers need over 4 s to declare a node dead.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(3);
/// The two sides of a partition declare each other lost within this time.
pub(crate) const DETECTION_SKEW: Duration = Duration::from_secs(10);
/// How long a witness lists a lost provider.
const LEASE: Duration = DETECTION_SKEW;
/// The same if many members are lost, because the witness itself may then be partitioned.
pub(crate) const MINORITY_LEASE: Duration = Duration::from_secs(60);
/// A partitioned node declares only about one peer lost per second, so in a large cluster it still
/// lists most members when its lease ends. With more losses than this, it cannot know its side.
const FEW_LOST: usize = 3;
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
    /// After one of the above or many losses, the node has learned that it was declared dead.
    Readmitted,
    /// A provider has appeared that has served without this node.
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
    /// The times of its loss and its return, until it is known whether it has restarted between them.
    absence: Option<(Instant, Instant)>,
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
        let returned = self.lost().filter(|(id, _)| view.node(id).is_some());
        let (bystanders, others): (Vec<_>, Vec<_>) = returned
            .filter(|(_, lost_at)| self.may_have_expired(*lost_at, now))
            .map(|(id, lost_at)| (*id, lost_at))
            .partition(|(_, lost_at)| self.was_bystander(*lost_at));
        for (id, lost_at) in bystanders {
            self.peers.entry(id).and_modify(|peer| peer.absence = Some((lost_at, now)));
        }
        let has_reconnected = !others.is_empty();
        let has_merged = self.update_present(view, now);
        self.update_lost(view, has_left, now);

        // The peers list this node again only in its new incarnation, so a load before that may
        // have missed a call. After many losses, a peer that this node still lists may also call
        // before any lost one returns. At other times, the verdict is that of a returning minority.
        let incarnation = view.node(&self.me).and_then(|me| Some(me.record.as_ref()?.incarnation));
        let may_have_been_absent = self.returned_at.is_some_and(|at| now < at + RENEWAL_WINDOW)
            || self.recently_lost(now) > FEW_LOST;
        let is_readmitted = std::mem::replace(&mut self.incarnation, incarnation) != incarnation
            && may_have_been_absent;

        if has_stalled || has_reconnected {
            self.returned_at = Some(now);
            return Some(if has_stalled { Doubt::Stalled } else { Doubt::Reconnected });
        }
        is_readmitted.then_some(Doubt::Readmitted).or(has_merged.then_some(Doubt::Merged))
    }

    /// Call after [`observe`](Self::observe). The return of a [bystander](Self::was_bystander) is a
    /// doubt, unless it proves to be a new process that has not served. An incarnation cannot show
    /// that, because it also rises after a partition.
    pub(crate) fn observe_uptimes(
        &mut self,
        uptime: impl Fn(NodeId) -> Option<Duration>,
        now: Instant,
    ) -> Option<Doubt> {
        let mut has_reconnected = false;
        for (id, peer) in &mut self.peers {
            let Some((lost_at, returned_at)) = peer.absence else { continue };
            let has_restarted = uptime(*id).map(|uptime| uptime < now - lost_at);
            let served = peer.record.as_ref().zip(self.service);
            let served = served.is_some_and(|(record, service)| has_served(record, service));

            // Without an uptime, the decision waits for up to `DETECTION_SKEW`.
            if served || has_restarted.is_some() || now >= returned_at + DETECTION_SKEW {
                has_reconnected |= served || has_restarted != Some(true);
                peer.absence = None;
            }
        }

        has_reconnected.then(|| {
            self.returned_at = Some(now);
            Doubt::Reconnected
        })
    }

    /// Handles a call from a node that is not in the view, which may precede that node's return.
    pub(crate) fn observe_caller(&mut self, caller: &NodeId, now: Instant) -> Option<Doubt> {
        let lost_at = self.peers.get(caller).filter(|peer| !peer.has_called)?.lost_at?;
        (self.may_have_expired(lost_at, now) && !self.was_bystander(lost_at)).then(|| {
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
            let survivors =
                || self.present().filter(|peer| peer.present_since <= lost_at).count() + 1;
            is_leased(age, survivors, lost_together)
        };
        let holders = self.peers.values().filter(|peer| peer.phase.is_active());
        let holders = holders.filter(move |peer| peer.lost_at.is_none_or(holds_lease));
        holders.filter_map(|peer| Some(&*peer.record.as_ref()?.name))
    }

    /// Like [`lease_holders`](Self::lease_holders), for the providers whose loss only the table
    /// knows. `now` is its time, and `survivors` counts the members that have run for a duration.
    pub(crate) fn inherited_holders<'a>(
        &self,
        table: &'a DepartureTable,
        now: Duration,
        survivors: impl Fn(Duration) -> usize,
    ) -> Vec<&'a str> {
        let lost = table.with_times().map(|(departure, at)| (departure, now.saturating_sub(at)));
        let lost = lost.filter(|(departure, age)| !departure.has_left && *age < MINORITY_LEASE);
        let lost = Vec::from_iter(lost);
        let holders = lost.iter().filter(|(departure, age)| {
            self.service.is_some_and(|service| departure.resyncs(service))
                && self.peers.get(&departure.id).is_none_or(|peer| peer.record.is_none())
                && is_leased(*age, || survivors(*age), lost.len())
        });
        holders.map(|&(departure, _)| &*departure.name).collect()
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
        let lost = self.recently_lost(now);
        let is_clear_majority = lost <= FEW_LOST && 2 * lost <= self.present().count() + 1;
        // A peer that had not heard of this node holds no lease for it.
        let was_known = self.known_since < lost_at;
        !(is_clear_majority && was_known && now + DETECTION_SKEW < lost_at + MINORITY_LEASE)
    }

    /// Whether the peers that were lost at about this time are a small side without a provider. Only
    /// a provider that has started there since can have been a witness.
    fn was_bystander(&self, lost_at: Instant) -> bool {
        let is_near = |at: Instant| at.max(lost_at) - at.min(lost_at) <= DETECTION_SKEW;
        let mut side = self.peers.values().filter(|peer| peer.lost_at.is_some_and(is_near));
        self.service.is_some()
            && 2 * side.clone().count() <= self.present().count() + 1
            && !side.any(|peer| peer.phase.is_active())
    }

    /// Returns whether a provider has appeared that has already served. A provider that starts in
    /// contact with this node is seen in its first load.
    fn update_present(&mut self, view: &View, now: Instant) -> bool {
        let mut has_merged = false;
        for node in view.nodes().iter().filter(|node| node.id != self.me) {
            let peer = self.peers.entry(node.id).or_insert(Peer {
                record: None,
                phase: ResyncPhase::Idle,
                present_since: now,
                lost_at: None,
                has_called: false,
                absence: None,
            });
            if peer.lost_at.take().is_some() {
                peer.present_since = now;
                peer.has_called = false;
            }

            let Some((service, record)) = self.service.zip(node.record.as_ref()) else { continue };
            if !peer.record.as_ref().is_some_and(|known| Arc::ptr_eq(known, record)) {
                let phase = record.resync_phase(service).filter(|_| !record.announces_shutdown());
                let before = std::mem::replace(&mut peer.phase, phase.unwrap_or(ResyncPhase::Idle));
                has_merged |= (before, peer.phase) == (ResyncPhase::Idle, ResyncPhase::Serving);
                // It may have noticed the merge first, and be loading again.
                has_merged |= peer.record.is_none() && has_served(record, service);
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
                // Only a service can tell from a stranger's record that it was partitioned.
                return age < LOST_RETENTION || self.service.is_none();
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

/// Whether a witness still lists a provider that was lost this long ago.
fn is_leased(age: Duration, survivors: impl FnOnce() -> usize, lost_together: usize) -> bool {
    let may_be_minority = || lost_together > 2 * FEW_LOST || survivors() < lost_together;
    age < LEASE || (age < MINORITY_LEASE && may_be_minority())
}

/// Whether the node has the hook, and has accepted calls of the service since its start.
fn has_served(record: &NodeRecord, service: u64) -> bool {
    record.resync_phase(service).is_some() && started_services(record).contains(&service)
}
