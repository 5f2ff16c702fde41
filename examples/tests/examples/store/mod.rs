//! Checks that the replicated store keeps acknowledged writes, and that it needs its whole recipe
//! for that.
//!
//! `SEED` is the first seed, and `SIM_SEEDS` the number of seeds.

mod world;

use std::time::Duration;

use examples::store::{Entries, Phase, StoreReads, StoreWrites, Versioned, Volume, WRITE_TIMEOUT};
use nebula::testing::run;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use test_support::env_number;
use tokio::time::sleep;

use self::world::Step::{self, *};
use self::world::{MACHINES, Omit, Outcome, World};

const LONG_WAIT: Duration = Duration::from_secs(30);

fn simulate(seed: u64, replicas: usize, omit: Omit, steps: &[Step]) -> Outcome {
    run(seed, async |cluster| {
        let mut world = World::new(cluster, replicas, omit).await;
        world.install().await;
        for step in steps {
            world.apply(*step).await;
        }
        world.finish().await
    })
}

fn simulate_random(seed: u64, omit: Omit) -> Outcome {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut steps = Vec::new();
    for _ in 0..9 {
        let [one, other] = [(); 2].map(|()| rng.random_range(0..MACHINES));
        steps.extend(match rng.random_range(0..14) {
            0 => vec![Partition(rng.random_range(1..1 << MACHINES))],
            // Long enough for these replicas to miss writes permanently.
            1..5 => vec![Partition(1 << one | 1 << other), Wait(14)],
            5 => vec![Heal],
            6 => vec![Crash(one)],
            7 => vec![CrashAll],
            8..10 => vec![LoseVolume(one)],
            10..12 => vec![Grow; rng.random_range(1..=2)],
            _ => vec![Shrink; rng.random_range(1..=2)],
        });
        steps.push(Wait(rng.random_range(0..4)));
    }
    let replicas = [3, 4, MACHINES, MACHINES][rng.random_range(0..4)];
    println!("SEED={seed}: {replicas} replicas, {steps:?}");
    simulate(seed, replicas, omit, &steps)
}

fn tea(version: u32, value: &str) -> Entries {
    Entries::from([("tea".to_owned(), Versioned { version, value: value.to_owned() })])
}

fn seeds(count: u64) -> std::ops::Range<u64> {
    let first = env_number("SEED").unwrap_or(0);
    first..first + env_number("SIM_SEEDS").unwrap_or(count)
}

#[track_caller]
fn assert_keeps_writes(outcome: &Outcome) {
    assert!(outcome.lost.is_empty(), "lost {:?}", outcome.lost);
    assert!(!outcome.acknowledged.is_empty(), "no write succeeded: {:?}", outcome.errors);
}

fn check_random_runs(count: u64) {
    let mut writes = 0;
    for seed in seeds(count) {
        let outcome = simulate_random(seed, Omit::Nothing);
        assert_keeps_writes(&outcome);
        writes += outcome.acknowledged.len();
    }
    println!("all {writes} acknowledged writes were read back");
}

#[test]
#[ignore = "slow"]
fn random_faults_lose_no_write() {
    check_random_runs(1);
}

#[test]
#[ignore = "nightly: 100 random runs"]
fn nightly_random_faults_lose_no_write() {
    check_random_runs(100);
}

#[test]
#[ignore = "nightly: random runs until one fails"]
fn nightly_random_faults_expose_an_incomplete_recipe() {
    for omit in [Omit::CatchUp, Omit::Repair] {
        let seed = seeds(200).find(|seed| !simulate_random(*seed, omit).lost.is_empty());
        println!("without {omit:?}, the first loss is at seed {seed:?}");
        assert!(seed.is_some(), "no run needs {omit:?}");
    }
}

#[test]
fn lost_volume_needs_catching_up() {
    // Replica 2 misses writes, and is then all that the empty replica 1 can reach.
    let steps = [Partition(0b100), Wait(3), Partition(0b110), LoseVolume(1), Wait(20)];
    assert_keeps_writes(&simulate(1, 3, Omit::Nothing, &steps));
    assert!(!simulate(1, 3, Omit::CatchUp, &steps).lost.is_empty());
}

