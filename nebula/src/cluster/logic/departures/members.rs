//! The lost members of [rosters](crate::cluster::logic::roster), as part of the departures.
//!
//! A roster lists the nodes that should serve a service. A provider that is lost may only be
//! partitioned, so it must still count towards majorities. Its `Departure` therefore carries a
//! `Membership`, which says in which rosters it remains. To *release* the node from a service is to
//! remove it from that roster. A service *resynchronizes* if it reloads its state whenever it may
//! have missed a call.
//!
//! Guarantee: a lost provider stays a member of its services until its name rejoins, or it is
//! forgotten, [replaced](super::seats) or [not needed](DepartureTable::release_resyncing). These
//! facts only grow, so tables merge in any order. After a day its departure expires: it leaves the
//! history, but stays in the table, also as a tombstone.
//!
//! Limits: the table's 1,024 entries, beyond which the oldest member is evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use macula::directory::standing::{Advertising, service_hash};
use macula::directory::{MAX_SERVICES, NodeRecord};
use serde::{Deserialize, Serialize};

use super::{Departure, DepartureTable};

/// How long a lost provider that resynchronizes stays in its roster, where operators see it.
const RESYNCING_RETENTION: Duration = Duration::from_secs(60);
use crate::contract::info::is_internal_service;

/// The application's services that the node advertises or has withdrawn.
pub(crate) fn started_services(record: &NodeRecord) -> BTreeSet<u64> {
    let advertised = record.services.iter().filter(|service| !is_internal_service(&service.name));
    let advertised = advertised.map(|service| service_hash(&service.name));
    let standings = record.standings().iter();
    let withdrawn = standings.filter(|standing| standing.state == Advertising::Withdrawn);
    advertised.chain(withdrawn.map(|standing| standing.service)).collect()
}

/// What rosters need to know of a departed node. Services are given by their hashes.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Membership {
    /// The run of the node, or 0 if it is unknown.
    incarnation: u64,
    /// The services that the node had but did not advertise.
    withdrawn: BTreeSet<u64>,
    /// The services that have released the node, usually because their replica count is filled.
    replaced: BTreeSet<u64>,
    /// Whether the departure is over a day old, and is kept only for rosters.
    pub(super) is_expired: bool,
    /// The replica counts that the node declared.
    counts: BTreeMap<u64, u16>,
    /// The tag of its replica group.
    group: Option<String>,
    /// The services that resynchronize.
    resyncing: BTreeSet<u64>,
}

impl Membership {
    pub(crate) fn new(incarnation: u64, withdrawn: BTreeSet<u64>) -> Self {
        Self { incarnation, withdrawn, ..Self::default() }
    }

    pub(crate) fn with_declarations(self, counts: BTreeMap<u64, u16>, group: Option<&str>) -> Self {
        Self { counts, group: group.map(str::to_owned), ..self }
    }

    pub(crate) fn with_resyncing(self, resyncing: BTreeSet<u64>) -> Self {
        Self { resyncing, ..self }
    }

    pub(super) fn merge(&mut self, other: Self) {
        // Only maxima and unions, so that the order of merges does not matter.
        self.group = self.group.take().max(other.group);
        for (service, theirs) in other.counts {
            let ours = self.counts.entry(service).or_default();
            *ours = theirs.max(*ours);
        }
        while self.counts.len() > MAX_SERVICES {
            self.counts.pop_last();
        }

        self.incarnation = self.incarnation.max(other.incarnation);
        self.is_expired |= other.is_expired;

        for (ours, theirs) in [
            (&mut self.withdrawn, other.withdrawn),
            (&mut self.replaced, other.replaced),
            (&mut self.resyncing, other.resyncing),
        ] {
            ours.extend(theirs);
            while ours.len() > MAX_SERVICES {
                ours.pop_last();
            }
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let services =
            self.withdrawn.len() + self.replaced.len() + self.resyncing.len() + self.counts.len();
        services * size_of::<u64>() + self.group.as_ref().map_or(0, String::len)
    }

    /// Mixes `replaced` into the digest of a departure. The factors are odd, as all others there.
    pub(super) fn mix_into(&self, digest: u64) -> u64 {
        self.replaced.iter().fold(digest, |digest, service| digest.wrapping_mul(service | 1))
    }
}

impl Departure {
    /// The services that the node had when it departed.
    pub(crate) fn all_services(&self) -> impl Iterator<Item = u64> {
        let advertised = self.services.iter().map(|name| service_hash(name));
        advertised.chain(self.membership.withdrawn.iter().copied())
    }

