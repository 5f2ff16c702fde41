//! Upgrades and rollbacks under load, with real builds of the releases.

mod node;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use test_support::postgres::Postgres;
use tokio::time::{sleep, sleep_until};

use crate::fixture::{TestQueue, eventually};
use crate::migrations::{LARGE, OldTable, READER, SNAPSHOT};

const V0_1_0: &str = "be3309f1";
const V0_1_1: &str = "c0a4ff2c";

fn build(release: &str) -> String {
    let mut script = Command::new("../tests/released/build-jobs-node");
    let built = script.arg(release).stderr(Stdio::inherit()).output().unwrap();
    assert!(built.status.success(), "cannot build release {release}");
    String::from_utf8(built.stdout).unwrap().trim().to_owned()
}

/// A process of a release, or a thread with the present code. It panics if an `add` fails.
struct Program {
    name: &'static str,
    child: Option<Child>,
    thread: JoinHandle<()>,
    keep_running: mpsc::Sender<()>,
    events: mpsc::Receiver<String>,
    seen: Vec<String>,
}

impl Program {
    fn start(release: Option<&str>, name: &'static str, url: &str) -> Self {
        let (sender, events) = mpsc::channel();
        let (keep_running, stop) = mpsc::channel();
        let mut child = release.map(|program| {
            let mut command = Command::new(program);
            command.args([name, url]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
        });
        let output = child.as_mut().and_then(|child| child.stdout.take());
        let url = url.to_owned();
        let thread = thread::spawn(move || match output {
            Some(output) => {
                BufReader::new(output).lines().for_each(|line| drop(sender.send(line.unwrap())));
            }
            None => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                let stops = || stop.try_recv() == Err(mpsc::TryRecvError::Disconnected);
                runtime.unwrap().block_on(node::work(name, &url, sender, stops));
            }
        });
        Self { name, child, thread, keep_running, events, seen: Vec::new() }
    }

    /// Waits until the program has added or run more jobs.
    async fn assert_works(&mut self) {
        self.seen.extend(self.events.try_iter());
        let goal = self.seen.len() + 20;
        eventually(self.name, async || {
            assert!(!self.thread.is_finished(), "{} failed", self.name);
            self.seen.extend(self.events.try_iter());
            (self.seen.len() >= goal).then_some(())
        })
        .await;
    }

    /// Returns all its events.
    fn stop(mut self) -> Vec<String> {
        drop(self.keep_running);
        assert!(self.child.is_none_or(|mut it| it.wait().unwrap().success()), "{}", self.name);
        self.thread.join().unwrap();
        self.seen.extend(self.events.try_iter());
        self.seen
    }
}

/// Stops the last two programs, and checks that every added job has run. Returns the slowest `add`.
async fn drain(
    table: &OldTable<'_>,
    [producer, runner]: [Program; 2],
    mut events: Vec<String>,
) -> Duration {
    events.extend(producer.stop());
    table
        .until("not exists (select from nebula_jobs where method = 'Work.other' and name is null)")
        .await;
    events.extend(runner.stop());
    let all = |kind: &'static str| events.iter().filter_map(move |line| line.strip_prefix(kind));
    let millis = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    let added = BTreeSet::from_iter(all("added ").map(|line| line.split_once(' ').unwrap().0));
    let ran = Vec::from_iter(all("ran ").filter(|job| *job != "tick"));
    let slowest = all("added ").map(millis).max().unwrap();
    let start = all("started ").map(millis).max().unwrap();
    println!(
        "  {} jobs, {} runs, slowest add {slowest} ms, slowest start {start} ms",
        added.len(),
        ran.len()
    );
    assert_eq!(added, BTreeSet::from_iter(ran));
    Duration::from_millis(slowest)
}

