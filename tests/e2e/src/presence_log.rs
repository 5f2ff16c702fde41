//! The simulated users of `e2e presence`, and the invariants that its logs must satisfy.
//!
//! Each process writes these lines. The first word is the time in milliseconds.
//!
//! | line | meaning |
//! |---|---|
//! | `17 sees one.42 1000` | the process now sees this many users of `one.42` |
//! | `17 synced one.42 1000` | the process had this many users of `one.42` when `synced` returned |
//! | `17 stalled 4000` | the process stalled for this many milliseconds |

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use nebula::shared::{Key, Presence};
use serde::{Deserialize, Serialize};

/// The users of all processes.
pub const ONLINE: Key<Presence<User, ()>> = Key::new("online");

/// The number of users per process.
pub const USERS: usize = 1000;

/// After this time, no process may still see the users of a killed process.
///
/// Ten nodes nearly always detect a crash within 10 s (see `tests/results.md`). They detect
/// it immediately when the node restarts, which the test does after at most 10 s. The remainder is
/// margin for a busy machine.
pub const GONE: Duration = Duration::from_secs(15);

/// A process that stalls for longer may be declared dead; see `tests/results.md`.
pub const STANDSTILL: Duration = Duration::from_millis(3500);

/// A user of a process.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct User {
    /// The name and the id of the process, such as `one.42`. A restarted node is another process.
    pub process: String,
    /// The user's index, starting at zero.
    pub number: usize,
}

/// A process that the test has started and killed.
#[derive(Clone, Debug)]
pub struct ProcessRun {
    /// As in [`User`].
    pub process: String,
    /// When the process was started.
    pub started: u64,
    /// When the test saw that the process was ready.
    pub ready: u64,
    /// When the process was killed.
    pub killed: u64,
}

/// Measurements from the logs.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct PresenceCounts {
    /// For each process, the time from its kill until no process saw its users any more.
    pub gone: Vec<Duration>,
    /// The number of stalls longer than [`STANDSTILL`]. The period after such a stall is not
    /// checked.
    pub standstills: usize,
}

/// The log of a process.
#[derive(Debug, Default)]
struct ParsedLog {
    /// The observed number of users of each process, recorded at each change.
    seen: BTreeMap<String, Vec<(u64, usize)>>,
    /// When `synced` returned, and the number of users of each process at that time.
    synced: Option<(u64, BTreeMap<String, usize>)>,
    /// The start and end of each stall.
    standstills: Vec<(u64, u64)>,
}

impl ParsedLog {
    fn read(dir: &Path, process: &str) -> Self {
        let mut log = Self::default();
        let text =
            fs::read_to_string(dir.join("presence").join(process)).expect("cannot read the log");
        // A last line without a newline is a torn write.
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let words: Vec<_> = line.split(' ').collect();
            let number = |at: usize| words[at].parse::<u64>().expect("a number");
            let (time, count) = (number(0), number(words.len() - 1));
            match words[1] {
                "sees" => {
                    let seen = log.seen.entry(words[2].to_owned()).or_default();
                    seen.push((time, count as usize));
                }
                "synced" => {
                    let (_, counts) = log.synced.get_or_insert((time, BTreeMap::new()));
                    counts.insert(words[2].to_owned(), count as usize);
                }
                "stalled" => log.standstills.push((time - count, time)),
                other => panic!("{process}: {other}"),
            }
        }
        log
    }

    fn has_seen_all(&self, process: &str) -> bool {
        let seen = self.seen.get(process);
        seen.is_some_and(|seen| seen.iter().any(|(_, count)| *count == USERS))
    }
}

/// The wall-clock time in milliseconds, which all processes of a machine share.
///
/// # Panics
/// If the clock is before 1970.
pub fn now() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.expect("the wall clock is before 1970").as_millis() as u64
}

/// Whether each of these processes has seen the complete user set of every one of them.
pub fn have_all_seen_all(dir: &Path, processes: &[&str]) -> bool {
    let mut logs = processes.iter().map(|process| ParsedLog::read(dir, process));
    logs.all(|log| processes.iter().all(|process| log.has_seen_all(process)))
}

