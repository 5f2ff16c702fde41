//! The nodes that have left or were lost in the last day, and the lost members of rosters, which
//! [stay longer](members).
//!
//! A node has *left* if it has shut down gracefully, and is *lost* if it has crashed, hangs or is
//! partitioned. A *roster* lists the nodes that should serve a service. Its lost members still
//! count towards majorities, so nodes that join later must learn of them too.
//!
//! Each node therefore keeps a `DepartureTable`. It records the departures that it observes
//! (`cluster/departures/recorder.rs`), gossips a digest of the table, and merges the table of a peer whose
//! digest differs (`cluster/departures/sync.rs`). Reports carry an age instead of a time, so the
//! clocks of nodes need not agree.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod members;
pub(crate) mod seats;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

use self::members::Membership;
use crate::cluster::NodeInfo;
use crate::contract::info::{LOCK_SERVICE, REPLICA_SERVICE, is_internal_service};

/// How long a departure is kept.
pub(crate) const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The time on the clock of a [`DepartureTable`]. It starts at the retention period, so that
/// departures from before the node's start can be represented.
pub(crate) fn table_time(uptime: Duration) -> Duration {
    RETENTION + uptime
}

/// Maximum number of retained departures, and maximum total size of their strings in bytes.
const MAX_COUNT: usize = 1024;
const MAX_BYTES: usize = 1 << 20;
/// Maximum size of the strings of one departure, in bytes. A node record is never larger.
const MAX_DEPARTURE_BYTES: usize = 65 << 10;
/// Maximum time between two nodes' observations of the same departure.
const DEDUP_WINDOW: Duration = Duration::from_secs(60);
/// Upper bound on the time to detect a crash.
const FAILURE_DETECTION_TIME: Duration = Duration::from_secs(10);
/// A node that exposed no services and ran for less than this may be a script that exits without a
/// graceful shutdown.
const MAX_SCRIPT_UPTIME: Duration = Duration::from_secs(60);

/// The last known state of a node that has left or was lost. It is kept for a day, or until a node
/// with the same name joins.
// The fields with `serde(default)` may be absent from a file of departures.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Departure {
    /// The node's name. If it was lost while another node had the same name, the start of its id
    /// follows, as in `cache@1a2b3c4d`.
    pub name: String,
    /// The node's id.
    pub id: NodeId,
    /// Time since the departure.
    pub ago: Duration,
    /// Whether the node shut down gracefully. Otherwise it has crashed, hangs or is partitioned.
    pub has_left: bool,
    /// The node's [address](NodeInfo::addr).
    pub addr: Option<SocketAddr>,
    /// Whether it was behind a NAT.
    pub needed_relay: bool,
    /// The name of its machine, or empty.
    pub machine: String,
    /// The node's tags.
    pub tags: Vec<String>,
    /// The services that the node served, excluding nebula's built-in services.
    pub services: Vec<String>,
    /// Whether it was a relay.
    pub was_relay: bool,
    /// Whether it ran a Raft voter.
    pub was_voter: bool,
    /// The node's uptime, or zero if unknown.
    pub uptime: Duration,
    /// The name of the replacement: a node that has since joined under a new name, has the same
    /// tags, and serves one of the same services. If the departed node had no services, the
    /// replacement must have none either, and must have run for a minute.
    pub replaced_by: Option<String>,
    /// Whether an operator has marked it as [not expected back](crate::nodes::ClusterHandle::forget).
    pub is_forgotten: bool,
    /// Whether it was removed because its certificate is revoked.
    #[serde(default)]
    pub is_revoked: bool,
    /// What rosters need to know of the node.
    #[serde(default)]
    pub(crate) membership: Membership,
    /// Whether it had a replica of shared state. `None` if it was read from a file without the
    /// field.
    #[serde(default)]
    pub(crate) was_replica: Option<bool>,
}

