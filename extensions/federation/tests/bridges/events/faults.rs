//! Events under seeded schedules of outages, crashes and restarts of the bridges on both sides.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula::event;
use nebula::pubsub::{Received, Subscription};
use nebula_federation::Bridge;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use test_support::{by_profile, env_number};
use tokio::time::{sleep, timeout};

use crate::fixture::{SECOND, World};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Sale(u32);

const HQ: usize = 0;
const SHOP: usize = 1;

/// Which faults a schedule has besides outages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Faults {
    /// Bridges shut down gracefully while the link is up, and one exporter stays.
    Restarts,
    /// Bridges are also killed, and during outages too. One exporter stays.
    Crashes,
    /// Both exporters stop together during outages, so their logs are lost.
    CrashesOfAllExporters,
}

/// The crash of an importing bridge.
#[derive(Debug)]
struct Crash {
    at: u32,
    /// The sale after the newest one that the group had handled.
    first_unhandled: u32,
    /// When the link was cut, if it was down.
    cut_at: Option<u32>,
}

/// What has happened in a schedule. A time is the number of sales that were published by then.
#[derive(Default)]
struct History {
    published: u32,
    is_over: bool,
    /// The sales that the subscription has received, each with its time.
    arrived: Vec<(u32, u32)>,
    missed: u64,
    handled: Vec<u32>,
    crashes: Vec<Crash>,
    exporter_stops: Vec<u32>,
}

impl History {
    /// The sales that the crate's documentation counts as in flight, which a group may lose.
    fn in_flight(&self, crash: &Crash) -> Range<u32> {
        // The exporter answers the reader's last poll with the next sale.
        let unsent = crash.cut_at.unwrap_or(crash.at) + 1;
        let resumed = self.arrived.iter().find(|(sale, _)| *sale >= crash.at);
        let takeover = resumed.map_or(self.published, |(_, at)| *at);
        let is_exporter_gone =
            self.exporter_stops.iter().any(|at| (crash.first_unhandled..=takeover).contains(at));
        crash.first_unhandled..if is_exporter_gone { takeover } else { unsent }
    }
}

struct Run {
    world: World,
    history: Arc<Mutex<History>>,
    random: StdRng,
    bridges: [Vec<Bridge>; 2],
    cut_at: Option<u32>,
}

impl Run {
    async fn start_bridge(&mut self, side: usize) {
        let bridge = match side {
            HQ => self.world.bridge("hq", "hq").export_events(["Sale"]),
            _ => self.world.bridge("shop", "shop").import_events(["Sale@hq"]),
        };
        let addr = self.world.last_addr();
        for other in self.bridges[1 - side].iter().filter(|_| self.cut_at.is_some()) {
            self.world.network.partition(addr, other.outer().local_addr());
        }
        self.bridges[side].push(bridge.start().await.unwrap());
    }

    async fn pause(&mut self, most: u64) {
        sleep(Duration::from_millis(self.random.random_range(100..most * 1000))).await;
    }

    async fn replace_bridges(&mut self, faults: Faults) {
        if faults == Faults::CrashesOfAllExporters && self.cut_at.is_some() {
            // If they were replaced in turn, each would copy the log of the other.
            self.stop_bridge(faults, HQ, 0).await;
            self.stop_bridge(faults, HQ, 0).await;
            self.start_replacement(HQ).await;
            self.start_replacement(HQ).await;
        }
        let side = self.random.random_range(HQ..=SHOP);
        let at = if side == HQ { 1 } else { self.random.random_range(0..2) };
        self.stop_bridge(faults, side, at).await;
        self.start_replacement(side).await;
    }

    async fn stop_bridge(&mut self, faults: Faults, side: usize, at: usize) {
        let bridge = self.bridges[side].remove(at);
        if faults != Faults::Restarts && self.random.random() {
            self.world.kill_bridge(&bridge);
            if side == SHOP {
                let history = &mut *self.history.lock().unwrap();
                let first_unhandled = history.handled.iter().max().map_or(0, |sale| sale + 1);
                let crash = Crash { at: history.published, first_unhandled, cut_at: self.cut_at };
                history.crashes.push(crash);
            }
        } else {
            // A call that the outage has stranded may exceed the grace period.
            let stopped = bridge.shutdown().await;
            assert!(stopped.is_ok() || faults != Faults::Restarts, "{stopped:?}");
        }
        if side == HQ {
            let history = &mut *self.history.lock().unwrap();
            history.exporter_stops.push(history.published);
        }
    }

    async fn start_replacement(&mut self, side: usize) {
        self.pause(3).await;
        self.start_bridge(side).await;
        // One checkpoint interval, so that the new bridge has a copy.
        sleep(2 * SECOND).await;
    }

    async fn inject(&mut self, faults: Faults) {
        for _ in 0..5 {
            self.pause(8).await;
            let is_cut: bool = self.random.random();
            self.cut_at = is_cut.then(|| self.history.lock().unwrap().published);
            if is_cut {
                self.world.cut_link(&self.bridges[HQ], &self.bridges[SHOP]);
                let most = [2, 8, 30][self.random.random_range(0..3)];
                self.pause(most).await;
            }
            if !is_cut || (faults != Faults::Restarts && self.random.random()) {
                self.replace_bridges(faults).await;
            }
            self.world.network.heal();
        }
    }
}

