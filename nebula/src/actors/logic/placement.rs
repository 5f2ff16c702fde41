//! Which keys a node may activate, by the view of its service's [lease](crate::lease).
//!
//! Each view gives a key at most one *owner*. Guarantee: a key's actor is *admitted* on one node at
//! a time, because the owner admits it only under its lease, and only once no other holder can have
//! it. It knows that in one of two ways:
//!
//! - The key is *settled*: every holder has reported a view in which this node owns it, and so it
//!   does in all later ones. A holder reports once it has no *misplaced* actor, one that it does not
//!   own. This needs no message, and a change of the view does not affect the keys that stay.
//! - Every holder has *released* the key in this view. So a slow actor delays only its own key, and
//!   can still call the others that move.

use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use tokio::sync::watch;

use super::deactivation::LeaveReason;
use super::mailbox::Waiter;
use super::table::{Availability, Table};
use crate::contract::info::sticky_key::StickyKey;
use crate::lease::logic::view::{HolderId, Role, Version, View};

/// A service that has begun to serve holds calls this long for its lease, instead of rejecting them.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The keys for which a node outranks all of these rivals. `None` stands for no key.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct Share(Option<Vec<NodeId>>);

impl Share {
    fn in_view(view: &View, me: HolderId) -> Self {
        let with_role = |role| view.holders.iter().filter(move |holder| holder.role == role);
        if with_role(Role::Serving).next().is_none() {
            let is_first = with_role(Role::LastResort).next().is_some_and(|first| first.id == me);
            return Self(is_first.then(Vec::new));
        }

        // Two runs of one node rank the same for every key, and the older one keeps them.
        let (runs, rivals): (Vec<_>, Vec<_>) =
            with_role(Role::Serving).map(|holder| holder.id).partition(|id| id.node == me.node);
        Self((runs.first() == Some(&me)).then(|| rivals.iter().map(|id| id.node).collect()))
    }

    fn contains(&self, me: NodeId, key: StickyKey) -> bool {
        let rank = key.rank(&me);
        self.0.as_ref().is_some_and(|rivals| rivals.iter().all(|rival| rank < key.rank(rival)))
    }

    /// The rivals that `earlier` lacks. Only they can take any of its keys.
    fn since(&self, earlier: &Self) -> Self {
        let is_new = |rival: &NodeId| earlier.0.as_ref().is_none_or(|known| !known.contains(rival));
        Self(self.0.as_ref().map(|rivals| rivals.iter().copied().filter(is_new).collect()))
    }

    fn intersect(&mut self, other: &Self) {
        let added = other.since(self).0;
        self.0 = self.0.take().zip(added).map(|(rivals, added)| [rivals, added].concat());
    }
}

/// What the table knows of the lease.
#[derive(Clone, Debug)]
pub(crate) struct LeaseView {
    pub(crate) me: HolderId,
    pub(crate) view: Arc<View>,
    /// Identifies the tenure, while the lease is held.
    pub(crate) tenure: Option<u64>,
    /// Whether every holder has reported the view.
    pub(crate) is_synced: bool,
}

#[derive(Debug, Default)]
pub(super) struct Placement {
    /// `None` until the service has started.
    lease: Option<LeaseView>,
    owned: Share,
    settled: Share,
    pub(super) misplaced_count: usize,
}

/// The next step of an activation.
#[derive(Debug)]
pub(crate) enum Admission {
    /// The actor may be loaded, and has this fencing token.
    Granted(u64),
    /// These holders must release the key in this view.
    Ask(Version, Vec<HolderId>),
    /// The node is about to get its lease.
    Wait,
    Rejected,
}

/// The answer to a request to release a key.
#[derive(Debug)]
pub(crate) enum Release {
    /// The node has no actor for the key, and will admit none in this view.
    Free,
    /// The actor is being deactivated. The channel closes once that is done.
    Busy(watch::Receiver<()>),
    /// The node has not seen that view yet.
    Behind,
    /// The request is outdated, or for another run.
    Refused,
}

impl<O, W: Waiter> Table<O, W> {
    /// Follows the lease. Deactivates all actors after a lapse, and otherwise those that move.
    pub(crate) fn set_lease(&mut self, lease: LeaseView) {
        let previous = self.placement.lease.replace(lease.clone());
        let has_lapsed = previous.is_none_or(|previous| previous.tenure != lease.tenure);
        let owned = Share::in_view(&lease.view, lease.me);

        let settled = &mut self.placement.settled;
        if lease.is_synced && lease.tenure.is_some() {
            settled.clone_from(&owned);
        } else {
            settled.intersect(&if has_lapsed { Share(None) } else { owned.clone() });
        }
        self.needs_wakeup = true;
        if !has_lapsed && owned == self.placement.owned {
            return;
        }

        let new_rivals = owned.since(&self.placement.owned);
        self.placement.misplaced_count = 0;
        for id in 0..self.slots.len() as u32 {
            let Some(entry) = self.entry(id).filter(|entry| entry.is_admitted) else { continue };
            let rivals = if entry.is_misplaced { &owned } else { &new_rivals };
            let is_misplaced = !rivals.contains(lease.me.node, entry.key_hash);
            entry.is_misplaced = is_misplaced;
            self.placement.misplaced_count += usize::from(is_misplaced);

            // A service that is not ready owns no key, but keeps each actor until its owner asks.
            if has_lapsed || (is_misplaced && owned.0.is_some()) {
                self.deactivate(id, LeaveReason::Moved);
            }
        }
        self.placement.owned = owned;
    }

