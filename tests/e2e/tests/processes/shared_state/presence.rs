//! Presence across real processes, which are killed and restarted in turn.

use std::net::SocketAddr;
use std::time::Duration;

use e2e::presence_log::{GONE, ProcessRun, USERS, check_presence_logs, have_all_seen_all, now};
use e2e::{Process, Site, home, row, until};
use test_support::by_profile;
use tokio::time::{Instant, sleep, sleep_until};

/// The time from one kill to the next.
const KILL_INTERVAL: Duration = Duration::from_secs(10);
const NAMES: [&str; 5] = ["one", "two", "three", "four", "five"];

/// A running process and the test's state for it.
struct Running {
    process: Process,
    life: ProcessRun,
}

impl Running {
    async fn start(site: &Site, name: &str, addr: SocketAddr) -> Self {
        let started = now();
        let process = site.serve_at(name, addr).await;
        let id = format!("{name}.{}", process.pid());
        Self { process, life: ProcessRun { process: id, started, ready: now(), killed: u64::MAX } }
    }

    async fn kill(mut self) -> ProcessRun {
        self.life.killed = now();
        self.process.kill().await;
        self.life
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn users_of_killed_nodes_vanish_and_those_of_living_nodes_stay() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("presence");
    let time = Duration::from_secs(by_profile(25, 25, 60));
    let mut running = Vec::new();
    for name in NAMES {
        running.push(Running::start(&site, name, home()).await);
    }
    let (mut lives, mut kills) = (Vec::new(), 0);
    let start = Instant::now();
    loop {
        let processes: Vec<_> = running.iter().map(|one| &*one.life.process).collect();
        until("all have seen all users", async || have_all_seen_all(dir.path(), &processes)).await;
        if KILL_INTERVAL * kills + GONE > time {
            break;
        }
        sleep_until(start + KILL_INTERVAL * kills).await;
        let victim = running.remove(0);
        let (name, addr) = (victim.process.name().to_owned(), victim.process.addr());
        lives.push(victim.kill().await);
        // The other nodes notice a restart immediately. Every second killed node stays down for a
        // while, so that they must detect the failure themselves.
        if kills % 2 == 1 {
            sleep(KILL_INTERVAL).await;
        }
        running.push(Running::start(&site, &name, addr).await);
        kills += 1;
    }
    let last = lives.last().expect("a run of at least 15 s").killed;
    until("the last kill can be checked", async || now() > last + GONE.as_millis() as u64).await;
    let end = now();
    for one in running {
        lives.push(ProcessRun { killed: end, ..one.kill().await });
    }
    let counts = check_presence_logs(dir.path(), &lives);
    let longest = |first: usize| {
        let gone = counts.gone[..kills as usize].iter().skip(first).step_by(2);
        gone.max().copied().unwrap_or_default().as_secs_f64()
    };
    row(
        "users who are online on five nodes, one of which is killed every 10 s",
        &format!(
            "users of a killed node are gone within {GONE:?}, and no user of a live node is \
             missing, except after a process stall"
        ),
        format!(
            "gone within {:.1} s, and within {:.1} s if the node restarts immediately; 0 missing",
            longest(1),
            longest(0),
        ),
        format!(
            "{} users, {kills} kills -9; {} process stalls",
            USERS * NAMES.len(),
            counts.standstills
        ),
    );
}