/// Records the sales, until none has arrived for a minute after the last fault.
async fn collect(mut sales: Subscription<Sale>, history: &Mutex<History>) {
    loop {
        let was_over = history.lock().unwrap().is_over;
        let next = timeout(60 * SECOND, sales.next()).await;
        let history = &mut *history.lock().unwrap();
        match next {
            Ok(Some(Ok(sale))) => history.arrived.push((sale.0, history.published)),
            Ok(Some(Err(gap))) => history.missed += gap.count,
            Err(_) if !was_over => {}
            Ok(None) | Err(_) => return,
        }
    }
}

/// Returns the number of events that were reported as missed.
async fn simulate(seed: u64, faults: Faults) -> u64 {
    let mut world = World::new();
    let offices = [world.start("hq", "office-1").await, world.start("hq", "office-2").await];
    let till = world.start("shop", "till").await;
    let sales = till.subscribe::<Sale>().buffer(100_000).await.unwrap();
    let history = Arc::<Mutex<History>>::default();
    let books = Arc::clone(&history);
    let work = move |sale: Received<Sale>| {
        books.lock().unwrap().handled.push(sale.0);
        async {}
    };
    till.subscribe::<Sale>().group("books").each(work).await.unwrap();
    let mut run = Run {
        world,
        history: Arc::clone(&history),
        random: StdRng::seed_from_u64(seed),
        bridges: Default::default(),
        cut_at: None,
    };
    for side in [HQ, HQ, SHOP, SHOP] {
        run.start_bridge(side).await;
    }
    sleep(4 * SECOND).await;

    let publish = async {
        for number in (0..).take_while(|_| !history.lock().unwrap().is_over) {
            history.lock().unwrap().published = number + 1;
            offices[number as usize % 2].publish(Sale(number)).await.unwrap();
            sleep(SECOND / 7).await;
        }
    };
    let inject = async {
        run.inject(faults).await;
        history.lock().unwrap().is_over = true;
    };
    tokio::join!(publish, inject, collect(sales, &history));
    let history = history.lock().unwrap();
    check(seed, faults, &history);
    history.missed
}

fn check(seed: u64, faults: Faults, history: &History) {
    let History { missed, handled, crashes, exporter_stops, .. } = history;
    let published = history.published as usize;
    let arrived = Vec::from_iter(history.arrived.iter().map(|(sale, _)| *sale));
    let distinct = BTreeSet::from_iter(handled);
    let lost = Vec::from_iter(arrived.iter().filter(|sale| !distinct.contains(sale)));
    let in_flight = Vec::from_iter(crashes.iter().map(|crash| history.in_flight(crash)));
    let may_lose = BTreeSet::from_iter(in_flight.iter().cloned().flatten());
    let case = format!(
        "SEED={seed}, {faults:?}: {published} published, {} arrived, {missed} missed; the group \
         lost {} that arrived, and may lose the {} in flight at crashes of importers: {in_flight:?}",
        arrived.len(),
        lost.len(),
        may_lose.len(),
    );
    println!("{case}");

    for office in 0..2 {
        let own = arrived.iter().filter(|number| *number % 2 == office);
        assert!(own.is_sorted_by(|a, b| a < b), "duplicated or reordered; {case}");
    }
    assert_eq!(distinct.len(), handled.len(), "handled twice; {case}");
    assert!(arrived.len() + *missed as usize >= published, "lost silently; {case}");
    if faults != Faults::CrashesOfAllExporters {
        assert_eq!((arrived.len(), *missed, lost.len()), (published, 0, 0), "{case}");
    }
    assert!(
        lost.iter().all(|sale| may_lose.contains(*sale)),
        "the group lost {lost:?}; {case}; {crashes:?}; exporters stopped at {exporter_stops:?}"
    );
}

/// `SEED` replays one schedule.
fn simulate_all(faults: Faults) {
    let seeds = env_number("SEED").map_or(0..by_profile(1, 1, 60), |seed| seed..seed + 1);
    for seed in seeds {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().start_paused(true).build().unwrap();
        let missed = runtime.block_on(simulate(seed, faults));
        // The first schedule stops both exporters. Without a loss, its checks would prove nothing.
        if seed == 0 && faults == Faults::CrashesOfAllExporters {
            assert!(missed > 0, "the schedule lost no event");
        }
    }
}

#[test]
fn subscribers_and_groups_get_each_event_once_through_outages_and_restarts() {
    simulate_all(Faults::Restarts);
}

#[test]
fn subscribers_get_each_event_once_through_crashes_while_one_exporter_lives() {
    simulate_all(Faults::Crashes);
}

#[test]
fn no_event_is_duplicated_or_lost_silently_when_all_exporters_crash() {
    simulate_all(Faults::CrashesOfAllExporters);
}
