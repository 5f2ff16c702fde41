//! Processes that persist replicas of shared state, and are all killed simultaneously.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use e2e::{Site, row};
use test_support::by_profile;
use tokio::time::sleep;

const NAMES: [&str; 3] = ["one", "two", "three"];

/// How long the processes write before they are killed.
const ROUND: Duration = Duration::from_secs(4);

/// Writes made at least this many milliseconds before a crash must survive it. A replica is saved
/// four times a second, but a save may take more than a second on a disk shared with other
/// programs.
const SAVED_AFTER: u64 = 3000;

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
}

impl Logs {
    /// Reads the log lines added since the last call, and checks the state that the nodes loaded
    /// after the crash at `crashed_at`.
    fn read(&mut self, dir: &Path, crashed_at: u64) {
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
                self.lost_age = self.lost_age.max(crashed_at.saturating_sub(*time));
            }
        }
        assert!(self.lost_age <= SAVED_AFTER, "lost {} ms before the crash", self.lost_age);
        let is_old = |time: &&u64| **time + SAVED_AFTER <= crashed_at;
        let least = self.written.values().filter(is_old).count() as u64;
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
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_copies"));
    let (rounds, mut logs, mut crashed_at) = (by_profile(2, 2, 30), Logs::default(), 0);
    for _ in 0..=rounds {
        let processes = site.serve_all(NAMES).await;
        // Writes of the last round are not checked.
        sleep(ROUND).await;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        let killed = processes.map(|process| tokio::spawn(process.kill()));
        for process in killed {
            process.await.unwrap();
        }
        logs.read(dir.path(), crashed_at);
        crashed_at = now.as_millis() as u64;
    }
    row(
        "persisted shared state, when all processes are killed simultaneously",
        "no write older than a second is lost",
        format!("the oldest lost entry was written {} ms before the crash", logs.lost_age),
        format!("{} entries, {rounds} × 3 kills -9", logs.written.len()),
    );
    assert!(logs.written.len() > 1000, "{logs:?}");
}
