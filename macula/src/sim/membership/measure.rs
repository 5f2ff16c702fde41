//! Measurements. Each function runs one scenario with one seed and returns its statistics.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;

use super::cluster::Cluster;
use super::figures::TimingStats;
use super::heal::heals;
use crate::sim::link::Conditions;
use crate::sim::trace::Trace;
use crate::sim::world::{MS, SECOND, Time};

/// The time until a new cluster is stable.
const WARM_UP: Time = 20 * SECOND;

/// Failure detection times.
#[derive(Clone, Debug, Default)]
pub(super) struct Detection {
    /// Time until the first node suspected the stopped node.
    pub(super) suspected: TimingStats,
    /// Time until the first node declared the stopped node dead.
    pub(super) declared: TimingStats,
    /// Time until all nodes considered the stopped node dead.
    pub(super) everywhere: TimingStats,
    /// The number of live nodes that were declared dead.
    pub(super) false_deaths: usize,
}

impl Detection {
    pub(super) fn extend(&mut self, other: Self) {
        self.suspected.extend(other.suspected);
        self.declared.extend(other.declared);
        self.everywhere.extend(other.everywhere);
        self.false_deaths += other.false_deaths;
    }
}

/// How a node stops.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum StopKind {
    Crash,
    Leave,
}

pub(super) fn settled(count: usize, seed: u64, conditions: &Conditions) -> Result<Cluster, String> {
    let good = Conditions { kept_links: conditions.kept_links, ..Conditions::good() };
    let mut cluster = Cluster::new(count, seed, good, Trace::default());
    cluster.run(WARM_UP / 2)?;
    heals(&mut cluster, 0)?;
    cluster.network.conditions = conditions.clone();
    cluster.run(WARM_UP / 2)?;
    cluster.view_changes.clear();
    Ok(cluster)
}

/// Stops one node after another. Each is restarted once all nodes have detected that it is down.
pub(super) fn ends(
    count: usize,
    seed: u64,
    conditions: &Conditions,
    end: StopKind,
    times: usize,
) -> Result<Detection, String> {
    let mut cluster = settled(count, seed, conditions)?;
    let mut found = Detection::default();
    for _ in 0..times {
        let rng = &mut cluster.world.rng;
        // Only stop non-seed nodes: seeds are redialled periodically, so they are not typical.
        let (victim, when) = (rng.random_range(3..count), rng.random_range(0..SECOND));
        cluster.run(when)?;
        let start = cluster.world.now();
        cluster.view_changes.clear();
        cluster.accused.clear();
        match end {
            StopKind::Crash => cluster.crash(victim),
            StopKind::Leave => cluster.leave(victim),
        }
        let all_know = |cluster: &Cluster| {
            let id = super::node::id_of(victim);
            let mut others = cluster.nodes.iter().filter(|node| node.up);
            others.all(|node| !node.alive.contains_key(&id))
        };
        while !all_know(&cluster) {
            cluster.run(SECOND / 4)?;
            if cluster.world.now() - start > (2 * count as Time + 60) * SECOND {
                return Err(format!(
                    "{victim} stopped, and some nodes missed it for twice as many periods as there are nodes"
                ));
            }
        }
        if let Some(at) = cluster.accused.get(&victim).filter(|_| end == StopKind::Crash) {
            found.suspected.add(at.saturating_sub(start));
        }
        let deaths =
            cluster.view_changes.iter().filter(|change| !change.up && change.subject == victim);
        let (mut first, mut last) = (Time::MAX, 0);
        for death in deaths {
            (first, last) = (first.min(death.at), last.max(death.at));
        }
        found.declared.add(first - start);
        found.everywhere.add(last - start);
        found.false_deaths += false_deaths(&cluster, &BTreeSet::from([victim]));
        cluster.restart(victim);
        heals(&mut cluster, 60 * SECOND)?;
    }
    Ok(found)
}

/// Returns how many nodes, excluding the given set, were declared dead by any node. None of the
/// counted nodes had left.
pub(super) fn false_deaths(cluster: &Cluster, beside: &BTreeSet<usize>) -> usize {
    let deaths = cluster
        .view_changes
        .iter()
        .filter(|change| !change.up && !beside.contains(&change.subject));
    // Many nodes report one death at about the same time.
    let deaths: BTreeSet<_> =
        deaths.map(|change| (change.subject, change.at / (20 * SECOND))).collect();
    deaths.len()
}

/// Statistics of a cluster in which no node stops.
#[derive(Clone, Debug, Default)]
pub(super) struct IdleStats {
    pub(super) node_periods: u64,
    /// Live nodes that were declared dead. Nodes that pause are counted in `slow_deaths` instead.
    pub(super) false_deaths: usize,
    pub(super) slow_deaths: usize,
    /// The number of times that a never-paused node changed its identity because it was declared
    /// dead.
    pub(super) renewals: u64,
    pub(super) packets: u64,
    pub(super) bytes: u64,
    /// Packet and byte counts, by packet purpose.
    pub(super) purposes: BTreeMap<&'static str, (u64, u64)>,
}

