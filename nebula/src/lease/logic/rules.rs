//! The rules on which the safety of a lease depends.
//!
//! Invariant: a node that holds a lease is in the newest view, and an *open* node is in the view of
//! every node that holds a lease. It follows from these rules:
//!
//! 1. **Renew.** A member's lease lasts from *sending* a request whose reply lists it.
//! 2. **Drop.** An expiring holder is omitted only after it was seen as such for longer than its
//!    lease lasts, or after it has left.
//! 3. **Open.** A node opens only under its lease, once every holder has reported exactly its view.
//! 4. **Lapse.** A lease that has ended is never extended. The next one is a new *tenure*.
//!
//! Assumptions: no clock runs 20 % faster than another, and the arbiter loses no write. If it has
//! lost one, the next renewal detects that.
//!
//! Sources: C. Gray and D. Cheriton, "Leases" (1989); the membership table of Orleans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::view::{Holder, HolderId, Version, View};

/// Why a tenure has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum Lapse {
    #[error("the node has not renewed its lease in time: it has stalled, or lost the arbiter")]
    NotRenewed,
    #[error("the other holders have evicted the node, because they could not reach it")]
    Evicted,
    #[error("the arbiter was restored or emptied")]
    ArbiterReset,
    #[error("the node has given up its lease")]
    Left,
}

/// The arbiter's view does not descend from the one that this node knows.
#[derive(Debug)]
pub(super) struct LostWrite;

#[derive(Debug)]
pub(crate) struct Rules {
    pub(crate) me: HolderId,
    pub(super) duration: Duration,
    pub(crate) view: Arc<View>,
    /// The end of the lease, while it is held.
    pub(crate) until: Option<Duration>,
    /// The number of tenures that have ended.
    pub(crate) lapses: u64,
    pub(crate) last_lapse: Option<Lapse>,
    /// Whether the node has opened in this tenure.
    pub(crate) is_open: bool,
    /// Whether every holder has reported this view.
    pub(crate) is_synced: bool,
    reports: BTreeSet<HolderId>,
    /// When this node first saw each eviction, by the number of the view that made it.
    evictions: BTreeMap<u64, Duration>,
}

impl Rules {
    pub(super) fn new(me: HolderId, duration: Duration) -> Self {
        Self {
            me,
            duration,
            view: Arc::default(),
            until: None,
            lapses: 0,
            last_lapse: None,
            is_open: false,
            is_synced: false,
            reports: BTreeSet::new(),
            evictions: BTreeMap::new(),
        }
    }

    fn lapse(&mut self, cause: Lapse) {
        if self.until.take().is_some() {
            self.lapses += 1;
            self.last_lapse = Some(cause);
            self.is_open = false;
        }
    }

    /// Ends a lease that has expired, or opens under one that is held.
    pub(super) fn advance(&mut self, now: Duration) {
        if self.until.is_some_and(|until| now >= until) {
            let is_member = self.view.has_member(self.me);
            self.lapse(if is_member { Lapse::NotRenewed } else { Lapse::Evicted });
        }
        self.is_open |= self.until.is_some() && self.is_synced;
    }

    /// Gives up the lease. From now on, the next view may omit this term without a wait.
    pub(super) fn leave(&mut self) {
        self.lapse(Lapse::Left);
        self.me.term = self.me.term.saturating_add(1);
    }

    /// Takes a view that was the newest at some time after `sent_at`, and after the previous one.
    pub(super) fn renew(
        &mut self,
        view: &View,
        sent_at: Duration,
        now: Duration,
    ) -> Result<(), LostWrite> {
        self.advance(now);
        if *view != *self.view {
            self.install(view, now)?;
        }

        let until = sent_at + self.duration;
        if view.has_member(self.me) && now < until {
            self.until = self.until.max(Some(until));
        }
        self.advance(now);
        Ok(())
    }

    fn install(&mut self, view: &View, now: Duration) -> Result<(), LostWrite> {
        let (old, new) = (self.view.version, view.version);
        let was_dropped_early = self.until.is_some() && view.get(self.me).is_none();
        let is_lost = new.era < old.era
            || (new.era == old.era && (new.number <= old.number || was_dropped_early));
        if is_lost || new.era != old.era {
            self.lapse(Lapse::ArbiterReset);
        }
        if is_lost {
            return Err(LostWrite);
        }

        // A holder that was readmitted and evicted again has another number, and so a new timer.
        let seen_at = |number| (number, self.evictions.get(&number).copied().unwrap_or(now));
        let evictions = view.holders.iter().filter_map(|holder| holder.evicted_in);
        self.evictions = evictions.map(seen_at).collect();

        self.view = Arc::new(view.clone());
        self.reports.clear();
        self.is_synced = false;
        Ok(())
    }

    /// Records that a holder knows this view, and has stopped the work that it moves elsewhere.
    pub(super) fn on_report(&mut self, holder: HolderId, version: Version) {
        if version == self.view.version && self.view.get(holder).is_some() {
            self.reports.insert(holder);
            self.is_synced |= self.reports.len() == self.view.holders.len();
        }
    }

    /// Records that a peer has collected all reports of this view.
    pub(super) fn on_synced(&mut self, version: Version) {
        self.is_synced |= version == self.view.version;
    }

    pub(super) fn has_reported(&self) -> bool {
        self.reports.contains(&self.me)
    }

    /// Whether the lease of an expiring holder has certainly ended.
    pub(super) fn has_expired(&self, holder: &Holder, now: Duration) -> bool {
        let seen_at = holder.evicted_in.and_then(|number| self.evictions.get(&number));
        let wait = holder.duration.saturating_add(holder.duration / 5);
        seen_at.is_some_and(|seen_at| now.saturating_sub(*seen_at) >= wait)
    }
}
