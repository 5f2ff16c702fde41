//! Simulates the network between nodes: loss, delay, duplication and partitions.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;

use super::world::{MS, Time};

/// The conditions on the paths between all nodes.
#[derive(Clone, Debug)]
pub(super) struct Conditions {
    /// The independent packet loss, per thousand.
    pub(super) loss: u32,
    /// Loss bursts, during which all packets are dropped.
    pub(super) bursts: Option<Bursts>,
    /// The base packet delay, and the maximum jitter added to it. Jitter reorders packets.
    pub(super) delay: Time,
    pub(super) jitter: Time,
    /// The packet duplication rate, per thousand.
    pub(super) duplicates: u32,
    /// The rate of packets with five times the delay, per thousand.
    pub(super) late: u32,
    /// The number of connections that a node keeps.
    pub(super) kept_links: usize,
}

/// Loss bursts, during which all packets are dropped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bursts {
    /// The fraction of time spent in bursts, per thousand.
    pub(super) share: u32,
    /// The maximum burst length. Lengths are random, from zero up to this value.
    pub(super) longest: Time,
    /// Whether a burst affects all paths of one node, instead of a single path.
    pub(super) of_nodes: bool,
}

impl Conditions {
    /// A local network without faults: a delay of half a millisecond, and no loss.
    pub(super) fn good() -> Self {
        Self {
            loss: 0,
            bursts: None,
            delay: MS / 2,
            jitter: MS / 2,
            duplicates: 0,
            late: 0,
            kept_links: crate::Limits::default().kept_connections,
        }
    }

    /// Like [`good`](Self::good), with this loss per thousand packets.
    pub(super) fn lossy(loss: u32) -> Self {
        Self { loss, ..Self::good() }
    }

    /// A network with all kinds of faults.
    pub(super) fn bad() -> Self {
        Self {
            loss: 100,
            delay: 20 * MS,
            jitter: 40 * MS,
            duplicates: 50,
            late: 50,
            ..Self::good()
        }
    }
}

/// The paths between all nodes.
#[derive(Debug)]
pub(super) struct Network {
    pub(super) conditions: Conditions,
    /// Ordered pairs of nodes between which no packets are delivered.
    cuts: BTreeSet<(usize, usize)>,
    /// Per path or node: when the current period ends, and whether it is a loss burst.
    bursts: BTreeMap<(usize, usize), (Time, bool)>,
}

impl Network {
    pub(super) fn new(conditions: Conditions) -> Self {
        Self { conditions, cuts: BTreeSet::new(), bursts: BTreeMap::new() }
    }

    /// Drops all packets from `from` to `to`.
    pub(super) fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Heals all partitions.
    pub(super) fn repair(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Returns the delay of each delivered copy of a packet: zero, one or two copies.
    pub(super) fn packet_delays(
        &mut self,
        from: usize,
        to: usize,
        now: Time,
        rng: &mut StdRng,
    ) -> [Option<Time>; 2] {
        if self.is_lost(from, to, now, rng) {
            return [None, None];
        }
        let twice = chance(rng, self.conditions.duplicates);
        [Some(self.trip(rng)), twice.then(|| self.trip(rng))]
    }

    /// Returns the delay of a message that is retransmitted until it arrives, as in QUIC. The first
    /// retransmission happens after a few round trips plus the maximum ACK delay, and the timeout
    /// then doubles each time (RFC 9002, section 6.2). Returns `None` if the path is cut or the
    /// message was lost eight times.
    pub(super) fn message_delay(
        &mut self,
        from: usize,
        to: usize,
        now: Time,
        rng: &mut StdRng,
    ) -> Option<Time> {
        let first = 6 * (self.conditions.delay + self.conditions.jitter) + 25 * MS;
        (0..8).map(|tries| ((1 << tries) - 1) * first).find_map(|later| {
            let lost = self.is_lost(from, to, now + later, rng);
            (!lost).then(|| later + self.trip(rng))
        })
    }

    fn is_lost(&mut self, from: usize, to: usize, now: Time, rng: &mut StdRng) -> bool {
        if self.is_cut(from, to) || chance(rng, self.conditions.loss) {
            return true;
        }
        let Some(bursts) = self.conditions.bursts else { return false };
        if bursts.of_nodes {
            // A node's bursts are keyed by `(node, node)`.
            self.in_burst((from, from), bursts, now, rng)
                || self.in_burst((to, to), bursts, now, rng)
        } else {
            self.in_burst((from, to), bursts, now, rng)
        }
    }

    fn in_burst(
        &mut self,
        path: (usize, usize),
        bursts: Bursts,
        now: Time,
        rng: &mut StdRng,
    ) -> bool {
        let (mean_bad, share) = (bursts.longest / 2, Time::from(bursts.share.clamp(1, 999)));
        let mean_good = mean_bad * (1000 - share) / share;
        let (until, bad) = self.bursts.entry(path).or_insert((0, true));
        if now > *until + 20 * (mean_good + mean_bad) {
            // The last period ended long ago, so draw a new state instead of simulating the periods
            // in between.
            *bad = chance(rng, bursts.share);
            *until = now + rng.random_range(0..=if *bad { bursts.longest } else { 2 * mean_good });
        }
        while *until < now {
            *bad = !*bad;
            *until += rng.random_range(1..=if *bad { bursts.longest } else { 2 * mean_good });
        }
        *bad
    }

    fn trip(&self, rng: &mut StdRng) -> Time {
        let Conditions { delay, jitter, late, .. } = self.conditions;
        let trip = delay + rng.random_range(0..=jitter);
        if chance(rng, late) { 5 * trip } else { trip }
    }
}

/// Returns true with the given probability, per thousand.
pub(super) fn chance(rng: &mut StdRng, permille: u32) -> bool {
    permille > 0 && rng.random_range(0..1000) < permille
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn share_lost(conditions: Conditions, apart: Time) -> f64 {
        let (mut network, mut rng) = (Network::new(conditions), StdRng::seed_from_u64(1));
        let arrived = (0..20_000_u64)
            .filter(|packet| network.packet_delays(0, 1, packet * apart, &mut rng)[0].is_some())
            .count();
        1.0 - arrived as f64 / 20_000.0
    }

    #[test]
    fn loss_rate_matches_the_conditions() {
        let near = |share: f64, wanted: f64| (share - wanted).abs() < 0.02;
        assert!(share_lost(Conditions::good(), 100) == 0.0);
        assert!(near(share_lost(Conditions::lossy(100), 100), 0.1));
        for of_nodes in [false, true] {
            for apart in [37 * MS, 1000 * MS, 200_000 * MS] {
                let bursts = Some(Bursts { share: 250, longest: 1000 * MS, of_nodes });
                let share = share_lost(Conditions { bursts, ..Conditions::good() }, apart);
                let wanted = if of_nodes { 1.0 - 0.75 * 0.75 } else { 0.25 };
                assert!(
                    near(share, wanted),
                    "loss {share}, expected {wanted}, at interval {apart}"
                );
            }
        }
    }

    #[test]
    fn cut_applies_to_one_direction() {
        let (mut network, mut rng) = (Network::new(Conditions::good()), StdRng::seed_from_u64(1));
        network.cut(0, 1);
        assert_eq!(network.packet_delays(0, 1, 0, &mut rng), [None, None]);
        assert_eq!(network.message_delay(0, 1, 0, &mut rng), None);
        assert!(network.packet_delays(1, 0, 0, &mut rng)[0].is_some());
        network.repair();
        assert!(network.packet_delays(0, 1, 0, &mut rng)[0].is_some());
    }
}
