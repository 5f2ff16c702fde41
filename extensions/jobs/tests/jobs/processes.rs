//! Runner processes that are killed or frozen.
//!
//! Each handler appends a line to a shared file when it starts and when it ends, so the lines are
//! in event order.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nebula::prelude::*;
use nebula_jobs::Jobs;
use nebula_jobs::admin::JobState;
use test_support::process::{Signal, signal};
use test_support::{by_profile, rerun_args};
use tokio::time::{interval, sleep};

use crate::fixture::{HOUR, TestQueue, eventually, outcomes, shared_server};

/// 400 jobs a second.
const ADD_PERIOD: Duration = Duration::from_micros(2500);
/// The number of distinct keys. Every tenth job has a key.
const KEYS: u64 = 50;

#[service(global)]
trait Mail {
    #[api(idempotent, timeout = "4s", max_extensions = 100)]
    async fn send(&self, cx: &Context, job: u64, takes: Duration);
}

struct Journal(File);

impl Journal {
    fn open(home: &Path) -> Self {
        Self(File::options().create(true).append(true).open(home.join("journal")).unwrap())
    }

    fn note(&self, what: &str, process: u32, job: u64) {
        (&self.0).write_all(format!("{what} {process} {job}\n").as_bytes()).unwrap();
    }

    fn read(home: &Path) -> Vec<(String, u32, u64)> {
        let entry = |line: &str| {
            let mut words = line.strip_suffix('\n')?.split(' ');
            Some((words.next()?.into(), words.next()?.parse().ok()?, words.next()?.parse().ok()?))
        };
        let text = fs::read_to_string(home.join("journal")).unwrap_or_default();
        text.split_inclusive('\n').filter_map(entry).collect()
    }
}

/// Records how a handler ends, even if it is dropped.
struct ExitRecorder<'a>(&'a Journal, &'static str, u64);

impl Drop for ExitRecorder<'_> {
    fn drop(&mut self) {
        self.0.note(self.1, std::process::id(), self.2);
    }
}

impl Mail for Journal {
    async fn send(&self, cx: &Context, job: u64, takes: Duration) {
        self.note("began", std::process::id(), job);
        let mut ending = ExitRecorder(self, "dropped", job);
        if takes == Duration::MAX {
            sleep(Duration::from_millis(20)).await;
            std::process::exit(9);
        }
        if takes > cx.remaining() {
            let _ = cx.extend(takes);
        }
        sleep(takes).await;
        ending.1 = "completed";
    }
}

/// In a process spawned by [`Runner::start`], runs jobs until stdin is closed.
async fn run_if_child_process() -> bool {
    let Ok(url) = std::env::var("JOBS_RUNNER_OF") else { return false };
    let (name, journal) = (format!("runner-{}", std::process::id()), Journal::open(Path::new(".")));
    let node = Node::builder(name).realm("jobs").serve(journal).start().await.unwrap();
    // Poll often: the enqueuing node is in another cluster, so its notifications do not arrive.
    let jobs = Jobs::connect(&node, url).poll_interval(Duration::from_millis(50));
    jobs.await.unwrap().run().await.unwrap();
    Journal::open(Path::new(".")).note("ready", std::process::id(), 0);
    tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0])).await.unwrap().unwrap();
    node.shutdown().await.unwrap();
    true
}

struct Runner(Child);

impl Runner {
    /// Re-executes this binary with only the current test.
    fn start(home: &Path, url: &str) -> Self {
        let [program, args @ ..] = rerun_args();
        let mut command = Command::new(program);
        command.args(args).current_dir(home).env_clear().env("JOBS_RUNNER_OF", url);
        command.env("MACULA_RUNTIME_DIR", home.join("run")).env("MACULA_COOKIE", "of a test");
        command.env("MACULA_CONFIG_DIR", home.join("config"));
        Self(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap())
    }

