use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
fn start() -> Instant {
    Instant::now()
}

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

/// Candidates with these node-wide loads. The first is local if `has_local`.
fn candidates(loads: &[u32], has_local: bool) -> Vec<Candidate> {
    let one = |(number, load): (u8, &u32)| Candidate {
        itself: has_local && number == 0,
        load: *load,
        ..Candidate::new(id(number))
    };
    (0..).zip(loads).map(one).collect()
}

fn call(policy: Policy) -> RankedCall {
    RankedCall { policy, uses_node_load: false, is_local_congested: false }
}

fn adjusted(
    table: &mut InstanceTable,
    mut candidates: Vec<Candidate>,
    call: RankedCall,
    now: Instant,
) -> Vec<(u32, bool)> {
    table.adjust(&mut candidates, call, now, &mut SmallRng::seed_from_u64(1));
    candidates.iter().map(|candidate| (candidate.load, candidate.deferred)).collect()
}

fn record(table: &mut InstanceTable, node: u8, now: Instant, is_error: bool) {
    table.begin(&id(node), now, false);
    table.end(&id(node), now, Some(is_error));
}

#[test]
fn load_is_own_calls_plus_the_last_report_until_it_expires() {
    let (mut table, now) = (InstanceTable::default(), start());
    assert!(table.begin(&id(0), now, true));
    assert!(!table.begin(&id(0), now, true), "one request per interval asks for the load");
    table.set_report(&id(0), now, Some(LoadReport { calls: 12, is_congested: false }));
    table.end(&id(0), now, None);
    table.set_report(&id(1), now, None);
    let mut loads =
        |now| adjusted(&mut table, candidates(&[400, 300], false), call(Policy::LeastLoaded), now);
    assert_eq!(loads(now), [(11, false), (300, false)], "an old release uses the per-node load");
    assert_eq!(loads(now + REPORT_TTL), [(1, false), (300, false)]);
}

#[test]
fn rejection_defers_an_instance_until_its_retry_after_except_for_sticky_calls() {
    let (mut table, now) = (InstanceTable::default(), start());
    table.set_busy(&id(0), now, SECOND);
    table.set_busy(&id(1), now, Duration::MAX);
    let mut deferred = |policy, now| {
        let all = adjusted(&mut table, candidates(&[0, 0], false), call(policy), now);
        [all[0].1, all[1].1]
    };
    assert_eq!(deferred(Policy::RoundRobin, now), [true, true]);
    assert_eq!(deferred(Policy::sticky(1), now), [false, false]);
    assert_eq!(deferred(Policy::RoundRobin, now + SECOND), [false, true]);
    assert_eq!(deferred(Policy::RoundRobin, now + MAX_BACKOFF), [false, false]);
}

#[test]
fn local_instance_is_deferred_only_if_congested_and_more_loaded_than_a_peer() {
    for (load, is_local_congested, is_deferred) in
        [(500, false, false), (LOAD_MARGIN, true, false), (LOAD_MARGIN + 1, true, true)]
    {
        let call = RankedCall { is_local_congested, ..call(Policy::LocalFirst) };
        let all =
            adjusted(&mut InstanceTable::default(), candidates(&[load, 0], true), call, start());
        assert_eq!(all, [(load, is_deferred), (0, false)]);
    }
}

#[test]
fn new_instance_is_deferred_less_and_less_for_ten_seconds() {
    let (mut table, mut rng) = (InstanceTable::default(), SmallRng::seed_from_u64(7));
    let joined = start() + 60 * SECOND;
    table.begin(&id(0), joined - 60 * SECOND, false);
    for (after, expected) in [(0, 900), (5, 450), (10, 0)] {
        let deferred = (0..1000).filter(|_| {
            let mut all = candidates(&[0, 0], false);
            table.adjust(&mut all, call(Policy::LeastLoaded), joined + after * SECOND, &mut rng);
            assert!(!all[0].deferred);
            all[1].deferred
        });
        let deferred = deferred.count();
        assert!(deferred.abs_diff(expected) < 50, "{deferred} after {after} s");
    }
}

#[test]
fn equal_error_rates_make_no_outlier_and_a_far_higher_one_does() {
    let (mut rng, now) = (SmallRng::seed_from_u64(7), start());
    let mut outliers = |own: f64, others: f64| {
        let mut table = InstanceTable::default();
        let rounds = (0..20_000).filter(|_| {
            for (node, rate) in [(0, own), (1, others), (2, others)] {
                record(&mut table, node, now, rng.random_bool(rate));
            }
            table.is_error_prone(&id(0), now)
        });
        rounds.count()
    };
    for rate in [0.0, 0.05, 0.3, 0.5, 0.9, 1.0] {
        assert_eq!(outliers(rate, rate), 0, "{rate}");
    }
    for (own, others) in [(1.0, 0.0), (1.0, 0.4), (0.5, 0.0), (0.7, 0.1)] {
        assert!(outliers(own, others) > 19_000, "{own} against {others}");
    }
}

#[test]
fn failing_local_instance_samples_its_peers_for_a_bounded_number_of_calls() {
    let (mut table, now) = (InstanceTable::default(), start());
    (0..32).for_each(|_| record(&mut table, 0, now, true));
    let explored = |table: &mut InstanceTable| {
        let local =
            |_: &_| adjusted(table, candidates(&[0, 0], true), call(Policy::LocalFirst), now)[0].1;
        (0..100).filter(local).count()
    };
    assert_eq!(explored(&mut table), MAX_EXPLORED as usize);
    table.explored = None;
    (0..8).for_each(|_| record(&mut table, 1, now, true));
    assert_eq!(explored(&mut table), 0, "the peer fails equally");
    assert!(!table.is_error_prone(&id(0), now));
}

#[test]
fn successes_counted_in_bulk_weigh_like_single_ones() {
    let (mut table, now) = (InstanceTable::default(), start());
    (0..64).for_each(|_| record(&mut table, 0, now, true));
    table.add_successes(&id(1), now, u32::MAX);
    assert!(table.is_error_prone(&id(0), now));
    table.add_successes(&id(0), now, 64);
    assert!(!table.is_error_prone(&id(0), now));
}
