//! Processes that persist replicas of shared state, and are all killed simultaneously.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use e2e::{Site, Stalls, row};
use test_support::by_profile;
use tokio::time::sleep;

const NAMES: [&str; 3] = ["one", "two", "three"];

/// How long the processes write before they are killed.
const ROUND: Duration = Duration::from_secs(4);

/// The guarantee of `persist_shared`: a crash loses only the writes of this many milliseconds.
const MAX_LOST_AGE: u64 = 1000;

#[derive(Clone, Copy, Debug, Default)]
struct Crash {
    /// In milliseconds since the Unix epoch.
    at: u64,
    /// For how many milliseconds the machine or its disk stalled while the last writes were due to
    /// be saved. A node cannot save during a stall, so this extends [`MAX_LOST_AGE`].
    stalled: u64,
}

impl Crash {
    fn now(stalls: &Stalls) -> Self {
        let (at, instant) = (SystemTime::now(), Instant::now());
        let covers_its_stalls = |stalled: &u64| {
            let since = instant - Duration::from_millis(MAX_LOST_AGE + stalled);
            stalls.total_during(since..instant).as_millis() as u64 <= *stalled
        };
        Self {
            at: at.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64,
            stalled: (0..u64::MAX).find(covers_its_stalls).unwrap(),
        }
    }

    fn must_keep(self, written_at: u64) -> bool {
        written_at + MAX_LOST_AGE + self.stalled < self.at
    }
}

/// The contents of the logs.
#[derive(Debug, Default)]
struct Logs {
    /// How many lines of each log were read.
    read: [usize; 3],
    /// The time at which each entry was first written, by writer and number.
    written: BTreeMap<(String, u64), u64>,
    /// How many times nodes have incremented the counter.
    added: u64,
    /// The age of the oldest lost entry, in milliseconds.
    lost_age: u64,
    /// The stalls before the crash that lost that entry, in milliseconds.
    stalled: u64,
}

impl Logs {
    /// Reads the log lines added since the last call, and checks the state that the nodes loaded
    /// after the crash.
    fn read(&mut self, dir: &Path, crash: Crash) {
        let (mut counted, mut written) = (Vec::new(), Vec::new());
        // For each node, how many entries of each writer it had loaded.
        let mut loaded = <[BTreeMap<String, u64>; 3]>::default();
        for ((name, read), loaded) in NAMES.iter().zip(&mut self.read).zip(&mut loaded) {
            let text = fs::read_to_string(dir.join(format!("{name}.log"))).unwrap();
            let lines: Vec<_> = text.lines().collect();
            for line in &lines[*read..] {
                let words: Vec<_> = line.split(' ').collect();
                let number = |at: usize| words[at].parse::<u64>().unwrap();
                match words[0] {
                    "loaded" => drop(loaded.insert(words[1].to_owned(), number(2))),
                    "counted" => counted.push(number(1)),
                    "wrote" => written.push(((words[1].to_owned(), number(2)), number(3))),
                    other => panic!("{name}: {other}"),
                }
            }
            *read = lines.len();
        }
        for ((writer, number), time) in &self.written {
            if loaded
                .iter()
                .any(|loaded| loaded.get(writer).is_none_or(|entries| number >= entries))
            {
                let age = crash.at.saturating_sub(*time);
                assert!(!crash.must_keep(*time), "lost a write made {age} ms before {crash:?}");
                if age > self.lost_age {
                    (self.lost_age, self.stalled) = (age, crash.stalled);
                }
            }
        }
        let least = self.written.values().filter(|time| crash.must_keep(**time)).count() as u64;
        self.added += written.len() as u64;
        // An increment may have been applied but not logged.
        let most = self.added + 3;
        assert!(
            counted.iter().all(|sum| (least..=most).contains(sum)),
            "{counted:?}: {least} to {most}"
        );
        self.added = self.added.max(counted.into_iter().max().unwrap_or(0));
        for (entry, time) in written {
            // A node that starts before the others resumes from the end of its own replica.
            self.written.entry(entry).or_insert(time);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn shared_state_survives_when_all_processes_are_killed_simultaneously() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("copies");
    let stalls = Stalls::watch(dir.path());
    let (rounds, mut logs, mut crash) = (by_profile(2, 2, 30), Logs::default(), Crash::default());
    for _ in 0..=rounds {
        let processes = site.serve_all(NAMES).await;
        // Writes of the last round are not checked.
        sleep(ROUND).await;
        let next_crash = Crash::now(&stalls);
        let killed = processes.map(|process| tokio::spawn(process.kill()));
        for process in killed {
            process.await.unwrap();
        }
        logs.read(dir.path(), crash);
        crash = next_crash;
    }
    row(
        "persisted shared state, when all processes are killed simultaneously",
        &format!("no write older than {MAX_LOST_AGE} ms is lost, plus machine or disk stalls"),
        format!(
            "the oldest lost entry was written {} ms before a crash with {} ms of stalls",
            logs.lost_age, logs.stalled
        ),
        format!("{} entries, {rounds} × 3 kills -9", logs.written.len()),
    );
    assert!(logs.written.len() > 1000, "{logs:?}");
}
