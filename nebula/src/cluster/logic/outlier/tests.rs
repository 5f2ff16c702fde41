use proptest::prelude::*;

use super::*;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// The tests work at any start time.
#[allow(clippy::disallowed_methods)]
fn start() -> Instant {
    Instant::now()
}

fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

fn candidates(count: u8) -> Vec<Candidate> {
    let one = |number| Candidate::new(id(number));
    (0..count).map(one).collect()
}

/// The random number that gives no jitter.
fn no_jitter() -> u32 {
    JITTER
}

fn fails(outliers: &mut OutlierTable, node: u8, now: Instant) -> Option<Duration> {
    outliers.failed(id(node), now, now, no_jitter)
}

fn ejected_nodes(outliers: &OutlierTable, all: &[Candidate], now: Instant) -> Vec<u8> {
    let mut all = all.to_vec();
    outliers.mark_ejected(&mut all, now, true);
    let suspects = all.iter().filter(|candidate| candidate.suspect);
    suspects.map(|candidate| candidate.node.as_bytes()[0]).collect()
}

#[test]
fn node_is_ejected_after_two_failures_and_restored_by_a_success() {
    let (mut outliers, now, all) = (OutlierTable::default(), start(), candidates(3));
    assert_eq!(fails(&mut outliers, 1, now), None);
    assert!(!outliers.succeeded(&id(1)));
    assert_eq!(outliers.len(), 0);
    assert_eq!(fails(&mut outliers, 1, now), None);
    assert_eq!(ejected_nodes(&outliers, &all, now), [0_u8; 0]);
    assert_eq!(fails(&mut outliers, 1, now), Some(2 * SECOND));
    assert_eq!(ejected_nodes(&outliers, &all, now), [1]);
    assert_eq!(ejected_nodes(&outliers, &all, now + 2 * SECOND - MS), [1]);
    assert_eq!(ejected_nodes(&outliers, &all, now + 2 * SECOND), [0_u8; 0]);
    assert!(outliers.succeeded(&id(1)));
    assert_eq!(ejected_nodes(&outliers, &all, now), [0_u8; 0]);
    assert_eq!(outliers.len(), 0);
}

#[test]
fn ejection_time_doubles_up_to_a_minute() {
    let (mut outliers, mut now) = (OutlierTable::default(), start());
    assert_eq!(fails(&mut outliers, 1, now), None);
    let mut times = Vec::new();
    for _ in 0..7 {
        let time = fails(&mut outliers, 1, now).unwrap();
        times.push(time.as_secs());
        now += time;
    }
    assert_eq!(times, [2, 4, 8, 16, 32, 60, 60]);
    // A success also resets the ejection backoff.
    assert!(outliers.succeeded(&id(1)));
    assert_eq!(fails(&mut outliers, 1, now), None);
    assert_eq!(fails(&mut outliers, 1, now), Some(2 * SECOND));
}

#[test]
fn ejection_jitter_is_ten_percent() {
    let time = |drawn| {
        let (mut outliers, now) = (OutlierTable::default(), start());
        assert_eq!(outliers.failed(id(1), now, now, || drawn), None);
        outliers.failed(id(1), now, now, || drawn).unwrap()
    };
    assert_eq!((time(0), time(2 * JITTER)), (1800 * MS, 2200 * MS));
    let mut rng = <rand::rngs::SmallRng as rand::SeedableRng>::seed_from_u64(7);
    let drawn: Vec<_> = (0..1000).map(|_| jitter(&mut rng)).collect();
    assert!(drawn.iter().all(|drawn| *drawn <= 2 * JITTER));
    assert!(drawn.iter().any(|drawn| *drawn < 20) && drawn.iter().any(|drawn| *drawn > 180));
}

