//! Eleven processes, one of which is repeatedly suspended, each time for less than the failure
//! detection time. Calls continue, and no node may declare another running node dead.
//!
//! A resumed process finds its own probes unanswered, and must not blame their targets. At the end
//! one server leaves, and one is killed and restarted. The measurements are only printed here;
//! other tests check them on a paused clock.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use e2e::{Draw, Figures, Load, Members, Process, Seen, Site, Work, row, until};
use test_support::by_profile;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const SEED: u64 = 4;
const NAMES: [&str; 10] = ["s0", "s1", "s2", "s3", "s4", "s5", "s6", "s7", "s8", "s9"];
/// The one server in ten that is suspended.
const SLOW: usize = 7;

/// Measures this process's own scheduling delays, as a proxy for machine stalls that affect all
/// processes.
struct StallMonitor(JoinHandle<()>, Arc<Mutex<Duration>>);

impl StallMonitor {
    fn watch() -> Self {
        let longest = Arc::<Mutex<Duration>>::default();
        let of_it = longest.clone();
        let task = tokio::spawn(async move {
            loop {
                let start = Instant::now();
                sleep(SECOND / 20).await;
                let late = start.elapsed().saturating_sub(SECOND / 20);
                let mut longest = of_it.lock().unwrap();
                *longest = late.max(*longest);
            }
        });
        Self(task, longest)
    }

    fn longest(self) -> Duration {
        self.0.abort();
        *self.1.lock().unwrap()
    }
}

/// Returns the membership events of each server and of the client.
fn seen(site: &Site) -> Vec<Vec<Seen>> {
    let names = NAMES.iter().chain(&["client"]);
    names.map(|name| Members::read(&site.members(), name)).collect()
}

/// Returns how many of the other nodes have learned that this node is gone, after the events in
/// `before`.
fn gone(site: &Site, before: &[Vec<Seen>], id: &str) -> usize {
    let after = seen(site);
    let since = after.iter().zip(before).map(|(after, before)| &after[before.len()..]);
    since.filter(|seen| seen.iter().any(|seen| !seen.up && seen.id == id)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn running_nodes_are_not_declared_dead_when_another_one_stops_repeatedly() {
    let time = Duration::from_secs(by_profile(1, 1, 300));
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    let node = site.node("client").start().await.unwrap();
    Members::write(&node, &site.members()).unwrap();
    let mut servers: Vec<Process> = site.serve_all(NAMES).await.into();
    site.sees(&node, &NAMES).await;
    until("all nodes have discovered each other", async || {
        let up = |seen: &[Seen]| seen.iter().map(|seen| seen.id.clone()).collect::<BTreeSet<_>>();
        seen(&site).iter().all(|seen| up(seen).len() == NAMES.len() + 1)
    })
    .await;

    let before = seen(&site);
    let load = Load::start(&site, &node, 100, Work::Find, 15 * SECOND);
    let (lateness, mut draw, mut blocks) = (StallMonitor::watch(), Draw(SEED), Vec::new());
    let start = Instant::now();
    while start.elapsed() < time {
        let frozen = servers[SLOW].freeze().await;
        // The node is suspected after a probe period of at least a second, and then has more than
        // three seconds to refute the suspicion. About halfway through, it is probed on its
        // connection.
        let block = draw.between(SECOND / 2, 7 * SECOND / 2);
        sleep(block).await;
        frozen.thaw().await;
        blocks.push(block);
        sleep(draw.between(SECOND / 2, 3 * SECOND / 2)).await;
    }
    let outcomes = load.stop().await;
    // Wait until pending suspicions are resolved.
    sleep(6 * SECOND).await;
    let late = lateness.longest();

    let slow = servers[SLOW].id().to_owned();
    let after = seen(&site);
    let since = after.iter().zip(&before).flat_map(|(after, before)| &after[before.len()..]);
    let dead: Vec<_> = since.filter(|seen| !seen.up).collect();
    let healthy = dead.iter().filter(|seen| seen.id != slow).count();
    let failed = outcomes.iter().filter(|outcome| outcome.result.is_err()).count();
    row(
        "1 in 10 processes is suspended (SIGSTOP) for less than the failure detection time",
        "0 healthy processes declared dead",
        format!(
            "{healthy} healthy processes declared dead, the suspended process {} times; {failed} \
             of {} calls failed",
            dead.len() - healthy,
            outcomes.len(),
        ),
        format!(
            "11 processes, {} suspensions of 0.5 to 3.5 s in {} s (seed {SEED})",
            blocks.len(),
            start.elapsed().as_secs(),
        ),
    );
    assert_eq!(healthy, 0, "{dead:?}; this process stalled for at most {late:?}");
    assert!(failed == 0 && !blocks.is_empty());

    // One server leaves.
    let before = seen(&site);
    let leaving = servers.remove(0);
    let (id, begun) = (leaving.id().to_owned(), Instant::now());
    leaving.leave().await;
    let exited = begun.elapsed();
    until("all nodes know that the server left", async || gone(&site, &before, &id) == NAMES.len())
        .await;
    row(
        "all nodes learn of the graceful shutdown of a process",
        "measured without a bound",
        Figures::of([begun.elapsed()]),
        format!("1 departure from 11 processes; it had exited after {} ms", exited.as_millis()),
    );

    // One server is killed, and restarts immediately.
    let victim = servers.remove(0);
    let (name, addr) = (victim.name().to_owned(), victim.addr());
    victim.kill().await;
    let begun = Instant::now();
    let back = site.serve_at(&name, addr).await;
    let started = begun.elapsed();
    site.reaches(&node, &back).await;
    row(
        "a process restarted with its key is usable by the client",
        "measured without a bound",
        Figures::of([begun.elapsed()]),
        format!("1 crash among 11 processes; it was ready after {} ms", started.as_millis()),
    );
}