/// Checks the logs of all processes against their recorded start and kill times.
///
/// # Panics
/// - If a process saw users of a killed process after [`GONE`].
/// - If a process had seen all users of another process, and then lost some while that process was
///   alive.
/// - If a process lacked users when `synced` returned. A process must have the users of every live
///   process that was ready before it started.
///
/// A point in time is not checked if a process stalled for [`STANDSTILL`] in the preceding 15 s.
pub fn check_presence_logs(dir: &Path, lives: &[ProcessRun]) -> PresenceCounts {
    let logs: Vec<_> = lives.iter().map(|life| ParsedLog::read(dir, &life.process)).collect();
    let standstills: Vec<_> = logs.iter().flat_map(|log| &log.standstills).collect();
    let limit = GONE.as_millis() as u64;
    let is_judged =
        |time: u64| standstills.iter().all(|(from, until)| *from > time || until + limit < time);
    let mut gone = vec![Duration::ZERO; lives.len()];
    for (observer, log) in lives.iter().zip(&logs) {
        let (synced, had) = log.synced.as_ref().expect("a ready process must have synced");
        for (other, gone) in lives.iter().zip(&mut gone) {
            let what =
                format!("{} of {}, killed at {}", observer.process, other.process, other.killed);
            let is_expected = other.ready < observer.started && *synced < other.killed;
            if is_expected && is_judged(*synced) {
                assert_eq!(had.get(&other.process), Some(&USERS), "{what}: missing when synced");
            }
            let Some(seen) = log.seen.get(&other.process) else { continue };
            let complete = seen.iter().skip_while(|(_, count)| *count < USERS);
            let mut missed =
                complete.filter(|(time, count)| *time < other.killed && *count < USERS);
            let missed = missed.find(|(time, _)| is_judged(*time));
            assert_eq!(missed, None, "{what}: users are missing");

            // An observer that was killed first saw the users until its own kill.
            let last = seen.last().filter(|(_, count)| *count == 0);
            let until = last.map_or(observer.killed, |(time, _)| *time);
            let after = until.saturating_sub(other.killed);
            let is_late = after > limit && is_judged(other.killed + limit);
            assert!(!is_late, "{what}: users are still there after {after} ms");
            if last.is_some() {
                *gone = Duration::from_millis(after).max(*gone);
            }
        }
    }
    PresenceCounts { gone, standstills: standstills.len() }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    /// Checks the logs of an `old` process, killed at 50 000, and a `new` process, which ran from
    /// 20 000 to 90 000. `lines` go into the new process's log. Returns the time until the old
    /// process's users were gone, or the violation.
    fn check(lines: &str) -> Result<Duration, String> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("presence")).unwrap();
        let write = |name, text| fs::write(dir.path().join("presence").join(name), text).unwrap();
        write("old", "11000 synced old 1000\n11000 sees old 1000\n");
        write("new", lines);
        let life = |process: &str, started, killed| ProcessRun {
            process: process.to_owned(),
            started,
            ready: started + 2000,
            killed,
        };
        let lives = [life("old", 10_000, 50_000), life("new", 20_000, 90_000)];
        let counts = catch_unwind(|| check_presence_logs(dir.path(), &lives));
        counts.map(|counts| counts.gone[0]).map_err(|panic| *panic.downcast().unwrap())
    }

    #[test]
    fn each_deviation_is_found() {
        let seen = |lines: &str| {
            check(&format!(
                "20500 sees old 300\n21000 synced old 1000\n21000 sees old 1000\n{lines}"
            ))
        };
        let after = |ms| Ok(Duration::from_millis(ms));
        assert_eq!(seen("50100 sees old 872\n57000 sees old 0\n"), after(7000));
        assert_eq!(seen("65000 sees old 0\n"), after(15_000));

        let is = |result: Result<_, String>, wrong| result.unwrap_err().contains(wrong);
        assert!(is(check("21000 synced old 999\n"), "missing when synced"));
        assert!(is(check("21000 synced new 1000\n"), "missing when synced"));
        assert!(is(seen(""), "still there"));
        assert!(is(seen("65001 sees old 0\n"), "still there"));
        assert!(is(seen("57000 sees old 0\n70000 sees old 1\n"), "still there"));
        let missed = "40000 sees old 999\n40001 sees old 1000\n57000 sees old 0\n";
        assert!(is(seen(missed), "users are missing"));

        // Only a recent stall excuses the missing users.
        assert_eq!(seen(&format!("{missed}41000 stalled 4000\n")), after(7000));
        assert!(is(seen(&format!("{missed}24000 stalled 4000\n")), "users are missing"));
        assert!(is(seen(&format!("{missed}45000 stalled 4000\n")), "users are missing"));
    }
}