impl Departure {
    /// Records a departure that has just happened.
    pub(crate) fn new(node: &NodeInfo, has_left: bool) -> Self {
        Self {
            name: node.name().to_owned(),
            id: node.id(),
            ago: Duration::ZERO,
            has_left,
            addr: node.addr(),
            needed_relay: node.needs_relay(),
            machine: node.machine().unwrap_or_default().to_owned(),
            tags: node.tags().iter().cloned().collect(),
            services: application_services(node).map(str::to_owned).collect(),
            was_relay: node.is_relay(),
            was_voter: node.services().any(|name| name == LOCK_SERVICE),
            uptime: node.runtime().map_or(Duration::ZERO, |runtime| runtime.uptime),
            replaced_by: None,
            is_forgotten: false,
            is_revoked: false,
            membership: Membership::default(),
            was_replica: Some(node.services().any(|name| name == REPLICA_SERVICE)),
        }
    }

    /// Whether the departure needs attention: the node was lost, and not replaced, revoked or
    /// forgotten. Returns `false` for a node that exposed no services and ran for less than a
    /// minute.
    ///
    /// A node is missed for only a minute if both of these hold:
    /// - its services all [resynchronize](crate::plugin::Plugin::resync);
    /// - they have other providers, and neither a replica count nor a topology.
    pub fn is_missed(&self) -> bool {
        let is_infrastructure =
            self.was_relay || self.was_voter || self.tags.iter().any(|tag| tag == macula::HUB);
        let was_in_use = !self.services.is_empty() || self.uptime >= MAX_SCRIPT_UPTIME;
        self.may_still_run() && (is_infrastructure || (was_in_use && !self.is_released()))
    }

    /// Whether the node was lost, and nothing says that it is gone.
    pub(crate) fn may_still_run(&self) -> bool {
        let is_resolved =
            self.has_left || self.is_forgotten || self.is_revoked || self.replaced_by.is_some();
        !is_resolved && !self.membership.is_expired
    }

    /// Whether a new node has the same role as the departed node. Only an operator can replace a
    /// voter.
    fn has_same_role(&self, node: &NodeInfo) -> bool {
        let has_same_services = if self.services.is_empty() {
            let is_long_running = node.runtime().is_some_and(|run| run.uptime >= MAX_SCRIPT_UPTIME);
            is_long_running && application_services(node).next().is_none()
        } else {
            application_services(node)
                .any(|name| self.services.iter().any(|service| service == name))
        };

        let is_same_kind = self.was_relay == node.is_relay() && self.tags.iter().eq(node.tags());
        has_same_services && is_same_kind && !self.was_voter
    }

    /// Hashes the id and the facts that peers must agree on. Peers compare digests, so the formula
    /// is part of the wire protocol. All factors are odd, so the product is never 0.
    fn digest(&self) -> u64 {
        let id = self.id.as_bytes().first_chunk().map_or(0, |id| u64::from_le_bytes(*id));
        let flags = [self.has_left, self.is_forgotten, self.replaced_by.is_some()];
        let sum =
            flags.into_iter().fold(id | 1, |sum, flag| sum.wrapping_mul(3 + 2 * u64::from(flag)));
        self.membership.mix_into(sum)
    }

    /// The approximate size of the variable-length fields, for the limits of the table.
    fn string_bytes(&self) -> usize {
        let strings = [&self.name, &self.machine].into_iter().chain(&self.replaced_by);
        strings.chain(&self.tags).chain(&self.services).map(|text| text.len() + 1).sum::<usize>()
            + self.membership.bytes()
    }
}

/// The name under which a lost node is listed if another node with its name has run alongside it, such
/// as `cache@1a2b3c4d`. A selector with the short name still matches it.
pub(crate) fn qualified_name(name: &str, id: NodeId) -> String {
    format!("{name}{}{}", if name.contains('@') { '-' } else { '@' }, id.short())
}

fn application_services(node: &NodeInfo) -> impl Iterator<Item = &str> {
    node.services().filter(|name| !is_internal_service(name))
}

/// The latest departure for each node name. All times in its methods, such as `now`, are on the
/// clock of `table_time`.
#[derive(Clone, Debug, Default)]
pub(crate) struct DepartureTable {
    /// Each departure with the time at which it happened.
    by_name: BTreeMap<String, (Departure, Duration)>,
}

