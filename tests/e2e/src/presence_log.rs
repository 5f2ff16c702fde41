//! The users of the program `presence`, and what the logs of its processes must show.
//!
//! Each process writes these lines. The first word is the time in milliseconds.
//!
//! | line | meaning |
//! |---|---|
//! | `17 sees one.42 1000` | it sees so many users of that process now |
//! | `17 synced one.42 1000` | it had so many users of that process when `synced` returned |
//! | `17 stood-still 4000` | it did not run for so many milliseconds |

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use nebula::shared::{Key, Presence};
use serde::{Deserialize, Serialize};

/// The users of all processes.
pub const ONLINE: Key<Presence<User, ()>> = Key::new("online");

/// The number of users of each process.
pub const USERS: usize = 1000;

/// After this time nobody may see the users of a killed process.
///
/// Nearly always, ten nodes know of a crash within 10 s (row 1 of `docs/reliability.md`). They know
/// at once when the node starts again, which the test does after 10 s at most. The rest is for a busy
/// machine.
pub const GONE: Duration = Duration::from_secs(15);

/// A process that stands still for longer may be declared dead, as `docs/reliability.md` says.
pub const STANDSTILL: Duration = Duration::from_millis(3500);

/// A user of a process.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct User {
    /// The name and the id of the process, such as `one.42`. A restarted node is another process.
    pub process: String,
    /// Counted from zero.
    pub number: usize,
}

/// A process that the test has started and killed.
#[derive(Clone, Debug)]
pub struct ProcessRun {
    /// As in [`User`].
    pub process: String,
    /// When it was started.
    pub started: u64,
    /// When the test knew that it was ready.
    pub ready: u64,
    /// When it was killed.
    pub killed: u64,
}

/// What the logs contain.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct PresenceCounts {
    /// For each process, the time from its kill until nobody saw its users any more.
    pub gone: Vec<Duration>,
    /// How often a process stood still for longer than [`STANDSTILL`]. What follows is not judged.
    pub standstills: usize,
}

/// The log of a process.
#[derive(Debug, Default)]
struct ParsedLog {
    /// The number of users that it saw of each process, each time that it changed.
    seen: BTreeMap<String, Vec<(u64, usize)>>,
    /// When `synced` returned, and the number of users of each process at that time.
    synced: Option<(u64, BTreeMap<String, usize>)>,
    /// The beginning and the end of each standstill.
    standstills: Vec<(u64, u64)>,
}

impl ParsedLog {
    fn read(dir: &Path, process: &str) -> Self {
        let mut log = Self::default();
        let text = fs::read_to_string(dir.join("presence").join(process)).expect("a log");
        // A last line without an end was cut off.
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
                "stood-still" => log.standstills.push((time - count, time)),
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

/// The present time in milliseconds, which is the same for all processes of a machine.
///
/// # Panics
/// If the clock is before 1970.
pub fn now() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.expect("a clock that is set").as_millis() as u64
}

/// Whether each of these processes has seen all users of all of them.
pub fn have_all_seen_all(dir: &Path, processes: &[&str]) -> bool {
    let mut logs = processes.iter().map(|process| ParsedLog::read(dir, process));
    logs.all(|log| processes.iter().all(|process| log.has_seen_all(process)))
}

/// Compares the logs of all processes with what the test did to them.
///
/// # Panics
/// - If a process saw users of a killed process after [`GONE`].
/// - If a process had seen all users of another one, and then missed some while that one lived.
/// - If a process lacked users when `synced` returned. It must have those of all living processes
///   that were ready before it started.
///
/// A moment is not judged if a process stood still for [`STANDSTILL`] in the 15 s before it.
pub fn check_presence_logs(dir: &Path, lives: &[ProcessRun]) -> PresenceCounts {
    let logs: Vec<_> = lives.iter().map(|life| ParsedLog::read(dir, &life.process)).collect();
    let standstills: Vec<_> = logs.iter().flat_map(|log| &log.standstills).collect();
    let limit = GONE.as_millis() as u64;
    let is_judged =
        |time: u64| standstills.iter().all(|(from, until)| *from > time || until + limit < time);
    let mut gone = vec![Duration::ZERO; lives.len()];
    for (observer, log) in lives.iter().zip(&logs) {
        let (synced, had) = log.synced.as_ref().expect("a process that was ready");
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

            // An observer that was killed first has seen them until then.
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

    /// Checks the logs of an `old` process, which was killed at 50 000, and of a `new` one that was
    /// started at 20 000 and lived until 90 000. `lines` are in the log of the new one. Returns the
    /// time until the users of the old one had gone, or what is wrong.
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

        // Only a standstill shortly before excuses them.
        assert_eq!(seen(&format!("{missed}41000 stood-still 4000\n")), after(7000));
        assert!(is(seen(&format!("{missed}24000 stood-still 4000\n")), "users are missing"));
        assert!(is(seen(&format!("{missed}45000 stood-still 4000\n")), "users are missing"));
    }
}