impl IdleStats {
    pub(super) fn add(&mut self, other: &Self) {
        self.node_periods += other.node_periods;
        self.false_deaths += other.false_deaths;
        self.slow_deaths += other.slow_deaths;
        self.renewals += other.renewals;
        self.packets += other.packets;
        self.bytes += other.bytes;
        for (purpose, sent) in &other.purposes {
            let sum = self.purposes.entry(purpose).or_default();
            *sum = (sum.0 + sent.0, sum.1 + sent.1);
        }
    }

    /// Returns the packets and bytes that a node sends in a period.
    pub(super) fn load(&self) -> (f64, f64) {
        let periods = self.node_periods as f64;
        (self.packets as f64 / periods, self.bytes as f64 / periods)
    }
}

/// Runs a cluster for this number of periods without stopping a node. If `pauses` is set, one node
/// in ten alternates between pausing and running, each for a random duration in that range.
pub(super) fn run_idle(
    count: usize,
    seed: u64,
    conditions: &Conditions,
    periods: u64,
    pauses: Option<(Time, Time)>,
) -> Result<IdleStats, String> {
    let mut cluster = settled(count, seed, conditions)?;
    let sent = |cluster: &Cluster| {
        let sums = cluster.nodes.iter().map(|node| node.sent);
        sums.fold((0, 0), |sum, sent| (sum.0 + sent.0, sum.1 + sent.1))
    };
    let before = sent(&cluster);
    cluster.nodes.iter_mut().for_each(|node| (node.dialled, node.purposes) = Default::default());
    // The seeds are not paused, because other nodes dial them anyway.
    let slow: BTreeSet<_> = match pauses {
        Some(_) => (3..3 + count.div_ceil(10)).collect(),
        None => BTreeSet::new(),
    };
    let mut next: Vec<Time> = vec![0; slow.len()];
    for _ in 0..periods {
        if let Some((least, most)) = pauses {
            for (index, next) in slow.iter().zip(&mut next) {
                let now = cluster.world.now();
                if *next <= now {
                    let time = cluster.world.rng.random_range(least..=most);
                    cluster.pause(*index, time);
                    *next = now + time + cluster.world.rng.random_range(least..=most);
                }
            }
        }
        cluster.run(SECOND)?;
    }
    let after = sent(&cluster);
    let false_deaths = false_deaths(&cluster, &slow);
    let healthy_nodes = cluster.nodes.iter().enumerate().filter(|(index, _)| !slow.contains(index));
    let renewals = healthy_nodes.map(|(_, node)| u64::from(node.renewals)).sum();
    let healthy = (0..count).filter(|index| !slow.contains(index)).collect();
    let slow_deaths = self::false_deaths(&cluster, &healthy);
    let mut purposes: BTreeMap<_, (u64, u64)> = BTreeMap::new();
    for (purpose, sent) in cluster.nodes.iter().flat_map(|node| &node.purposes) {
        let sum = purposes.entry(*purpose).or_default();
        *sum = (sum.0 + sent.0, sum.1 + sent.1);
    }
    let dialled = cluster.nodes.iter().map(|node| node.dialled).sum();
    purposes.insert("dials (persistent connections)", (dialled, 0));
    Ok(IdleStats {
        node_periods: periods * count as u64,
        false_deaths,
        slow_deaths,
        renewals,
        packets: after.0 - before.0,
        bytes: after.1 - before.1,
        purposes,
    })
}

/// Partitions a cluster into halves for this time. Returns the time until it has recovered.
pub(super) fn partition(count: usize, seed: u64, periods: u64) -> Result<Time, String> {
    let mut cluster = settled(count, seed, &Conditions::good())?;
    let half = |index: usize| (index + seed as usize).is_multiple_of(2);
    for (a, b) in (0..count).flat_map(|a| (0..count).map(move |b| (a, b))) {
        if half(a) != half(b) {
            cluster.network.cut(a, b);
        }
    }
    cluster.run(periods * SECOND)?;
    cluster.network.repair();
    heals_finely(&mut cluster, 200 * SECOND)
}

/// Kills a node and restarts it after this time. Returns the time until all nodes know its new
/// generation.
pub(super) fn restart(
    count: usize,
    seed: u64,
    conditions: &Conditions,
    after: Time,
) -> Result<Time, String> {
    let mut cluster = settled(count, seed, conditions)?;
    cluster.crash(count - 1);
    cluster.run(after)?;
    cluster.restart(count - 1);
    heals_finely(&mut cluster, 60 * SECOND)
}

fn heals_finely(cluster: &mut Cluster, within: Time) -> Result<Time, String> {
    super::heal::heals_by(cluster, within, 100 * MS)
}