    /// The role in which the node needs the lease.
    pub(crate) fn role(&self) -> Option<Role> {
        match self.availability {
            Availability::Serving if self.is_local_only => Some(Role::LastResort),
            Availability::Serving => Some(Role::Serving),
            _ => (self.len() > 0).then_some(Role::Leaving),
        }
    }

    /// The current view, if the node may report it.
    pub(crate) fn reportable(&self) -> Option<Version> {
        let Placement { lease, misplaced_count, .. } = &self.placement;
        (*misplaced_count == 0).then_some(lease.as_ref()?.view.version)
    }

    /// The lease, if the node holds it and owns the key.
    fn lease_for(&self, key_hash: StickyKey) -> Option<&LeaseView> {
        let Placement { lease, owned, .. } = &self.placement;
        lease
            .as_ref()
            .filter(|held| held.tenure.is_some() && owned.contains(held.me.node, key_hash))
    }

    fn is_joining(&self) -> bool {
        let has_role = |lease: &LeaseView| {
            lease.tenure.is_some() && lease.view.get(lease.me).map(|me| me.role) == self.role()
        };
        self.serves()
            && self.now < self.serving_since + JOIN_TIMEOUT
            && !self.placement.lease.as_ref().is_some_and(has_role)
    }

    /// Whether an activation of this key could succeed.
    pub(super) fn may_own(&self, key_hash: StickyKey) -> bool {
        self.lease_for(key_hash).is_some() || self.is_joining()
    }

    /// Returns the next step for the activation that has the turn of this entry. `released_in` is
    /// the view in which all other holders have released the key.
    pub(crate) fn admit(&mut self, id: u32, released_in: Option<Version>) -> Admission {
        let entry = self.entry(id).filter(|entry| entry.deactivation_reason.is_none());
        let Some(key_hash) = entry.map(|entry| entry.key_hash) else { return Admission::Rejected };
        let Some(LeaseView { me, view, .. }) = self.lease_for(key_hash) else {
            return if self.is_joining() { Admission::Wait } else { Admission::Rejected };
        };

        let version = view.version;
        if !self.placement.settled.contains(me.node, key_hash) && released_in != Some(version) {
            let others = view.holders.iter().map(|holder| holder.id).filter(|id| id != me);
            return Admission::Ask(version, others.collect());
        }
        if let Some(entry) = self.entry(id) {
            entry.is_admitted = true;
        }
        Admission::Granted(version.number)
    }

    /// Records that the entry has no actor any more.
    pub(super) fn unadmit(&mut self, id: u32) {
        let Some(entry) = self.entry(id) else { return };
        entry.is_admitted = false;
        entry.released = None;
        if std::mem::take(&mut entry.is_misplaced) {
            self.placement.misplaced_count -= 1;
            self.needs_wakeup |= self.placement.misplaced_count == 0;
        }
    }

    /// Handles the request of a key's owner in this view to the holder `to`.
    pub(crate) fn release(&mut self, key: &str, version: Version, to: HolderId) -> Release {
        let Placement { lease: Some(lease), owned, .. } = &self.placement else {
            return Release::Behind;
        };
        if lease.view.version.number < version.number {
            return Release::Behind;
        }
        if (lease.view.version, lease.me) != (version, to)
            || owned.contains(to.node, StickyKey::of(key))
        {
            return Release::Refused;
        }

        let Some(id) = self.find(key) else { return Release::Free };
        let Some(entry) = self.entry(id).filter(|entry| entry.is_admitted) else {
            return Release::Free;
        };
        let released = entry.released.get_or_insert_default().subscribe();
        self.deactivate(id, LeaveReason::Moved);
        self.prioritize_deactivation(id);
        Release::Busy(released)
    }

    /// The other node that owns the key, or will own it once this one and the `excluded` have left.
    pub(crate) fn successor(&self, key_hash: StickyKey, excluded: &[NodeId]) -> Option<NodeId> {
        let LeaseView { me, view, .. } = self.placement.lease.as_ref()?;
        let serving = view.holders.iter().filter(|holder| holder.role == Role::Serving);
        let nodes = serving.map(|holder| holder.id.node).filter(|node| {
            !excluded.contains(node) && (*node != me.node || self.role() == Some(Role::Serving))
        });
        nodes.min_by_key(|node| key_hash.rank(node)).filter(|node| *node != me.node)
    }
}
