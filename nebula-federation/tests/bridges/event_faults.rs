//! Events under seeded schedules of outages, crashes and restarts of the bridges on both sides.

use std::cell::Cell;
use std::collections::BTreeSet;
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
    /// Both exporters are replaced during outages, so their logs are lost.
    CrashesOfAllExporters,
}

struct Run {
    world: World,
    random: StdRng,
    bridges: [Vec<Bridge>; 2],
    is_cut: bool,
}

impl Run {
    async fn start_bridge(&mut self, side: usize) {
        let bridge = match side {
            HQ => self.world.bridge("hq", "hq").export_events(["Sale"]),
            _ => self.world.bridge("shop", "shop").import_events(["Sale@hq"]),
        };
        let addr = self.world.last_addr();
        for other in self.bridges[1 - side].iter().filter(|_| self.is_cut) {
            self.world.network.partition(addr, other.outer().local_addr());
        }
        self.bridges[side].push(bridge.start().await.unwrap());
    }

    async fn pause(&mut self, most: u64) {
        sleep(Duration::from_millis(self.random.random_range(100..most * 1000))).await;
    }

    async fn replace_bridges(&mut self, faults: Faults) {
        if faults == Faults::CrashesOfAllExporters && self.is_cut {
            self.replace_bridge(faults, HQ, 0).await;
            self.replace_bridge(faults, HQ, 0).await;
        }
        let side = self.random.random_range(HQ..=SHOP);
        let at = if side == HQ { 1 } else { self.random.random_range(0..2) };
        self.replace_bridge(faults, side, at).await;
    }

    async fn replace_bridge(&mut self, faults: Faults, side: usize, at: usize) {
        let bridge = self.bridges[side].remove(at);
        if faults != Faults::Restarts && self.random.random() {
            self.world.kill_bridge(&bridge);
        } else {
            // A call that the outage has stranded may exceed the grace period.
            let stopped = bridge.shutdown().await;
            assert!(stopped.is_ok() || faults != Faults::Restarts, "{stopped:?}");
        }
        self.pause(3).await;
        self.start_bridge(side).await;
        // One checkpoint interval, so that the new bridge has a copy.
        sleep(2 * SECOND).await;
    }

    async fn inject(&mut self, faults: Faults) {
        for _ in 0..5 {
            self.pause(8).await;
            self.is_cut = self.random.random();
            if self.is_cut {
                self.world.cut_link(&self.bridges[HQ], &self.bridges[SHOP]);
                let most = [2, 8, 30][self.random.random_range(0..3)];
                self.pause(most).await;
            }
            if !self.is_cut || (faults != Faults::Restarts && self.random.random()) {
                self.replace_bridges(faults).await;
            }
            self.world.network.heal();
        }
    }
}

/// Returns the sales and the number of missed ones, once none has arrived for a minute.
async fn collect(mut sales: Subscription<Sale>) -> (Vec<u32>, u64) {
    let (mut all, mut missed) = (Vec::new(), 0);
    while let Ok(Some(next)) = timeout(60 * SECOND, sales.next()).await {
        match next {
            Ok(sale) => all.push(sale.0),
            Err(gap) => missed += gap.count,
        }
    }
    (all, missed)
}

async fn simulate(seed: u64, faults: Faults) {
    let mut world = World::new();
    let offices = [world.start("hq", "office-1").await, world.start("hq", "office-2").await];
    let till = world.start("shop", "till").await;
    let sales = till.subscribe::<Sale>().buffer(100_000).await.unwrap();
    let (sender, handled) = std::sync::mpsc::channel();
    let work = move |sale: Received<Sale>| {
        sender.send(sale.0).unwrap();
        async {}
    };
    till.subscribe::<Sale>().group("books").each(work).await.unwrap();
    let mut run = Run {
        world,
        random: StdRng::seed_from_u64(seed),
        bridges: Default::default(),
        is_cut: false,
    };
    for side in [HQ, HQ, SHOP, SHOP] {
        run.start_bridge(side).await;
    }
    sleep(4 * SECOND).await;

    let (published, is_over) = (Cell::new(0), Cell::new(false));
    let publish = async {
        while !is_over.get() {
            let number = published.replace(published.get() + 1);
            offices[number as usize % 2].publish(Sale(number)).await.unwrap();
            sleep(SECOND / 7).await;
        }
    };
    let inject = async {
        run.inject(faults).await;
        is_over.set(true);
    };
    tokio::join!(publish, inject);
    let ((arrived, missed), handled) = (collect(sales).await, Vec::from_iter(handled.try_iter()));
    let published = published.get() as usize;
    let counts = format!(
        "{published} published, {} arrived, {missed} missed, {} handled",
        arrived.len(),
        handled.len()
    );
    let case = format!("SEED={seed}, {faults:?}: {counts}");
    println!("{case}");

    for office in 0..2 {
        let own = arrived.iter().filter(|number| *number % 2 == office);
        assert!(own.is_sorted_by(|a, b| a < b), "duplicated or reordered; {case}");
    }
    assert_eq!(BTreeSet::from_iter(&handled).len(), handled.len(), "handled twice; {case}");
    assert!(arrived.len() + missed as usize >= published, "lost silently; {case}");
    if faults != Faults::CrashesOfAllExporters {
        assert_eq!((arrived.len(), missed), (published, 0), "{case}");
    }
    if faults == Faults::Restarts {
        assert_eq!(handled.len(), published, "{case}");
    }
}

/// `SEED` replays one schedule.
fn simulate_all(faults: Faults) {
    let seeds = env_number("SEED").map_or(0..by_profile(1, 1, 60), |seed| seed..seed + 1);
    for seed in seeds {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(simulate(seed, faults));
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
