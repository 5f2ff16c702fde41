//! Real processes that publish and subscribe to events while some of them are killed.

use std::time::Duration;

use e2e::event_log::ticks_per_second;
use e2e::{Process, Site, event_log, home, row};
use test_support::by_profile;
use tokio::time::{Instant, sleep, sleep_until};

/// The time from one kill to the next.
const KILL_INTERVAL: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn subscribers_get_events_once_in_order_or_are_notified_when_nodes_are_killed() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("events");
    let seconds = by_profile(10, 10, 60);
    let mut groups = Vec::new();
    for role in ["subscriber", "publisher"] {
        let mut processes = Vec::<Process>::new();
        for number in 1..=3 {
            processes.push(site.serve_at(&format!("{role}-{number}"), home()).await);
        }
        groups.push(processes);
    }
    let mut kills = 0;
    let start = Instant::now();
    while KILL_INTERVAL * (kills + 1) <= Duration::from_secs(seconds) {
        kills += 1;
        sleep_until(start + KILL_INTERVAL * kills).await;
        for processes in &mut groups {
            let victim = processes.remove(0);
            let (name, addr) = (victim.name().to_owned(), victim.addr());
            victim.kill().await;
            processes.push(site.serve_at(&name, addr).await);
        }
    }
    sleep(KILL_INTERVAL).await;
    for process in groups.into_iter().flatten() {
        process.kill().await;
    }
    let counts = event_log::check_event_logs(dir.path());
    row(
        "events while publishers and subscribers are killed",
        "no duplicate, reordering or unreported loss; no order handled twice",
        format!("0 violations; {} events were reported as missed", counts.missed),
        format!(
            "{} events and {} orders received, {kills} × 2 kills -9",
            counts.received, counts.worked
        ),
    );
    assert!(counts.received > seconds * 1000 && counts.worked > seconds * 10, "{counts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn memory_stays_flat_with_an_unread_subscription() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("events");
    let idle = site.serve("idle").await;
    let publisher = site.serve("publisher-fast").await;
    // The buffer is full after one or two seconds.
    sleep(Duration::from_secs(4)).await;
    let heap = || site.heap_kib("idle").expect("the node has not reported its heap");
    let (seconds, before) = (by_profile(4, 4, 600), heap());
    let mut most = before;
    for _ in 0..seconds {
        sleep(Duration::from_secs(1)).await;
        most = most.max(heap());
    }
    row(
        "heap of a node with an unread subscription",
        "≤ 10 % more than at the beginning",
        format!("{before:.0} KiB at the beginning, at most {most:.0} KiB"),
        format!("{seconds} s at {} events/s", ticks_per_second("publisher-fast")),
    );
    assert!(most < 1.1 * before, "the heap grew from {before} KiB to {most} KiB");
    publisher.kill().await;
    idle.kill().await;
}
