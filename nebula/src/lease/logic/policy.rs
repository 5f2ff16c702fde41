//! Which view a node proposes, and how soon. A wrong decision costs only availability, provided
//! that holders are omitted only as [`Policy::may_omit`] allows.
//!
//! The *leader* is the oldest member. It admits applicants, and evicts the members that do not
//! answer. Any other member does the same for a leader that does not answer, after a delay that
//! lets older members and the larger side of a partition swap first.
//!
//! A node that hears no member cannot tell whether they have crashed or are partitioned. So it
//! *challenges* them by evicting them all. A live one sees that at its next renewal and readmits
//! itself, long before its lease ends. Otherwise the challenger replaces them once they have expired.

use std::collections::BTreeSet;
use std::time::Duration;

use super::peers::{Heartbeat, Peers};
use super::rules::Rules;
use super::view::{Holder, HolderId, MAX_HOLDERS, Role};

/// A holder that has not answered for this long is evicted.
const SUSPECT_AFTER: Duration = Duration::from_secs(2);
/// After this long, it no longer counts for the side of a partition that this node is on.
pub(super) const DOUBT_AFTER: Duration = Duration::from_millis(900);
const FOLLOWER_DELAY: Duration = Duration::from_millis(500);
const DELAY_PER_RANK: Duration = Duration::from_millis(50);
const MINORITY_DELAY: Duration = Duration::from_secs(2);
/// A view must be this old to be challenged, which limits the writes during a partition.
const CHALLENGE_INTERVAL: Duration = Duration::from_secs(5);

/// The holders of the next view, and how long to wait before proposing them.
pub(super) struct Proposal {
    pub(super) holders: Vec<Holder>,
    pub(super) delay: Duration,
}

pub(super) struct Policy<'p> {
    pub(super) rules: &'p Rules,
    pub(super) peers: &'p Peers,
    /// The runs whose process has provably exited.
    pub(super) exited: &'p BTreeSet<u64>,
    pub(super) role: Option<Role>,
    /// When this node saw the view change, unless it has seen only one.
    pub(super) changed_at: Option<Duration>,
    pub(super) now: Duration,
}

impl Policy<'_> {
    /// `number` is that of the next view. Returns `None` if this node wants no change.
    pub(super) fn propose(&self, number: u64) -> Option<Proposal> {
        let Rules { me, view, .. } = self.rules;
        let mut holders = view.holders.clone();
        holders.retain(|holder| !self.may_omit(holder));

        let delay = if view.holders.iter().any(|holder| me.succeeds(holder.id)) {
            Duration::ZERO
        } else if view.has_member(*me) {
            self.lead(&mut holders, number)
        } else {
            self.apply(&mut holders, number)?
        };
        (holders != view.holders).then_some(Proposal { holders, delay })
    }

    fn may_omit(&self, holder: &Holder) -> bool {
        self.has_left(holder.id) || self.rules.has_expired(holder, self.now)
    }

    fn has_left(&self, id: HolderId) -> bool {
        let last = self.peers.recent(id.node, self.now);
        self.rules.me.succeeds(id)
            || self.exited.contains(&id.run)
            || last.is_some_and(|(heartbeat, _)| heartbeat.id.succeeds(id))
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Holder> {
        let holders = self.rules.view.holders.iter();
        holders.filter(|holder| holder.is_member() && !self.has_left(holder.id))
    }

    fn is_silent(&self, id: HolderId, limit: Duration) -> bool {
        if id.node == self.rules.me.node {
            return id != self.rules.me;
        }

        // Another run that answers for the node has almost certainly replaced this one.
        let is_successor = |(heartbeat, heard_at): (Heartbeat, Duration)| {
            heartbeat.id.run != id.run && Some(heard_at) > self.changed_at
        };
        self.peers.silence(id.node, self.now) >= limit
            || self.peers.recent(id.node, self.now).is_some_and(is_successor)
    }

    /// Makes a member's changes, and returns their delay.
    fn lead(&self, holders: &mut Vec<Holder>, number: u64) -> Duration {
        for holder in holders.iter_mut().filter(|holder| holder.is_member()) {
            if holder.id == self.rules.me {
                holder.role = self.role.unwrap_or(holder.role);
            } else if self.is_silent(holder.id, SUSPECT_AFTER) {
                holder.evicted_in = Some(number);
            }
        }

        // Only the leader admits, or a node that it cannot reach would be readmitted by others.
        let our_side = || self.members().filter(|member| !self.is_silent(member.id, DOUBT_AFTER));
        let rank = our_side().take_while(|member| member.id != self.rules.me).count() as u32;
        if rank == 0 {
            let applicants = self.peers.all_recent(self.now).filter(|heartbeat| {
                heartbeat.reaches_arbiter
                    && heartbeat.version.era == self.rules.view.version.era
                    && !self.exited.contains(&heartbeat.id.run)
                    && !self.is_silent(heartbeat.id, DOUBT_AFTER)
            });
            for Heartbeat { id, role, duration, .. } in applicants {
                role.inspect(|role| admit(holders, id, *role, duration));
            }
        }

        let is_minority = 2 * our_side().count() < self.members().count();
        let rank_delay =
            if rank == 0 { Duration::ZERO } else { FOLLOWER_DELAY + rank * DELAY_PER_RANK };
        rank_delay + MINORITY_DELAY * u32::from(is_minority)
    }

    /// Makes the changes of a node that is no member, unless it must leave them to the leader.
    fn apply(&self, holders: &mut Vec<Holder>, number: u64) -> Option<Duration> {
        let Rules { me, duration, .. } = self.rules;
        let role = self.role?;

        if self.members().next().is_some() {
            let is_due = self.changed_at.is_none_or(|at| self.now >= at + CHALLENGE_INTERVAL);
            if !is_due || !self.members().all(|member| self.is_silent(member.id, SUSPECT_AFTER)) {
                return None;
            }
            for holder in holders {
                holder.evicted_in.get_or_insert(number);
            }
            return Some(Duration::ZERO);
        }

        // Only the last members may answer a challenge, because the challenger may be expiring too.
        let last_eviction = holders.iter().filter_map(|holder| holder.evicted_in).max();
        let may_return = |holder: &Holder| holder.id == *me && holder.evicted_in == last_eviction;
        if !holders.is_empty() && !holders.iter().any(may_return) {
            return None;
        }
        admit(holders, *me, role, *duration);
        Some(Duration::ZERO)
    }
}

/// Adds a member, or changes its role. An expiring holder returns as the youngest, or a leader that
/// reaches few members would return and evict the others.
fn admit(holders: &mut Vec<Holder>, id: HolderId, role: Role, duration: Duration) {
    let member = Holder { id, role, duration, evicted_in: None };
    holders.retain(|holder| holder.id != id || holder.is_member());
    if let Some(holder) = holders.iter_mut().find(|holder| holder.id == id) {
        *holder = member;
    } else if holders.len() < MAX_HOLDERS {
        holders.push(member);
    }
}