    /// The services of which the node is still a member.
    pub(crate) fn rosters(&self) -> impl Iterator<Item = u64> {
        let is_expected = !self.has_left && !self.is_forgotten;
        let replaced = &self.membership.replaced;
        self.all_services().filter(move |service| is_expected && !replaced.contains(service))
    }

    pub(crate) fn is_member(&self) -> bool {
        self.rosters().next().is_some()
    }

    /// Whether the node had services, and each of them has released it.
    pub(crate) fn is_released(&self) -> bool {
        let replaced = &self.membership.replaced;
        !replaced.is_empty() && self.all_services().all(|service| replaced.contains(&service))
    }

    pub(crate) fn resyncs(&self, service: u64) -> bool {
        self.membership.resyncing.contains(&service)
    }

    /// The replica count that the node declared for this service or 0, and its group.
    pub(crate) fn declaration(&self, service: u64) -> (u16, Option<&str>) {
        let Membership { counts, group, .. } = &self.membership;
        (counts.get(&service).copied().unwrap_or(0), group.as_deref())
    }

    fn has_replica_count(&self, service: u64) -> bool {
        let (replicas, _group) = self.declaration(service);
        replicas > 0
    }

    /// Whether the node has left its replica group, and has returned with this record, but has yet
    /// to start one of its services. Until then, only the departure declares the group's count.
    pub(crate) fn is_restarting_as(&self, record: &NodeRecord) -> bool {
        let Membership { counts, group, .. } = &self.membership;
        let is_started = |service: &u64| {
            record.services.iter().any(|entry| service_hash(&entry.name) == *service)
                || record.standing(*service).is_some()
        };
        self.has_left
            && group.as_ref().is_some_and(|tag| record.tags.contains(tag))
            && !counts.keys().all(is_started)
    }

    /// Whether two reports of one node are of the same departure, however far apart their times
    /// are. The times can differ because a partitioned observer notices a departure late, and
    /// because ages beyond a day are capped. An equal incarnation proves it, since a node raises
    /// its incarnation when it rejoins.
    pub(super) fn is_known_to_be(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.membership, &other.membership);
        let is_same_run = ours.incarnation != 0 && ours.incarnation == theirs.incarnation;
        is_same_run || (ours.is_expired && theirs.is_expired)
    }

    /// Whether two reports of one node are of different runs, of which only one has shut down. A
    /// crash soon after a restart must not be taken for the shutdown before it.
    pub(super) fn ended_differently(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.membership.incarnation, other.membership.incarnation);
        let are_different_runs = ours != 0 && theirs != 0 && ours != theirs;
        are_different_runs && self.has_left != other.has_left
    }
}

impl DepartureTable {
    /// Releases lost nodes from the services that resynchronize, have no replica count, and pass
    /// `is_served`. Such a node reloads its state if it returns, and an autoscaler need not replace
    /// it. Returns whether a roster has changed.
    pub(crate) fn release_resyncing(
        &mut self,
        is_served: impl Fn(u64) -> bool,
        now: Duration,
    ) -> bool {
        let mut has_released = false;
        for (departure, lost_at) in self.by_name.values_mut() {
            let is_recent = now.saturating_sub(*lost_at) < RESYNCING_RETENTION;
            if is_recent || departure.membership.resyncing.is_empty() {
                continue;
            }

            let is_spare = |service: &u64| {
                departure.resyncs(*service)
                    && !departure.has_replica_count(*service)
                    && is_served(*service)
            };
            let released = Vec::from_iter(departure.rosters().filter(is_spare));
            has_released |= !released.is_empty();
            departure.membership.replaced.extend(released);
        }

        has_released
    }

