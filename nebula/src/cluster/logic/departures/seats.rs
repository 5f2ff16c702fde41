//! Frees the seats of lost members, so that a replica count is a number of seats and not of names.
//!
//! A lost member may only be partitioned, so it counts for as long as it keeps the two sides of a
//! partition from both having a majority. It is released when
//! - the responsive members of its group have filled the count for a while, as Consul's autopilot
//!   removes dead servers;
//! - a newcomer has taken its seat, alongside a majority of the members that were there at its loss; or
//! - it never had a seat: it joined a full group, and was lost soon after. If it still runs, it
//!   counts the members that it has joined, so its majorities intersect with theirs.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::DepartureTable;
use crate::cluster::logic::roster::{Groups, KnownNode};

/// How long a member must have been lost, and the count filled without it, until it is replaced.
/// Longer than the time between the detections of nodes that are lost together.
pub(crate) const STABILIZATION_TIME: Duration = Duration::from_secs(10);
/// Observers agree on the order of two nodes that join further apart than this.
const JOIN_MARGIN: Duration = Duration::from_secs(3);
/// A member that runs for longer has outlasted the stabilization, and so has replaced its
/// predecessor.
const PROBATION_TIME: Duration = Duration::from_secs(30);

/// A member of a service that has accepted calls. Times are those of the [`DepartureTable`].
#[derive(Clone, Debug)]
pub(crate) struct Occupant {
    pub(crate) node: KnownNode,
    /// Since when the observer knows it.
    pub(crate) known_since: Duration,
    /// Whether it joined at that time, as opposed to having been there before the observer.
    pub(crate) is_newcomer: bool,
    pub(crate) presence: Presence,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Presence {
    Responsive,
    Suspect,
    Lost { at: Duration, uptime: Duration },
}

impl Occupant {
    fn has_joined_after(&self, time: Duration) -> bool {
        self.is_newcomer && self.known_since > time
    }

    fn lost_at(&self) -> Option<Duration> {
        match self.presence {
            Presence::Lost { at, .. } => Some(at),
            Presence::Responsive | Presence::Suspect => None,
        }
    }
}

/// Releases the lost members of all services.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seats {
    /// Since when the responsive members fill the count, by service and group.
    filled_since: BTreeMap<(u64, Option<String>), Duration>,
}

impl Seats {
    /// Call with each change of the cluster, and every second. `services` has those with lost
    /// members. Returns whether a member was released.
    pub(crate) fn update(
        &mut self,
        table: &mut DepartureTable,
        services: &BTreeMap<u64, Vec<Occupant>>,
        now: Duration,
    ) -> bool {
        let previous = std::mem::take(&mut self.filled_since);
        let mut has_released = false;
        for (&service, occupants) in services {
            let groups = Groups::new(occupants.iter().map(|occupant| &occupant.node));
            let mut by_group = BTreeMap::<_, Vec<_>>::new();
            for occupant in occupants {
                by_group.entry(groups.group_of(&occupant.node)).or_default().push(occupant);
            }
            for (tag, members) in by_group {
                let Some(mut group) = Group::new(members) else { continue };
                let key = (service, tag.map(str::to_owned));
                let filled_since = (group.responsive.len() >= group.count).then(|| {
                    let since = previous.get(&key).copied().unwrap_or(now);
                    *self.filled_since.entry(key).or_insert(since)
                });
                for name in group.release(filled_since, now) {
                    table.release(name, service, &group.newest.node.name);
                    has_released = true;
                }
            }
        }
        has_released
    }
}

/// The members that share one replica count.
struct Group<'a> {
    members: Vec<&'a Occupant>,
    responsive: Vec<&'a Occupant>,
    newest: &'a Occupant,
    /// The largest count that a responsive member declares.
    count: usize,
}

impl<'a> Group<'a> {
    fn new(members: Vec<&'a Occupant>) -> Option<Self> {
        let mut responsive = members.clone();
        responsive.retain(|occupant| occupant.presence == Presence::Responsive);
        let count = responsive
            .iter()
            .map(|occupant| occupant.node.replicas)
            .max()
            .filter(|count| *count > 0)?;
        let newest =
            responsive.iter().max_by_key(|occupant| (occupant.known_since, &occupant.node.name))?;
        Some(Self { newest, count: count.into(), members, responsive })
    }

    /// Removes the members that no longer count, and returns their names.
    fn release(&mut self, filled_since: Option<Duration>, now: Duration) -> BTreeSet<&'a str> {
        let is_stable = |since: Duration| now.saturating_sub(since) >= STABILIZATION_TIME;
        let lost =
            self.members.iter().filter_map(|occupant| Some((occupant.lost_at()?, *occupant)));
        let mut lost = Vec::from_iter(lost);
        lost.sort_by_key(|(at, occupant)| (*at, &occupant.node.name));

        let mut released = BTreeSet::new();
        for (lost_at, member) in lost {
            // The responsive members may not have reloaded a higher count yet.
            let seats = self.count.max(member.node.replicas.into());
            if (filled_since.is_some_and(is_stable) && is_stable(lost_at))
                || self.has_successor(lost_at, seats)
                || self.never_had_a_seat(member, seats)
            {
                self.members.retain(|other| other.node.name != member.node.name);
                released.insert(&*member.node.name);
            }
        }
        released
    }

    fn has_successor(&self, lost_at: Duration, seats: usize) -> bool {
        let witnesses =
            self.responsive.iter().filter(|occupant| !occupant.has_joined_after(lost_at)).count();
        self.members.len() > seats && witnesses > seats / 2 && witnesses < self.responsive.len()
    }

    fn never_had_a_seat(&self, member: &Occupant, seats: usize) -> bool {
        let Presence::Lost { at, uptime } = member.presence else { return false };
        let is_older = |other: &&&Occupant| other.known_since + JOIN_MARGIN <= member.known_since;
        member.is_newcomer
            && at.saturating_sub(member.known_since).max(uptime) < PROBATION_TIME
            && self.members.iter().filter(is_older).count() >= seats
    }
}