#[test]
#[ignore = "slow"]
fn removals_need_a_repair() {
    // The two replicas that miss writes end up as a majority. The partition outlasts the write
    // timeout, or the writes would still reach them.
    let steps = [Partition(0b00011), Wait(14), Heal, Shrink, Shrink];
    assert_keeps_writes(&simulate(2, 5, Omit::Nothing, &steps));
    assert!(!simulate(2, 5, Omit::Repair, &steps).lost.is_empty());
}

#[test]
#[ignore = "slow"]
fn stale_volumes_can_be_reused() {
    // Replica 2 and the two stale volumes would be a majority of five.
    let steps = [Shrink, Shrink, Partition(0b100), Wait(14), Heal, Grow, Grow];
    assert_keeps_writes(&simulate(3, 5, Omit::Nothing, &steps));
}

#[test]
#[ignore = "slow"]
fn rollout_and_resizing_fail_no_call() {
    let outcome = simulate(4, 3, Omit::Nothing, &[Rollout, Grow, Grow, Shrink, Shrink]);
    assert_keeps_writes(&outcome);
    assert!(outcome.errors.is_empty(), "{:#?}", outcome.errors);
}

#[test]
fn first_installation_waits_for_all_replicas() {
    run(5, async |cluster| {
        let mut world = World::new(cluster, 3, Omit::Nothing).await;
        world.apply(Partition(0b100)).await;
        for index in 0..3 {
            world.start(index).await;
        }
        assert!(!world.is_ready_within(LONG_WAIT).await);
        assert!(world.caught_up().await.is_empty());
        assert!(world.store(0).put("tea", "green").await.is_err());

        world.apply(Heal).await;
        assert!(world.is_ready_within(3 * LONG_WAIT).await);
        assert_eq!(world.store(0).put("tea", "green").await.unwrap().value, 1);
    });
}

#[test]
fn majority_of_empty_volumes_serves_no_reads() {
    run(6, async |cluster| {
        let mut world = World::new(cluster, 3, Omit::Nothing).await;
        world.install().await;
        world.apply(Partition(0b110)).await;
        world.replace_volume(1).await;
        world.replace_volume(2).await;
        for step in [Wait(20), Heal] {
            world.apply(step).await;
        }
        assert!(!world.is_ready_within(LONG_WAIT).await);
        assert_eq!(world.caught_up().await.len(), 1);
        assert!(world.store(1).scan().await.is_err());
    });
}

#[test]
fn catching_up_waits_for_writes_in_flight() {
    run(8, async |cluster| {
        let mut world = World::new(cluster, 3, Omit::Nothing).await;
        world.install().await;
        // The two halves of one slow majority write.
        world.volume(0).merge(tea(1, "green")).await.unwrap();
        world.replace_volume(0).await;
        sleep(WRITE_TIMEOUT - Duration::from_secs(1)).await;
        world.volume(1).merge(tea(1, "green")).await.unwrap();

        assert!(world.is_ready_within(LONG_WAIT).await);
        assert!(world.volume(0).get("tea").await.unwrap().is_some());
    });
}

#[test]
fn repair_fails_unless_it_reaches_the_expected_replicas() {
    run(7, async |cluster| {
        let mut world = World::new(cluster, 4, Omit::Nothing).await;
        world.install().await;
        let admin = world.admin();
        let error = admin.repair(3).await.unwrap_err();
        assert!(error.to_string().contains("not 3 replicas"), "{error}");

        // The replica becomes unreachable after the repair has checked it.
        let (repaired, ()) = tokio::join!(admin.repair(4).among(["store-0"]), async {
            world.apply(Wait(2)).await;
            world.apply(Partition(0b1000)).await;
        });
        let error = repaired.unwrap_err();
        assert!(error.to_string().contains("quorum of 4"), "{error}");
    });
}

#[tokio::test]
async fn volume_keeps_its_phase_and_the_newest_versions() {
    let directory = tempfile::tempdir().unwrap();
    let volume = Volume::open(directory.path()).unwrap();
    assert_eq!(volume.phase().await.unwrap(), Phase::New);
    for entries in [tea(2, "black"), tea(2, "green"), tea(1, "white"), tea(2, "black")] {
        volume.merge(entries).await.unwrap();
    }
    volume.set_phase(Phase::CaughtUp).await.unwrap();
    drop(volume);

    let volume = Volume::open(directory.path()).unwrap();
    assert_eq!(volume.phase().await.unwrap(), Phase::CaughtUp);
    assert_eq!(volume.entries().await.unwrap(), tea(2, "green"));
}