impl DepartureTable {
    /// Merges departures that this node observed or another node reported.
    pub(crate) fn merge(&mut self, departures: Vec<Departure>, now: Duration) {
        for new in departures.into_iter().take(MAX_COUNT) {
            let is_too_old = new.ago >= RETENTION && !new.membership.is_expired;
            if is_too_old || new.string_bytes() > MAX_DEPARTURE_BYTES {
                continue;
            }

            let departed_at = now.saturating_sub(new.ago);
            match self.by_name.get_mut(&new.name) {
                // Two reports of one departure are merged.
                Some((departure, recorded_at))
                    if departure.id == new.id
                        && !departure.ended_differently(&new)
                        && (recorded_at.abs_diff(departed_at) < DEDUP_WINDOW
                            || departure.is_known_to_be(&new)) =>
                {
                    departure.membership.merge(new.membership);
                    departure.has_left |= new.has_left;
                    departure.is_forgotten |= new.is_forgotten;
                    departure.is_revoked |= new.is_revoked;
                    departure.was_replica = departure.was_replica.max(new.was_replica);
                    departure.replaced_by = departure.replaced_by.take().or(new.replaced_by);
                    *recorded_at = departed_at.min(*recorded_at);
                }
                // Of two different departures under one name, the later one stays.
                Some((_, recorded_at)) if *recorded_at >= departed_at => {}
                _ => drop(self.by_name.insert(new.name.clone(), (new, departed_at))),
            }
        }

        self.evict_to_limits();
    }

    /// Evicts departures, oldest first, until the table is within its limits.
    /// Ordinary departures go first, then [missed](Departure::is_missed) nodes, and the members of
    /// rosters last.
    fn evict_to_limits(&mut self) {
        let mut bytes: usize =
            self.by_name.values().map(|(departure, _)| departure.string_bytes()).sum();
        while bytes > MAX_BYTES || self.by_name.len() > MAX_COUNT {
            let victim = self.by_name.values().min_by_key(|(departure, departed_at)| {
                (departure.is_member(), departure.is_missed(), *departed_at)
            });
            let Some(name) = victim.map(|(departure, _)| departure.name.clone()) else { return };
            bytes -=
                self.by_name.remove(&name).map_or(0, |(departure, _)| departure.string_bytes());
        }
    }