#[test]
fn ejected_node_is_probed_by_one_call_at_a_time() {
    let (mut outliers, began, all) = (OutlierTable::default(), start(), candidates(3));
    assert!(!outliers.begins(&id(1), began), "a node without failures needs no probe");
    fails(&mut outliers, 1, began);
    fails(&mut outliers, 1, began);
    assert!(!outliers.begins(&id(1), began), "a last-resort call is not a probe");
    let due = began + 2 * SECOND;
    assert!(outliers.begins(&id(1), due));
    assert!(!outliers.begins(&id(1), due));
    assert_eq!(ejected_nodes(&outliers, &all, due), [1]);
    // A cancelled probe counts as neither success nor failure.
    outliers.probe_ended(&id(1), due);
    assert_eq!(ejected_nodes(&outliers, &all, due), [0_u8; 0]);
    assert!(outliers.begins(&id(1), due));
    let failed = due + SECOND;
    assert_eq!(outliers.failed(id(1), due, failed, no_jitter), Some(4 * SECOND));
    outliers.probe_ended(&id(1), due);
    assert_eq!(ejected_nodes(&outliers, &all, failed + 4 * SECOND - MS), [1]);
    assert!(outliers.begins(&id(1), failed + 4 * SECOND));
    assert!(outliers.succeeded(&id(1)));
    outliers.probe_ended(&id(1), failed + 4 * SECOND);
    assert_eq!(outliers.len(), 0);
}

#[test]
fn probe_blocks_other_probes_for_a_minute_at_most() {
    let (mut outliers, began, all) = (OutlierTable::default(), start(), candidates(3));
    fails(&mut outliers, 1, began);
    fails(&mut outliers, 1, began);
    let first = began + 2 * SECOND;
    assert!(outliers.begins(&id(1), first));
    let second = first + MAX_EJECTION;
    assert_eq!(ejected_nodes(&outliers, &all, second - MS), [1]);
    assert_eq!(ejected_nodes(&outliers, &all, second), [0_u8; 0]);
    assert!(outliers.begins(&id(1), second));
    // Finishing the first probe does not finish the second.
    outliers.probe_ended(&id(1), first);
    assert_eq!(ejected_nodes(&outliers, &all, second), [1]);
    outliers.probe_ended(&id(1), second);
    assert_eq!(ejected_nodes(&outliers, &all, second), [0_u8; 0]);
}

#[test]
fn failures_of_calls_older_than_the_ejection_are_ignored() {
    let (mut outliers, began) = (OutlierTable::default(), start());
    let now = began + SECOND;
    let mut fail = |began, now| outliers.failed(id(1), began, now, no_jitter);
    assert_eq!(fail(began, now), None);
    assert_eq!(fail(began, now), Some(2 * SECOND));
    for later in [now, now + SECOND, now + 9 * SECOND] {
        assert_eq!(fail(began, later), None, "the call began before the ejection");
    }
    assert_eq!(fail(now + SECOND, now + 2 * SECOND - MS), None, "the node is already ejected");
    assert_eq!(fail(now + SECOND, now + 2 * SECOND), Some(4 * SECOND));
}

#[test]
fn at_most_half_of_the_candidates_are_ejected() {
    let (mut outliers, now) = (OutlierTable::default(), start());
    for node in 0..5 {
        fails(&mut outliers, node, now);
        fails(&mut outliers, node, now);
    }
    let again = now + 2 * SECOND;
    assert!(fails(&mut outliers, 3, again).is_some());
    for (count, most) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)] {
        assert_eq!(ejected_nodes(&outliers, &candidates(count), now).len(), most, "{count}");
    }
    assert_eq!(ejected_nodes(&outliers, &candidates(4), now), [0, 3]);
    // The local node is ejected like any other. A suspect candidate does not count against the
    // limit.
    let mut all = candidates(4);
    all[3].itself = true;
    all[0].suspect = true;
    assert_eq!(ejected_nodes(&outliers, &all, now), [0, 1, 3]);
}