    async fn until_recorded(&self, home: &Path, what: &str) {
        let is_it = |entry: &(String, u32, u64)| entry.0 == what && entry.1 == self.0.id();
        eventually(what, async || Journal::read(home).iter().any(is_it).then_some(())).await;
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn key_of(job: u64) -> Option<u64> {
    job.is_multiple_of(10).then_some(job / 10 % KEYS)
}

#[derive(Debug, Default)]
struct JournalSummary {
    completed: BTreeSet<u64>,
    cut_off: u64,
    twice: u64,
}

/// Panics if two runs of the same job or key overlapped, or if the jobs of a key ran out of order.
fn check_journal(journal: &[(String, u32, u64)]) -> JournalSummary {
    let mut verdict = JournalSummary::default();
    let (mut running, mut last_of_key) = (BTreeMap::new(), BTreeMap::new());
    for (what, process, job) in journal {
        match what.as_str() {
            "began" => {
                assert_eq!(
                    running.insert(*job, *process),
                    None,
                    "job {job} ran concurrently with itself"
                );
                if let Some(last) = key_of(*job).and_then(|key| last_of_key.insert(key, *job)) {
                    let is_over = verdict.completed.contains(&last) && !running.contains_key(&last);
                    assert!(
                        last == *job || last < *job && is_over,
                        "job {job} started after {last}"
                    );
                }
            }
            "completed" | "dropped" => {
                running.remove(job);
                verdict.twice += u64::from(what == "completed" && !verdict.completed.insert(*job));
            }
            "killed" => {
                let before = running.len();
                running.retain(|_, runner| runner != process);
                verdict.cut_off += (before - running.len()) as u64;
            }
            _ => {}
        }
    }
    verdict
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn no_job_is_lost_or_overlaps_itself_when_runners_are_killed() {
    if run_if_child_process().await {
        return;
    }
    let server = shared_server();
    let (kills, calls): (u64, u64) = (by_profile(4, 4, 100), by_profile(800, 800, 20_000));
    let (site, home) =
        (TestQueue::at(server.database("kills"), |it| it).await, tempfile::tempdir().unwrap());
    let (home, mail, mut ticks) = (home.path(), MailClient::new(&site.node), interval(ADD_PERIOD));
    let start = || Runner::start(home, &site.url);
    let mut runners = Vec::from_iter((0..by_profile(3, 3, 5)).map(|_| start()));
    let journal = Journal::open(home);

    for round in 0..kills {
        let jobs = round * calls / kills..(round + 1) * calls / kills;
        let victim = round as usize % runners.len();
        runners[victim].until_recorded(home, "ready").await;
        ticks.reset();
        for job in jobs {
            ticks.tick().await;
            let add = site.jobs.add(mail.send(job, Duration::from_millis(job * 37 % 200)));
            match key_of(job) {
                Some(key) => add.key(key.to_string()).await.unwrap(),
                None => add.await.unwrap(),
            };
        }
        let killed = runners[victim].0.id();
        drop(std::mem::replace(&mut runners[victim], start()));
        journal.note("killed", killed, 0);
    }
    site.until_empty().await;

    let JournalSummary { completed, cut_off, twice } = check_journal(&Journal::read(home));
    println!("{kills} kills, {calls} calls: {cut_off} aborted, {twice} completed twice");
    assert_eq!(completed, (0..calls).collect());
    // How many results a kill loses depends on machine load, so the bound is checked only for many
    // kills.
    assert!(kills < 100 || twice <= 2 * kills && cut_off >= kills);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn runner_changes_nothing_when_it_resumes_after_a_10_s_freeze() {
    if run_if_child_process().await {
        return;
    }
    let server = shared_server();
    let (site, home) =
        (TestQueue::at(server.database("still"), |it| it).await, tempfile::tempdir().unwrap());
    let home = home.path();
    // Use the longest lease that still expires within the 10 s freeze, so that a busy machine has
    // time to renew it.
    let mail = MailClient::new(&site.node);
    let id = site.jobs.add(mail.send(1, HOUR).timeout(Duration::from_secs(9))).await.unwrap();
    let mut still = Runner::start(home, &site.url);
    still.until_recorded(home, "began").await;
    signal(still.0.id(), Signal::STOP);
    let other = Runner::start(home, &site.url);
    tokio::join!(sleep(Duration::from_secs(10)), other.until_recorded(home, "began"));

    signal(still.0.id(), Signal::CONT);
    still.until_recorded(home, "dropped").await;
    // The runner records its results before it stops.
    drop(still.0.stdin.take());
    assert!(eventually("the runner to exit", async || still.0.try_wait().unwrap()).await.success());
    let shown = site.job_in(id, JobState::Running).await;
    assert_eq!((shown.job.attempts, outcomes(&shown)), (2, vec!["lost"]));
    assert_eq!(shown.job.runner, Some(format!("runner-{}", other.0.id())));
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn only_the_job_that_crashes_its_process_fails() {
    if run_if_child_process().await {
        return;
    }
    let (site, home) = (TestQueue::new("poison").await, tempfile::tempdir().unwrap());
    let (mail, takes) = (MailClient::new(&site.node), Duration::from_millis(200));
    let add = |job| site.jobs.add(mail.send(job, if job == 3 { Duration::MAX } else { takes }));
    let poison = site.jobs.add_all((0..7).map(|job| add(job).attempts(2))).await.unwrap()[3];
    let mut runner = Runner::start(home.path(), &site.url);
    let is_settled = async || {
        if runner.0.try_wait().unwrap().is_some() {
            let expire =
                "update nebula_jobs set due = now(), lease = now() where token is not null";
            shared_server().sql("poison", expire);
            runner = Runner::start(home.path(), &site.url);
        }
        let jobs = site.jobs.list(&Default::default()).await.unwrap();
        jobs.iter().all(|job| job.state == JobState::Failed).then_some(())
    };
    eventually("all jobs to complete or fail", is_settled).await;
    assert_eq!(site.ids().await, [poison]);
}