    /// Removes the departures that are a day old, or whose name belongs to a live node. The old
    /// departure of a roster's member is kept, and marked as expired instead.
    pub(crate) fn prune<'n>(&mut self, live_names: impl Iterator<Item = &'n str>, now: Duration) {
        self.by_name.retain(|_, (departure, departed_at)| {
            let is_recent = now.saturating_sub(*departed_at) < RETENTION;
            departure.membership.is_expired |= !is_recent && departure.is_member();
            is_recent || departure.membership.is_expired
        });

        if !self.by_name.is_empty() {
            live_names.for_each(|name| drop(self.by_name.remove(name)));
        }
    }

    /// Removes the lost namesakes that have returned.
    pub(crate) fn prune_namesakes(&mut self, is_live: impl Fn(&NodeId) -> bool) {
        self.by_name.retain(|name, (departure, _)| {
            !(is_live(&departure.id) && name.ends_with(&departure.id.short().to_string()))
        });
    }

    /// A lost node that had a namesake, and is still expected back.
    pub(crate) fn lost_namesake(&self, name: &str) -> Option<&Departure> {
        self.iter().find(|departure| {
            departure.may_still_run()
                && departure.name.starts_with(name)
                && departure.name == qualified_name(name, departure.id)
        })
    }

    /// Lets a node that has just joined replace one lost node with its name, unless it is one itself.
    pub(crate) fn replace_namesake(&mut self, name: &str, id: NodeId) {
        if !self.contains(&qualified_name(name, id))
            && let Some(lost) = self.lost_namesake(name).map(|departure| departure.name.clone())
        {
            self.forget(&lost);
        }
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Departure> {
        self.by_name.get(name).map(|(departure, _)| departure)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Departure> {
        self.by_name.values().map(|(departure, _)| departure)
    }

    /// Each departure with the time at which it happened.
    pub(crate) fn with_times(&self) -> impl Iterator<Item = (&Departure, Duration)> {
        self.by_name.values().map(|(departure, at)| (departure, *at))
    }

    /// Marks a departure as graceful when the node's final record arrives late and shows that it
    /// shut down.
    pub(crate) fn mark_graceful(&mut self, name: &str, id: NodeId) {
        for name in [name, &qualified_name(name, id)] {
            if let Some((departure, _)) = self.by_name.get_mut(name) {
                departure.has_left |= departure.id == id;
            }
        }
    }

    /// Marks the departures of these nodes, which are sorted, as caused by a revocation.
    pub(crate) fn mark_revoked(&mut self, nodes: &[NodeId]) {
        for (departure, _) in self.by_name.values_mut() {
            departure.is_revoked |= nodes.binary_search(&departure.id).is_ok();
        }
    }

    /// Marks the named node's departure as forgotten. Returns whether the departure exists.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        let Some((departure, _)) = self.by_name.get_mut(name) else { return false };
        departure.is_forgotten = true;
        true
    }

    /// Marks a node that joined at `joined_at` as the replacement of a similar node that was lost
    /// earlier. Returns whether there was such a node.
    pub(crate) fn mark_replaced_by(&mut self, node: &NodeInfo, joined_at: Duration) -> bool {
        let is_replaced = |(departure, departed_at): &&mut (Departure, Duration)| {
            // A replacement may join before the loss is detected, so the loss is backdated. That is
            // not done for a short-lived node, or a node that started with it would replace it.
            let detection_delay = if departure.uptime >= MAX_SCRIPT_UPTIME {
                FAILURE_DETECTION_TIME
            } else {
                Duration::ZERO
            };
            departure.is_missed()
                && departed_at.saturating_sub(detection_delay) <= joined_at
                && departure.has_same_role(node)
        };

        let Some((lost, _)) = self.by_name.values_mut().find(is_replaced) else { return false };
        lost.replaced_by = Some(node.name().to_owned());
        true
    }

    /// Number of departures that are [missed](Departure::is_missed).
    #[cfg(any(test, feature = "metrics"))]
    pub(crate) fn missing_count(&self) -> usize {
        self.by_name.values().filter(|(departure, _)| departure.is_missed()).count()
    }

    /// The names of the [missed](Departure::is_missed) nodes that had this tag.
    pub(crate) fn missed_with_tag(&self, tag: &str) -> Vec<String> {
        let missed = self.iter().filter(|departure| departure.is_missed());
        let tagged = missed.filter(|departure| departure.tags.iter().any(|own| own == tag));
        tagged.map(|departure| departure.name.clone()).collect()
    }

    /// The departures of the last day, by name.
    pub(crate) fn read(&self, now: Duration) -> Vec<Departure> {
        let mut departures = self.read_with_expired(now);
        departures.retain(|departure| !departure.membership.is_expired);
        departures
    }

    /// All departures, for a peer or for the file.
    pub(crate) fn read_with_expired(&self, now: Duration) -> Vec<Departure> {
        let aged = |(departure, departed_at): &(Departure, Duration)| Departure {
            ago: now.saturating_sub(*departed_at),
            ..departure.clone()
        };
        self.by_name.values().map(aged).collect()
    }

    /// A hash that is equal for tables with the same departures. 0 if there are none.
    pub(crate) fn digest(&self) -> u64 {
        self.iter().map(Departure::digest).fold(0, u64::wrapping_add)
    }

    /// Like [`digest`](Self::digest), but it also changes when a departure expires.
    pub(crate) fn digest_with_expired(&self) -> u64 {
        let rotated =
            |gone: &Departure| gone.digest().rotate_left(gone.membership.is_expired.into());
        self.iter().map(rotated).fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::NodeFacts;

    const MINUTE: Duration = Duration::from_secs(60);
    const NOW: Duration = Duration::from_secs(2 * 24 * 3600);

    fn node(name: &str, id: u8, services: &[&str]) -> NodeInfo {
        let services = services.iter().map(|name| (*name).to_owned()).collect();
        let facts = NodeFacts::new(NodeId::from_bytes([id; 32]), name);
        NodeInfo::new(NodeFacts { services, ..facts })
    }

    fn lost(name: &str, id: u8, ago: Duration) -> Departure {
        Departure { ago, ..Departure::new(&node(name, id, &["Users", "event:Sent"]), false) }
    }

    fn table(departures: impl IntoIterator<Item = Departure>) -> DepartureTable {
        let mut table = DepartureTable::default();
        departures.into_iter().for_each(|one| table.merge(vec![one], NOW));
        table
    }

    #[test]
    fn tables_agree_when_they_learn_the_same_departures_in_another_order() {
        let left = Departure { has_left: true, ..lost("a", 1, MINUTE / 2) };
        let all = [lost("a", 1, MINUTE), left, lost("b", 2, 9 * MINUTE), lost("b", 3, MINUTE)];
        let (forward, backward) = (table(all.clone()), table(all.into_iter().rev()));
        assert_eq!((forward.read(NOW), forward.digest()), (backward.read(NOW), backward.digest()));
        let [a, b] = &forward.read(NOW)[..] else { panic!("{forward:?}") };
        assert_eq!((a.has_left, a.ago, &a.services[..]), (true, MINUTE, &["Users".to_owned()][..]));
        assert_eq!((b.id, forward.missing_count()), (NodeId::from_bytes([3; 32]), 1));
    }

    #[test]
    fn departure_expires_after_a_day_or_when_its_name_rejoins() {
        let relay =
            Departure { services: Vec::new(), was_relay: true, ..lost("a", 1, RETENTION - MINUTE) };
        let mut table = table([relay, lost("b", 2, MINUTE)]);
        table.prune(["c"].into_iter(), NOW);
        assert_eq!(table.missing_count(), 2);
        table.prune(["b"].into_iter(), NOW + MINUTE);
        assert_eq!((table.read(NOW), table.digest()), (Vec::new(), 0));
    }

    #[test]
    fn lost_node_is_not_missed_when_it_is_replaced_or_forgotten() {
        let mut table = table([lost("a", 1, MINUTE), lost("b", 2, MINUTE)]);
        assert!(!table.mark_replaced_by(&node("c", 3, &["Orders"]), NOW));
        assert!(!table.mark_replaced_by(&node("c", 3, &["Users"]), NOW - 2 * MINUTE));
        assert!(table.mark_replaced_by(&node("c", 3, &["Orders", "Users"]), NOW));
        let digest = table.digest();
        assert!(table.forget("b") && !table.forget("c"));
        assert!(table.missing_count() == 0 && table.digest() != digest);
    }

    #[test]
    fn lost_node_is_replaced_by_a_node_that_joined_before_the_loss_was_detected() {
        let (new, came) = (node("c", 3, &["Users"]), NOW - MINUTE - Duration::from_secs(4));
        for (uptime, is_replaced) in [(MINUTE, true), (MINUTE / 10, false)] {
            let mut table = table([Departure { uptime, ..lost("a", 1, MINUTE) }]);
            assert_eq!(table.mark_replaced_by(&new, came), is_replaced);
        }
    }

    #[test]
    fn lost_client_is_not_replaced_by_a_script() {
        let web = Departure { uptime: MINUTE, ..Departure::new(&node("web", 1, &[]), false) };
        assert!(!table([web]).mark_replaced_by(&node("script", 2, &[]), NOW));
    }

    #[test]
    fn client_is_missed_only_when_it_has_run_for_a_minute() {
        let client = Departure::new(&node("script", 1, &["event:Sent"]), false);
        assert!(!client.is_missed() && Departure { uptime: MINUTE, ..client }.is_missed());
    }

    #[test]
    fn lost_node_stays_when_many_or_large_ones_leave_after_it() {
        let mut table = table([lost("db", 1, 60 * MINUTE)]);
        for number in 0..3000 {
            let mut left = Departure { has_left: true, ..lost(&format!("n-{number}"), 2, MINUTE) };
            left.machine = "m".repeat(if number > 2900 { 60_000 } else { 1 });
            table.merge(vec![left], NOW);
            assert!(table.by_name.len() <= MAX_COUNT);
        }
        table
            .merge(vec![Departure { machine: "m".repeat(MAX_BYTES), ..lost("x", 3, MINUTE) }], NOW);
        assert!(table.read(NOW).iter().map(Departure::string_bytes).sum::<usize>() <= MAX_BYTES);
        assert!(table.contains("db") && !table.contains("x"));
    }
}