#[test]
fn retain_removes_nodes_that_have_left() {
    let (mut outliers, now) = (OutlierTable::default(), start());
    fails(&mut outliers, 1, now);
    fails(&mut outliers, 2, now);
    outliers.retain(|node| *node == id(2));
    assert_eq!(outliers.len(), 1);
    assert!(fails(&mut outliers, 2, now).is_some());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// For any sequence of events, at most half of the candidates are ejected, and never for longer
    /// than the limit.
    #[test]
    fn ejections_never_exceed_half_of_the_nodes_or_a_minute(
        count in 1..8_u8,
        events in prop::collection::vec((0..8_u8, 0..4_u8, 0..5000_u64, 0..=200_u32), 0..60),
    ) {
        let (mut outliers, mut now) = (OutlierTable::default(), start());
        let all = candidates(count);
        for (node, event, passed, drawn) in events {
            now += Duration::from_millis(passed);
            match event {
                0 => drop(outliers.succeeded(&id(node))),
                1 => {
                    outliers.begins(&id(node), now);
                    if drawn < 100 {
                        outliers.probe_ended(&id(node), now);
                    }
                }
                _ => drop(outliers.failed(id(node), now, now, || drawn)),
            }
            let over = ejected_nodes(&outliers, &all, now);
            prop_assert!(over.len() <= usize::from(count / 2));
        }
        let later = now + Duration::from_secs(66);
        prop_assert_eq!(ejected_nodes(&outliers, &all, later), [0_u8; 0]);
    }
}

/// A simple model of one node: its failures, the start and end of each ejection, and the start of
/// the probe.
#[derive(Clone, Debug, Default)]
struct Model {
    failures: u32,
    ejections: Vec<(Instant, Instant)>,
    probe: Option<Instant>,
}

impl Model {
    fn is_active(&self, now: Instant) -> bool {
        self.probe.is_some_and(|began| now < began + MAX_EJECTION)
            || self.ejections.last().is_some_and(|(_, until)| now < *until)
    }
}

/// Compares 100 000 random steps with the model: calls that start, fail, succeed or are cancelled,
/// in any order, and candidates that are checked.
#[test]
fn outliers_agree_with_a_simple_model() {
    use rand::SeedableRng;
    const NODES: u8 = 6;
    let mut rng = rand::rngs::StdRng::seed_from_u64(21);
    let (mut outliers, mut now) = (OutlierTable::default(), start());
    let mut models = vec![Model::default(); usize::from(NODES)];
    // Calls in flight: the node, the start, and whether the call is a probe.
    let mut calls: Vec<(u8, Instant, bool)> = Vec::new();
    for step in 0..100_000 {
        now += Duration::from_millis(rng.random_range(0..800));
        let node = rng.random_range(0..NODES);
        let held = &mut models[usize::from(node)];
        if calls.len() < 8 && rng.random_range(0..2) == 0 {
            let due = !held.ejections.is_empty() && !held.is_active(now);
            assert_eq!(outliers.begins(&id(node), now), due, "step {step}");
            if due {
                held.probe = Some(now);
            }
            calls.push((node, now, due));
        } else if !calls.is_empty() {
            let (node, began, tries) = calls.remove(rng.random_range(0..calls.len()));
            let held = &mut models[usize::from(node)];
            match rng.random_range(0..4) {
                0 => {
                    let ejected = !held.ejections.is_empty();
                    assert_eq!(outliers.succeeded(&id(node)), ejected, "step {step}");
                    *held = Model::default();
                }
                1 => {}
                _ => {
                    let last = held.ejections.last().copied();
                    let news = last.is_none_or(|(at, until)| began >= at && now >= until);
                    held.failures += u32::from(news);
                    let ejects = news && held.failures >= FAILURES_TO_EJECT;
                    let seconds = 2_u64.pow(held.ejections.len().min(10) as u32 + 1).min(60);
                    let time = Duration::from_secs(seconds);
                    let expected = ejects.then_some(time);
                    let ejection = outliers.failed(id(node), began, now, no_jitter);
                    assert_eq!(ejection, expected, "step {step}");
                    if ejects {
                        held.ejections.push((now, now + time));
                        held.probe = None;
                    }
                }
            }
            if tries {
                outliers.probe_ended(&id(node), began);
                held.probe = held.probe.filter(|other| *other != began);
            }
        }
        let over = ejected_nodes(&outliers, &candidates(NODES), now);
        let held: Vec<_> = (0..NODES).filter(|n| models[usize::from(*n)].is_active(now)).collect();
        assert!(over.iter().all(|node| held.contains(node)), "step {step}");
        assert_eq!(over.len(), held.len().min(usize::from(NODES) / 2), "step {step}");
        let troubled = models.iter().filter(|held| held.failures > 0 || !held.ejections.is_empty());
        assert_eq!(outliers.len(), troubled.count(), "step {step}");
    }
}