#[tokio::test]
#[ignore = "needs Postgres and the git history, and takes minutes"]
async fn nightly_release_0_1_0_works_throughout_the_migration_of_3_million_jobs() {
    const CHECKSUM: &str = "select count(*), sum(hashtext(concat(id, method, call, due)))
        from nebula_jobs where method <> 'Work.other'";
    let release = build(V0_1_0);
    for order in [["producer", "runner"], ["runner", "producer"]] {
        let server = Postgres::create(&[]);
        server.start();
        let table = OldTable::new(&server, "shop", 3_000_000);
        table.give_to("owner");
        table.sql(
            "create view backlog as select method, count(*) from nebula_jobs group by 1;
            alter default privileges for role owner revoke execute on functions from public;
            revoke execute on all functions in schema public from public;
            create role app login; grant execute on all functions in schema public to app;
            grant select, insert, update, delete on nebula_jobs to app; grant select on nebula_jobs_format to app",
        );
        let checksum = table.sql(CHECKSUM);
        // The first read sets hint bits on every page. Flushing them is part of the setup.
        table.sql("checkpoint");
        let start_old = |name| Program::start(Some(&release), name, &table.url_of("app"));
        let start_new = |name| Program::start(None, name, &table.url_of("owner"));
        let mut old = ["old-producer", "old-runner"].map(start_old);
        let mut events = Vec::new();
        let reader =
            table.open(&format!("{SNAPSHOT} from nebula_jobs, nebula_jobs_format limit 1")).await;
        let reader_ends = tokio::time::Instant::now() + Duration::from_secs(60);

        // An upgrade that is rolled back halfway, and one that is rolled back at the end.
        let again = order.map(|it| if it == "runner" { "runner-2" } else { "producer-2" });
        let mut reader = Some(reader);
        for (names, rollback) in [
            (order, ["old-producer-2", "old-runner-2"]),
            (again, ["old-producer-3", "old-runner-3"]),
        ] {
            let mut new = Vec::new();
            for name in names {
                new.push(start_new(name));
                sleep(Duration::from_secs(5)).await;
                for program in new.iter_mut().chain(&mut old) {
                    program.assert_works().await;
                }
            }
            if names == again {
                sleep_until(reader_ends).await;
                drop(reader.take());
                let began = Instant::now();
                table.until("to_regclass('nebula_jobs_counted') is not null").await;
                old[1].assert_works().await;
                table.until_migrated().await;
                println!("{} first: migrated {:.1?} after the reader", order[0], began.elapsed());
            }
            for mut program in
                new.into_iter().chain(std::mem::replace(&mut old, rollback.map(start_old)))
            {
                program.assert_works().await;
                events.extend(program.stop());
            }
            old[1].assert_works().await;
        }
        assert!(drain(&table, old, events).await <= Duration::from_secs(1));
        assert_eq!(table.sql(CHECKSUM), checksum);
        assert_eq!(table.sql("select sum(count) from backlog"), "3000001");
    }
}

#[tokio::test]
#[ignore = "needs Postgres and the git history"]
async fn nightly_releases_start_and_work_after_each_step_of_the_migration() {
    for release in [V0_1_0, V0_1_1].map(build) {
        let server = Postgres::for_test();
        for (step, transaction) in [("functions", READER), ("columns", SNAPSHOT), ("indexes", "")] {
            let table = OldTable::new(&server, step, LARGE);
            let blocker = table.open(transaction).await;
            let site = TestQueue::at(table.url.clone(), |jobs| jobs).await;
            match step {
                "columns" => {
                    table.until("exists (select from pg_index where not indisvalid)").await
                }
                "indexes" => table.until_migrated().await,
                _ => {}
            }
            drop(site);
            if step == "functions" {
                // Release 0.1.1 adds the columns by its own migration, which tolerates no reader or view.
                blocker.batch_execute("commit").await.unwrap();
            } else {
                table.sql("create view backlog as select * from nebula_jobs");
            }
            let mut old =
                ["producer", "runner"].map(|name| Program::start(Some(&release), name, &table.url));
            old[1].assert_works().await;
            drop(blocker);
            let _site = TestQueue::at(table.url.clone(), |jobs| jobs).await;
            table.until_migrated().await;
            old[1].assert_works().await;
            drain(&table, old, Vec::new()).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs Postgres and the git history"]
async fn nightly_job_of_a_killed_runner_of_0_1_0_runs_again() {
    let release = build(V0_1_0);
    let site = TestQueue::new("killed_release").await;
    site.jobs.add(site.work.other("endless".into())).await.unwrap();
    let old = Program::start(Some(&release), "runner", &site.url);
    eventually("the job", async || old.events.try_iter().find(|it| it == "ran endless")).await;
    let mut child = old.child.unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    let killed = Instant::now();
    site.jobs.remove_recurring("tick").await.unwrap();
    site.jobs.run().await.unwrap();
    site.runs.expect("endless").await.succeed();
    println!("the job ran again after {:.1?}", killed.elapsed());
}
