use proptest::prelude::*;

use super::*;

const LOST: ArrivalDelays = [None, None];
const IMMEDIATE: ArrivalDelays = [Some(Duration::ZERO), None];

fn addr(n: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n], 7000))
}

fn path(seed: u64) -> SimulatedPath {
    SimulatedPath::new(seed, addr(1), addr(2))
}

/// An arbitrary instant; there is no other way to create one.
#[allow(clippy::disallowed_methods)]
fn moment() -> Instant {
    Instant::now()
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Sends datagrams of 1000 bytes, one a millisecond, and returns their arrivals.
fn send_many(path: &mut SimulatedPath, faults: &Faults, count: u64) -> Vec<ArrivalDelays> {
    let start = moment();
    (0..count).map(|n| path.next(faults, 1000, start + ms(n))).collect()
}

fn lost(datagrams: &[ArrivalDelays]) -> usize {
    datagrams.iter().filter(|arrivals| **arrivals == LOST).count()
}

/// The lengths of the runs of lost datagrams.
fn bursts(datagrams: &[ArrivalDelays]) -> Vec<usize> {
    let runs = datagrams.split(|arrivals| *arrivals != LOST).map(<[ArrivalDelays]>::len);
    runs.filter(|length| *length > 0).collect()
}

#[test]
fn without_faults_everything_arrives_once_and_immediately() {
    assert!(
        send_many(&mut path(1), &Faults::none(), 1000)
            .iter()
            .all(|arrivals| *arrivals == IMMEDIATE)
    );
}

#[test]
fn independent_losses_have_the_configured_share() {
    let datagrams = send_many(&mut path(1), &Faults::none().loss(0.1), 100_000);
    assert!((9_500..10_500).contains(&lost(&datagrams)), "{}", lost(&datagrams));
    let bursts = bursts(&datagrams);
    let mean = lost(&datagrams) as f64 / bursts.len() as f64;
    // For independent losses, the mean burst length is 1 / (1 - 0.1).
    assert!((1.07..1.15).contains(&mean), "{mean}");
}

#[test]
#[ignore = "slow"]
fn loss_bursts_have_the_configured_share_and_mean_length() {
    for (share, length) in [(0.08, 10.0), (0.12, 25.0), (0.01, 3.0), (0.5, 40.0)] {
        let datagrams = send_many(&mut path(3), &Faults::none().burst_loss(share, length), 200_000);
        let found = lost(&datagrams) as f64 / datagrams.len() as f64;
        let bursts = bursts(&datagrams);
        let mean = lost(&datagrams) as f64 / bursts.len() as f64;
        assert!((found / share - 1.0).abs() < 0.1, "{share}: {found}");
        assert!((mean / length - 1.0).abs() < 0.1, "{length}: {mean}");
        // Burst lengths are random: some are three times the mean, and none is endless.
        let longest = *bursts.iter().max().unwrap() as f64;
        assert!((3.0 * length..30.0 * length).contains(&longest), "{length}: {longest}");
    }
}

#[test]
fn burst_loss_uses_longer_bursts_when_the_share_needs_them() {
    let datagrams = send_many(&mut path(1), &Faults::none().burst_loss(0.9, 2.0), 100_000);
    assert!((89_000..91_000).contains(&lost(&datagrams)), "{}", lost(&datagrams));
    let mean = lost(&datagrams) as f64 / bursts(&datagrams).len() as f64;
    assert!((8.0..10.0).contains(&mean), "{mean}");
}

#[test]
fn burst_stops_when_the_fault_is_removed() {
    let mut path = path(1);
    assert_eq!(lost(&send_many(&mut path, &Faults::none().burst_loss(1.0, 1.0), 10)), 10);
    assert_eq!(lost(&send_many(&mut path, &Faults::none(), 1)), 0);
    // The old burst does not resume when burst loss is configured again.
    assert_eq!(lost(&send_many(&mut path, &Faults::none().burst_loss(1e-9, 1e9), 100)), 0);
}

#[test]
fn fault_shares_outside_zero_to_one_affect_all_or_no_datagrams() {
    for all in [Faults::none().loss(1.0), Faults::none().burst_loss(1.0, 5.0)] {
        assert!(all.is_total());
        assert_eq!(lost(&send_many(&mut path(1), &all, 10_000)), 10_000);
    }
    for none in [Faults::none().loss(f64::NAN), Faults::none().burst_loss(-1.0, f64::NAN)] {
        assert!(!none.is_total());
        assert_eq!(none, Faults { burst: none.burst, ..Faults::none() });
        assert_eq!(lost(&send_many(&mut path(1), &none, 10_000)), 0);
    }
    let twice = send_many(&mut path(1), &Faults::none().duplicate(7.0), 100);
    assert!(twice.iter().all(|arrivals| *arrivals == [Some(Duration::ZERO); 2]));
}

#[test]
fn delay_jitter_and_reordering_add_up() {
    let faults = Faults::none().delay(ms(50)).jitter(ms(10)).reorder(0.25, ms(100));
    let datagrams = send_many(&mut path(1), &faults, 10_000);
    let times: Vec<Duration> = datagrams.iter().map(|arrivals| arrivals[0].unwrap()).collect();
    let (early, held): (Vec<_>, Vec<_>) = times.into_iter().partition(|time| *time < ms(100));
    assert!(early.iter().all(|time| (ms(50)..ms(60)).contains(time)));
    assert!(held.iter().all(|time| (ms(150)..ms(160)).contains(time)));
    assert!((2_300..2_700).contains(&held.len()), "{}", held.len());
    let mean = early.iter().sum::<Duration>() / early.len() as u32;
    assert!((ms(54)..ms(56)).contains(&mean), "{mean:?}");
}

#[test]
fn duplicates_have_the_configured_share_and_a_jitter_of_their_own() {
    let datagrams = send_many(&mut path(1), &Faults::none().duplicate(0.2).jitter(ms(10)), 10_000);
    let twice: Vec<_> = datagrams.iter().filter(|arrivals| arrivals[1].is_some()).collect();
    assert!((1_850..2_150).contains(&twice.len()), "{}", twice.len());
    assert!(twice.iter().all(|arrivals| arrivals[0] != arrivals[1]));
    assert!(datagrams.iter().all(|arrivals| arrivals[0].is_some()));
}

#[test]
fn outages_have_the_configured_share_of_the_time_and_mean_length() {
    // The outages are the same whether a datagram is sent every 10 ms or every 100 ms.
    for every in [10, 100_u64] {
        let faults = Faults::none().outages(0.08, ms(400));
        let (mut path, start) = (path(3), moment());
        let count = 4_000_000 / every;
        let send = |n| path.next(&faults, 1000, start + ms(n * every));
        let datagrams: Vec<ArrivalDelays> = (0..count).map(send).collect();
        let share = lost(&datagrams) as f64 / datagrams.len() as f64;
        let outages = bursts(&datagrams);
        let mean = lost(&datagrams) as f64 * every as f64 / outages.len() as f64;
        assert!((0.07..0.09).contains(&share), "{share}");
        assert!((350.0..450.0).contains(&mean), "{mean}");
    }
}

#[test]
fn outages_depend_on_time_and_not_on_traffic() {
    let faults = Faults::none().outages(0.5, ms(1000));
    let start = moment();
    let (mut busy, mut calm) = (path(5), path(5));
    let often = (0..60_000).map(|n| busy.next(&faults, 1000, start + ms(10 * n)));
    let often: Vec<ArrivalDelays> = often.step_by(50).collect();
    let seldom = (0..1200).map(|n| calm.next(&faults, 1000, start + ms(500 * n)));
    assert_eq!(often, seldom.collect::<Vec<_>>());
    assert!((400..800).contains(&lost(&often)));
}

#[test]
fn outages_are_skipped_after_a_long_time_without_traffic() {
    let (mut path, start) = (path(1), moment());
    let tiny = Faults::none().outages(0.5, Duration::from_nanos(1));
    path.next(&tiny, 1, start);
    // This gap spans 32 trillion outages, too many to simulate one by one.
    path.next(&tiny, 1, start + Duration::from_secs(1 << 15));
    let endless = Faults::none().outages(0.5, Duration::MAX);
    path.next(&endless, 1, start + Duration::from_secs(1 << 16));
    let none = Faults::none().outages(0.5, Duration::ZERO).outages(f64::NAN, ms(1));
    assert_eq!((none, none.is_total()), (Faults::none(), false));
    let all = Faults::none().outages(1.0, ms(1));
    assert!(all.is_total());
    assert_eq!(lost(&send_many(&mut path, &all, 100)), 100);
}

#[test]
fn bandwidth_limit_delays_datagrams_and_drops_those_that_would_wait_too_long() {
    let faults = Faults::none().bandwidth(10_000).delay(ms(5));
    let (mut path, now) = (path(1), moment());
    // Each takes 100 ms; datagrams queued behind more than five others are lost.
    let together: Vec<ArrivalDelays> = (0..10).map(|_| path.next(&faults, 1000, now)).collect();
    let through = (1..=6).map(|n| [Some(ms(100 * n + 5)), None]);
    assert_eq!(together, through.chain([LOST; 4]).collect::<Vec<_>>());
    // After 150 ms the queue has capacity for one more.
    assert_eq!(path.next(&faults, 1000, now + ms(150)), [Some(ms(555)), None]);
    // An idle path accepts a datagram of any length.
    assert_eq!(path.next(&faults, 20_000, now + ms(10_000)), [Some(ms(2005)), None]);
    assert_eq!(path.next(&Faults::none(), 1000, now + ms(10_000)), IMMEDIATE);
}

#[test]
fn each_direction_has_its_own_random_numbers() {
    let faults = Faults::none().loss(0.5);
    let of = |mut path: SimulatedPath| send_many(&mut path, &faults, 200);
    assert_eq!(
        of(SimulatedPath::new(7, addr(1), addr(2))),
        of(SimulatedPath::new(7, addr(1), addr(2)))
    );
    assert_ne!(
        of(SimulatedPath::new(7, addr(1), addr(2))),
        of(SimulatedPath::new(7, addr(2), addr(1)))
    );
    assert_ne!(
        of(SimulatedPath::new(7, addr(1), addr(2))),
        of(SimulatedPath::new(7, addr(1), addr(3)))
    );
    assert_ne!(
        of(SimulatedPath::new(7, addr(1), addr(2))),
        of(SimulatedPath::new(8, addr(1), addr(2)))
    );
}

fn faults() -> impl Strategy<Value = Faults> {
    let share = || -0.5..1.5;
    let time = || (0u64..5_000_000).prop_map(Duration::from_micros);
    let shares = (share(), share(), 0.0..50.0, share(), share());
    (shares, time(), time(), time(), 0u64..1_000_000).prop_map(
        |((loss, burst, length, twice, held), delay, jitter, by, bandwidth)| {
            let faults = Faults::none().loss(loss).burst_loss(burst, length).duplicate(twice);
            faults.reorder(held, by).delay(delay).jitter(jitter).bandwidth(bandwidth)
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// A datagram's outcome depends only on its sequence number and the current faults.
    #[test]
    fn earlier_faults_do_not_change_the_random_numbers_of_later_datagrams(
        seed: u64,
        before in prop::collection::vec(faults(), 0..20),
        loss in 0.0..1.0,
    ) {
        let (mut hurt, mut calm, now) = (path(seed), path(seed), moment());
        for faults in &before {
            hurt.next(faults, 1000, now);
            calm.next(&Faults::none(), 1000, now);
        }
        let faults = Faults::none().loss(loss).jitter(ms(10)).duplicate(loss);
        prop_assert_eq!(hurt.next(&faults, 1000, now), calm.next(&faults, 1000, now));
    }

    /// No datagram arrives before its delay, or after the sum of all possible delays.
    #[test]
    fn datagrams_arrive_between_their_delay_and_the_sum_of_all_delays(
        seed: u64,
        faults in faults(),
        sizes in prop::collection::vec(0usize..2000, 1..50),
    ) {
        let (mut path, now) = (path(seed), moment());
        for bytes in sizes {
            let arrivals = path.next(&faults, bytes, now);
            prop_assert!(arrivals[0].is_some() || arrivals[1].is_none());
            let passing = match faults.bandwidth {
                0 => Duration::ZERO,
                rate => MAX_QUEUE_DELAY + Duration::from_secs_f64(bytes as f64 / rate as f64),
            };
            let most = faults.delay + faults.jitter + faults.reorder.1 + passing + ms(1);
            for time in arrivals.into_iter().flatten() {
                prop_assert!(time >= faults.delay && time <= most, "delay {:?}, maximum {:?}", time, most);
            }
        }
    }
}