    /// Removes a lost node from the roster of this service. `successor` has taken its seat.
    pub(super) fn release(&mut self, name: &str, service: u64, successor: &str) {
        let Some((departure, _)) = self.by_name.get_mut(name) else { return };
        departure.membership.replaced.insert(service);
        // Only an operator can replace a Raft voter.
        if !departure.is_member() && !departure.was_voter {
            departure.replaced_by.get_or_insert_with(|| successor.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use macula::identity::NodeId;

    use super::super::{MAX_COUNT, RETENTION};
    use super::*;
    use crate::cluster::{NodeFacts, NodeInfo};

    const SECOND: Duration = Duration::from_secs(1);

    fn lost(name: &str, services: &[&str]) -> Departure {
        let services = services.iter().map(|name| (*name).to_owned()).collect();
        let facts = NodeFacts { services, ..NodeFacts::new(NodeId::from_bytes([1; 32]), name) };
        let membership = Membership::new(1, BTreeSet::new());
        Departure { membership, ..Departure::new(&NodeInfo::new(facts), false) }
    }

    fn members(table: &DepartureTable) -> Vec<&str> {
        table.iter().filter(|it| it.is_member()).map(|it| &*it.name).collect()
    }

    #[test]
    fn member_outlasts_the_history_until_it_is_forgotten() {
        let (mut table, later) = (DepartureTable::default(), 5 * RETENTION);
        table.merge(vec![lost("db", &["Store"]), lost("web", &[])], RETENTION);
        table.prune([].into_iter(), later);
        assert_eq!((members(&table), table.read(later)), (vec!["db"], vec![]));
        assert_ne!(table.digest(), 0, "a newcomer would not fetch the table");

        let mut newcomer = DepartureTable::default();
        newcomer.merge(table.read_with_expired(later), RETENTION);
        assert_eq!(members(&newcomer), ["db"]);
        let stored = newcomer.digest_with_expired();
        assert!(newcomer.forget("db") && newcomer.digest_with_expired() != stored);
        newcomer.prune([].into_iter(), 3 * RETENTION);
        newcomer.merge(table.read_with_expired(later), 3 * RETENTION);
        table.merge(newcomer.read_with_expired(3 * RETENTION), later);
        assert!(members(&newcomer).is_empty() && members(&table).is_empty());
    }

    #[test]
    fn late_observer_does_not_turn_a_graceful_leave_into_a_loss() {
        let mut table = DepartureTable::default();
        table.merge(vec![Departure { has_left: true, ..lost("db", &["Store"]) }], RETENTION);
        table.merge(vec![lost("db", &["Store"])], RETENTION + 3600 * SECOND);
        assert!(members(&table).is_empty());
        let membership = Membership::new(2, BTreeSet::new());
        table.merge(vec![Departure { membership, ..lost("db", &["Store"]) }], 2 * RETENTION);
        assert_eq!(members(&table), ["db"]);
    }

    #[test]
    fn late_observer_does_not_undo_a_replacement_or_a_forget() {
        let releases: [fn(&mut DepartureTable); 2] = [
            |table| table.release("db", service_hash("Store"), "new"),
            |table| assert!(table.forget("db")),
        ];
        for release in releases {
            let (mut early, mut late) = (DepartureTable::default(), DepartureTable::default());
            let now = RETENTION + 3600 * SECOND;
            early.merge(vec![lost("db", &["Store"])], RETENTION);
            release(&mut early);
            late.merge(vec![lost("db", &["Store"])], now);
            early.merge(late.read(now), now);
            late.merge(early.read(now), now);
            assert!(members(&early).is_empty() && members(&late).is_empty());
        }
    }

    #[test]
    fn declarations_survive_a_report_without_them() {
        let (mut table, service) = (DepartureTable::default(), service_hash("Store"));
        let plain = lost("db", &["Store"]);
        let membership =
            plain.membership.clone().with_declarations([(service, 3)].into(), Some("x"));
        table.merge(
            vec![plain.clone(), Departure { membership, ..plain.clone() }, plain],
            RETENTION,
        );
        assert_eq!(table.get("db").unwrap().declaration(service), (3, Some("x")));
    }

    #[test]
    fn newest_members_stay_among_many_departures() {
        let mut table = DepartureTable::default();
        table.merge(vec![lost("db", &["Store"])], RETENTION);
        let client = |it| Departure { uptime: RETENTION, ..lost(&format!("web-{it}"), &[]) };
        table.merge((0..MAX_COUNT).map(client).collect(), RETENTION + SECOND);
        assert_eq!(members(&table), ["db"]);
        let pods = (0..MAX_COUNT).map(|it| lost(&format!("pod-{it}"), &["Store"]));
        table.merge(pods.collect(), RETENTION + 2 * SECOND);
        table.merge(vec![lost("newest", &["Store"])], RETENTION + 3 * SECOND);
        assert!(members(&table).len() == MAX_COUNT && members(&table).contains(&"newest"));
    }
}
