//! What be3309f1 has stored in formats that are new since 88b674cd, opened by the present code.
//!
//! `stored-be3309f1` has the files as they were made; they are copied before they are used. The
//! keys and cookies in them are for this test alone. `cli.sh` opens `contexts`, which the command
//! `nebula context` has written. The others were made, and those of a new release are made, by
//! `STORED=<release> NEBULA_MACHINE=h1 cargo test --test stored -- --ignored`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::lock::RecurringJob;
use nebula::prelude::*;
use nebula::testing::TestRealm;
use nebula_jobs::admin::{Change, JobFilter, JobState};
use nebula_jobs::{Jobs, Priority};
use nebula_voter::{Voter, VoterState, Voters};
use released_be3309f1::postgres::Postgres;
use released_be3309f1::{
    CENTURY, CartClient, Carts, Log, MailClient, Office, PATIENCE, SECOND, letter, until,
};

const HOUR: Duration = Duration::from_secs(3600);

fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("stored-be3309f1").join(name)
}

fn read(name: &str) -> String {
    fs::read_to_string(stored(name)).unwrap().trim_end().to_owned()
}

/// A folder with copies, in the mode that the files had: git keeps none.
fn copy(names: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for from in names.iter().map(|name| stored(name)) {
        let to = dir.path().join(from.file_name().unwrap());
        fs::copy(from, &to).unwrap();
        #[cfg(unix)]
        fs::set_permissions(&to, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    }
    dir
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_as_they_were_and_run() {
    let postgres = Postgres::start();
    postgres.sql(&read("jobs.sql"));
    // Whatever the clock of this machine says, all but the jobs of a later century are due.
    postgres.sql(
        "update nebula_jobs set due = least(due, now()), origin = least(origin, now()),
             lease = case when lease is not null then least(lease, now()) end
         where due < '2060-01-01'
             and (due > now() or origin > now() or lease > now())",
    );
    let (office, carts) = (Office { is_mended: true, ..Office::default() }, Carts::default());
    let node = TestRealm::new().node("new").tag("post").serve(office.clone());
    let node = node.serve(carts.service()).start().await.unwrap();
    let jobs = Jobs::connect(&node, postgres.url()).await.unwrap();
    let list = async || jobs.list(&JobFilter::default()).await.unwrap();
    let show = async |id| jobs.show(id).await.unwrap().unwrap();

    let row = |job: &nebula_jobs::admin::Job| {
        let (attempts, most) = (job.attempts, job.max_attempts);
        let key = job.key.as_deref().or(job.name.as_deref()).unwrap_or("-");
        format!("{} {} {} {} {attempts}/{most} {key}", job.id, job.method, job.state, job.priority)
    };
    let expected = [
        "1 Mail.send failed normal 1/1 order-7",
        "2 Mail.send blocked normal 0/20 order-7",
        // It waited for its second attempt.
        "3 Mail.send due normal 1/20 -",
        // It was running.
        "4 Mail.send due normal 1/20 -",
        "5 Mail.send held normal 0/20 -",
        "6 Mail.send scheduled low 0/3 -",
        "7 Mail.send due high 0/20 -",
        "8 Cart.remind due normal 0/20 -",
        "9 Mail.send due normal 0/20 report",
        "10 Mail.send scheduled normal 0/20 census",
        // No runner had seen their key.
        "11 Mail.send due low 0/20 order-8",
        "12 Mail.send due high 0/20 order-8",
        // No node has the tag that its call asks for.
        "13 Mail.send due normal 0/20 -",
    ];
    assert_eq!(Vec::from_iter(list().await.iter().map(row)), expected);
    let failed = show(1).await;
    let [end] = &failed.log[..] else { panic!("{failed:?}") };
    assert_eq!((end.attempt, &*end.runner, &*end.outcome), (1, "old", "failed"));
    assert!(end.error == "nobody lives there" && failed.job.error.as_ref() == Some(&end.error));
    assert!(failed.arguments.contains("nobody") && failed.arguments.contains("1099511627776"));
    assert!(end.at_ms >= failed.job.added_ms && failed.job.added_ms > 1_798_000_000_000);
    assert!(show(7).await.headers.contains(&"tenant".to_owned()));
    assert_eq!(show(6).await.job.due_ms as u128, (2 * CENTURY).as_millis());
    let census = show(10).await.job;
    assert_eq!(census.due_ms as u128, (CENTURY + 3 * HOUR).as_millis());
    assert_eq!(census.period_ms.unwrap() as u128, CENTURY.as_millis());

    jobs.run().await.unwrap();
    let left = async || Vec::from_iter(list().await.iter().map(|job| job.id));
    until("the due jobs", async || left().await == [1, 2, 5, 6, 9, 10, 13]).await;
    until("the report", async || show(9).await.job.state == JobState::Scheduled).await;
    let is_refused = async || show(13).await.log.first().is_some_and(|it| it.outcome == "refused");
    until("the refusal", is_refused).await;
    let mut ran = office.log.lines();
    let place = |to: &str| ran.iter().position(|line| line == to);
    assert!(place("first") < place("second"), "{ran:?}");
    ran.sort();
    assert_eq!(ran, ["ada of acme", "first", "nobody", "report", "second", "slow"]);
    assert_eq!(carts.log.lines(), ["ada is loaded", "ada is reminded"]);

    // It goes on from there.
    assert_eq!(jobs.change(Change::Repeat, &[1]).await, Ok(vec![1]));
    office.log.wait_for("blocked").await;
    assert_eq!(jobs.change(Change::Repeat, &[5]).await, Ok(vec![5]));
    office.log.wait_for("held").await;
    assert_eq!(office.log.lines()[ran.len()..], ["nobody", "blocked", "held"]);
    let mail = MailClient::new(&node);
    assert_eq!(jobs.every("report", CENTURY, mail.send("report".into(), letter())).await, Ok(9));
    assert!(jobs.add(mail.send("new".into(), letter())).await.unwrap() > 13);
    office.log.wait_for("new").await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn calls_that_a_program_has_stored_itself_are_made() {
    let (office, carts) = (Office::default(), Carts::default());
    let node = TestRealm::new().node("new").tag("post").serve(office.clone());
    let node = node.serve(carts.service()).start().await.unwrap();
    for (name, method, timeout) in [("send.cbor", "send", 7), ("remind.cbor", "remind", 15)] {
        let call: StoredCall =
            codec::decode(&fs::read(stored(name)).unwrap(), Format::Cbor).unwrap();
        assert_eq!((call.method(), call.timeout()), (method, timeout * SECOND));
        call.make(&node, PATIENCE).await.unwrap();
    }
    assert_eq!(office.log.lines(), ["ada of acme"]);
    assert_eq!(carts.log.lines(), ["ada is loaded", "ada is reminded"]);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn node_remembers_who_was_lost() {
    let dir = copy(&["node.key", "node.key.generation", "node.key.departures"]);
    // Departures are kept for a day, so the copy says that it was written just now.
    let file = dir.path().join("node.key.departures");
    let (mut bytes, field) = (fs::read(&file).unwrap(), b"secs_since_epoch\x1a");
    let at = bytes.windows(field.len()).position(|it| it == field).unwrap() + field.len();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as u32;
    bytes[at..at + 4].copy_from_slice(&now.to_be_bytes());
    fs::write(&file, bytes).unwrap();

    let node = TestRealm::new().node("web").identity(dir.path().join("node.key"));
    let node = node.start().await.unwrap();
    let mut departures = node.cluster().history().await.departures;
    departures.sort_by(|a, b| a.name.cmp(&b.name));
    let [lost, left, forgotten] = &departures[..] else { panic!("{departures:?}") };
    assert_eq!((&*lost.name, &*lost.machine, lost.id.to_string()), ("db-1", "h1", read("lost.id")));
    assert!(lost.is_missed() && lost.was_voter && !lost.was_relay && lost.replaced_by.is_none());
    assert!(lost.tags == ["db", "eu"] && lost.services == ["Mail"]);
    assert!(lost.addr.unwrap().ip().is_loopback() && lost.ago < HOUR);
    assert!(left.name == "db-2" && left.has_left && !left.is_missed());
    assert!(forgotten.name == "db-3" && forgotten.is_forgotten && !forgotten.has_left);
    node.shutdown().await.unwrap();
}

/// A job on a lock that runs once in a century.
fn rare_job(node: &Node, name: &'static str, log: &Log) -> RecurringJob {
    let log = log.clone();
    node.every(name, CENTURY, move |_| {
        log.add(name);
        std::future::ready(())
    })
}

#[tokio::test]
async fn voter_remembers_locks_runs_of_jobs_and_who_was_given_up() {
    let (realm, dir) = (TestRealm::new(), copy(&["voter-kept/votes"]));
    let node = realm.node("db-1").start().await.unwrap();
    let voter = Voter::new(dir.path()).start_on(&node).await.unwrap();
    voter.ready(PATIENCE).await.unwrap();
    assert_eq!(voter.voters(), ["db-1"]);
    let holder = node.cluster().leader("invoices").await.unwrap();
    let holder = holder.expect("it has forgotten the lock");
    assert_eq!(holder.to_string(), read("holder"));
    // That node is gone, and the next one gets a greater token.
    let next = node.lock("invoices").timeout(PATIENCE).await.unwrap();
    assert!(next.token() > holder.token);

    // These have run, so only a job that begins after them runs now.
    let log = Log::default();
    for name in ["in the snapshot", "in the log"] {
        rare_job(&node, name, &log);
        let is_here =
            |leader: Option<nebula::lock::Leader>| leader.is_some_and(|it| it.node == "db-1");
        until(name, async || is_here(node.cluster().leader(name).await.unwrap())).await;
    }
    rare_job(&node, "new", &log);
    log.wait_for("new").await;
    assert_eq!(log.lines(), ["new"]);

    let other_dir = copy(&["voter-given-up/votes"]);
    let other = realm.node("db-2").start().await.unwrap();
    Voter::new(other_dir.path()).start_on(&other).await.unwrap();
    let has_stopped = async || {
        let status = Voters::of(&node).status().await;
        status
            .iter()
            .any(|it| it.name == "db-2" && it.state == VoterState::NoVote && it.problem.is_some())
    };
    until("the end of the voter that was given up", has_stopped).await;
    assert_eq!(voter.voters(), ["db-1"]);
    other.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes the files of a release"]
async fn keep_the_files_of_this_release() {
    let release =
        std::env::var("STORED").expect("STORED names the release: see the head of this file");
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("stored-{release}"));
    assert!(!dir.join("jobs.sql").exists(), "the files of a release are written once");
    fs::create_dir_all(&dir).unwrap();
    keep_departures(&dir).await;
    keep_votes(&dir).await;
    keep_jobs(&dir).await;
}

async fn keep_jobs(dir: &Path) {
    let postgres = Postgres::start();
    let node = TestRealm::new().node("old").serve(Office::default()).start().await.unwrap();
    let (mail, ada) = (MailClient::new(&node), CartClient::new(&node).key("ada"));
    let send = |to: &str| mail.send(to.into(), letter());
    let of_acme = || send("ada").header("tenant", "acme").on(sel!(&post)).timeout(7 * SECOND);
    for (name, call) in
        [("send.cbor", of_acme().try_into()), ("remind.cbor", ada.remind().try_into())]
    {
        let call: StoredCall = call.unwrap();
        fs::write(dir.join(name), codec::encode(&call, Format::Cbor).unwrap()).unwrap();
    }

    let jobs = Jobs::connect(&node, postgres.url()).concurrency(1).first_pause(HOUR).await.unwrap();
    let wait = async |id, state| {
        until("its state", async || jobs.show(id).await.unwrap().unwrap().job.state == state).await;
    };
    jobs.run().await.unwrap();
    wait(jobs.add(send("nobody")).key("order-7").attempts(1).await.unwrap(), JobState::Failed)
        .await;
    wait(jobs.add(send("blocked")).key("order-7").await.unwrap(), JobState::Blocked).await;
    wait(jobs.add(send("nobody")).await.unwrap(), JobState::Retrying).await;
    // It keeps the runner from taking the following ones.
    wait(jobs.add(send("slow")).await.unwrap(), JobState::Running).await;
    jobs.change(Change::Hold, &[jobs.add(send("held")).await.unwrap()]).await.unwrap();
    let later = jobs.add(send("later")).at(UNIX_EPOCH + 2 * CENTURY);
    later.priority(Priority::Low).attempts(3).await.unwrap();
    jobs.add(of_acme()).priority(Priority::High).await.unwrap();
    jobs.add(ada.remind()).await.unwrap();
    jobs.every("report", CENTURY, send("report")).await.unwrap();
    jobs.every("census", CENTURY, send("census")).at(UNIX_EPOCH + 3 * HOUR).await.unwrap();
    jobs.add(send("first")).key("order-8").priority(Priority::Low).await.unwrap();
    jobs.add(send("second")).key("order-8").priority(Priority::High).await.unwrap();
    jobs.add(send("elsewhere").on(sel!(&moon))).await.unwrap();
    fs::write(dir.join("jobs.sql"), postgres.dump()).unwrap();
}

async fn keep_departures(dir: &Path) {
    let realm = TestRealm::new();
    let web = realm.node("web").identity(dir.join("node.key")).start().await.unwrap();
    let mut nodes = Vec::new();
    for name in ["db-1", "db-2", "db-3"] {
        nodes.push(
            realm.node(name).tags(["db", "eu"]).serve(Office::default()).start().await.unwrap(),
        );
    }
    Voter::in_memory().start_on(&nodes[0]).await.unwrap().ready(PATIENCE).await.unwrap();
    web.cluster().refresh(PATIENCE).await;
    let has_machine =
        |node: &Node| web.nodes().get(node.id()).is_some_and(|it| it.machine().is_some());
    until("their machines", async || nodes.iter().all(has_machine)).await;
    fs::write(dir.join("lost.id"), format!("{}\n", nodes[0].id())).unwrap();
    nodes[1].shutdown().await.unwrap();
    nodes[0].mesh().abort();
    nodes[2].mesh().abort();
    until("three departures", async || web.cluster().history().await.departures.len() == 3).await;
    assert!(web.cluster().forget("db-3").await);
    tokio::time::sleep(5 * SECOND).await;
    web.shutdown().await.unwrap();
}

/// Three voters, of which the first goes on alone: that leaves a snapshot, and a log behind it.
async fn keep_votes(dir: &Path) {
    let (realm, third) = (TestRealm::new(), tempfile::tempdir().unwrap());
    let names = ["db-1", "db-2", "db-3"];
    let dirs = [dir.join("voter-kept"), dir.join("voter-given-up"), third.path().to_owned()];
    let mut nodes = Vec::new();
    for (name, dir) in names.into_iter().zip(dirs) {
        let node = realm.node(name).start().await.unwrap();
        Voter::new(dir).among(names).start_on(&node).await.unwrap();
        nodes.push(node);
    }
    let (web, log) = (realm.node("web-1").start().await.unwrap(), Log::default());
    let run_once = async |name: &'static str| {
        let job = rare_job(&web, name, &log);
        log.wait_for(name).await;
        tokio::time::sleep(3 * SECOND).await;
        job.stop();
        until("its lock", async || web.cluster().leader(name).await == Ok(None)).await;
    };
    run_once("in the snapshot").await;
    nodes[1..].iter().for_each(|node| node.mesh().abort());
    until("the recovery", async || Voters::of(&web).recover().await.is_ok()).await;
    run_once("in the log").await;
    let _lock = web.lock("invoices").timeout(PATIENCE).await.unwrap();
    let holder = web.cluster().leader("invoices").await.unwrap().unwrap();
    fs::write(dir.join("holder"), format!("{holder}\n")).unwrap();
    // It ends before the lock can be given back.
    nodes[0].shutdown().await.unwrap();
}
