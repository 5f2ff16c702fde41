//! Locks in real processes that are killed, suspended and partitioned.
//!
//! `LOCKS_SECONDS` makes the run longer, and `LOCKS_SEED` replays its faults.

mod cluster;
mod faults;

use std::time::{Duration, SystemTime};

use e2e::lock_log::{LOCKS, LockHistory};
use e2e::lock_rules::check_grants;
use e2e::{Draw, PATIENCE, Registers, monotonic_us, row};
use test_support::{by_profile, env_number};
use tokio::join;
use tokio::time::{Instant, timeout};

use self::cluster::LockCluster;
use self::faults::FaultRound;

/// The number of fault-free grants to wait for after a recovery.
const CALM_GRANTS: usize = 40;
/// The minimum number of grants in a run.
const MIN_GRANTS: usize = 200;

/// Waits until each lock has been granted again, and then until the clients have worked for a
/// while. Returns the time until each lock was granted again.
async fn recover(registers: &Registers) -> Duration {
    let start = Instant::now();
    let next = async { join!(registers.next_token(LOCKS[0]), registers.next_token(LOCKS[1])) };
    timeout(PATIENCE, next).await.expect("each lock is granted again");
    let recovered = start.elapsed();
    println!("{} µs: each lock was granted again after {recovered:?}", monotonic_us());
    wait_for_tokens(registers, registers.token_count() + CALM_GRANTS).await;
    recovered
}

async fn wait_for_tokens(registers: &Registers, count: usize) {
    let granted = timeout(PATIENCE, registers.wait_for_tokens(count)).await;
    granted.unwrap_or_else(|_| {
        panic!("timed out after {} of {count} grants", registers.token_count())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn locks_have_one_holder_when_processes_are_killed_suspended_and_partitioned() {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let seed = env_number("LOCKS_SEED").unwrap_or(now.as_secs());
    let time = Duration::from_secs(env_number("LOCKS_SECONDS").unwrap_or(by_profile(20, 120, 120)));
    let mut dir = tempfile::tempdir().unwrap();
    // Keep the logs on failure.
    dir.disable_cleanup(true);
    println!("LOCKS_SEED={seed}, with logs in {}", dir.path().display());

    let registers = Registers::serve(dir.path()).unwrap();
    let mut cluster = LockCluster::start(dir.path()).await;
    recover(&registers).await;
    let (mut draw, mut rounds, mut recoveries) = (Draw(seed), 0, Vec::new());
    let start = Instant::now();
    while start.elapsed() < time {
        cluster.inject_faults(&FaultRound::draw(&mut draw), &registers.last_client()).await;
        rounds += 1;
        // Half of the rounds wait for recovery; after the others, the next faults follow
        // immediately.
        if draw.below(2) == 0 {
            recoveries.push(recover(&registers).await);
        }
    }
    let elapsed = start.elapsed().as_secs();
    recoveries.push(recover(&registers).await);
    wait_for_tokens(&registers, MIN_GRANTS).await;
    cluster.stop().await;

    let history = LockHistory::read(dir.path());
    if let Err(fault) = check_grants(&history.grants) {
        panic!("{fault}");
    }
    let refused = history.grants.iter().filter(|grant| grant.refused.is_some()).count();
    let slowest = recoveries.iter().max().unwrap();
    row(
        "locks of four clients, while clients and three voters are killed, suspended and partitioned",
        "one holder at a time; fencing tokens increase; each lock is granted again, in a time that \
         is measured without a bound",
        format!(
            "0 violations in {} grants; {} locks were lost, {refused} of them with a stale write \
             that was rejected; each granted again within {:.1} s",
            history.grants.len(),
            history.lost,
            slowest.as_secs_f64(),
        ),
        format!("{rounds} rounds of faults in {elapsed} s (seed {seed})"),
    );
    dir.disable_cleanup(false);
}
