//! Processes that run a singleton are killed, and all processes of a cluster are restarted
//! simultaneously.

use std::path::Path;

use e2e::lock_log::{LOCKS, LockHistory, VOTERS};
use e2e::lock_rules::check_grants;
use e2e::{PATIENCE, Process, Registers, Site, home, row};
use test_support::by_profile;
use tokio::time::{Instant, timeout};

async fn next_token(registers: &Registers) {
    timeout(PATIENCE, registers.next_token(LOCKS[0])).await.expect("timed out waiting for a grant");
}

/// Checks the logs of all processes. Returns the number of grants.
fn check_logs(dir: &Path) -> usize {
    let grants = LockHistory::read(dir).grants;
    if let Err(fault) = check_grants(&grants) {
        panic!("{fault}");
    }
    grants.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn singleton_runs_in_one_process_when_its_host_is_killed_repeatedly() {
    let kills = by_profile(2, 5, 20);
    let dir = tempfile::tempdir().unwrap();
    let registers = Registers::serve(dir.path()).unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("singletons");
    let [a, b, c] = VOTERS;
    let (mut processes, _) = tokio::join!(
        async { Vec::from(site.serve_all([a, b, c, "other-1", "other-2"]).await) },
        next_token(&registers)
    );
    let mut takeovers = Vec::new();
    for _ in 0..kills {
        let runs = registers.last_client();
        let victim = processes.iter().position(|process| process.name() == runs).unwrap();
        let victim: Process = processes.swap_remove(victim);
        let addr = victim.addr();
        let killed = Instant::now();
        tokio::join!(victim.kill(), next_token(&registers));
        takeovers.push(killed.elapsed());
        processes.push(site.serve_at(&runs, addr).await);
    }
    for process in processes {
        assert!(process.leave().await.success());
    }
    let runs = check_logs(dir.path());
    let slowest = takeovers.iter().max().unwrap();
    row(
        "a singleton on five processes, whose active process is killed",
        "one instance runs at a time; the failover time is measured without a bound",
        format!("0 overlaps in {runs} runs; failover within {:.1} s", slowest.as_secs_f64()),
        format!("{kills} kills"),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn tokens_increase_when_all_processes_are_killed_and_restarted_repeatedly() {
    let restarts = by_profile(3, 10, 50);
    let dir = tempfile::tempdir().unwrap();
    let registers = Registers::serve(dir.path()).unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("locks");
    let [a, b, c] = VOTERS;
    let names = [a, b, c, "client"];
    let addresses = names.map(|_| home());
    for _ in 0..=restarts {
        let start = async {
            let starts = names.iter().zip(addresses).map(|(name, addr)| site.serve_at(name, addr));
            futures_util::future::join_all(starts).await
        };
        let (processes, ()) = tokio::join!(start, next_token(&registers));
        futures_util::future::join_all(processes.into_iter().map(Process::kill)).await;
    }
    let grants = check_logs(dir.path());
    row(
        "all voters and the client killed at the same time, and restarted",
        "fencing tokens are unique and increasing",
        format!("0 violations in {grants} grants"),
        format!("{restarts} restarts"),
    );
}
