//! Jobs enqueued by one release run in another.
//!
//! `tests/stored` has a dump of each format, which is never regenerated. For a new format,
//! `JOBS_SAMPLE=path` writes another dump.

use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula_jobs::Priority;
use nebula_jobs::admin::{Change, JobFilter, JobState};
use tokio::sync::mpsc;

use crate::calls::stored;
use crate::fixture::{HOUR, TestQueue, eventually, outcomes, shared_server};

mod old {
    use nebula::prelude::*;

    #[derive(serde::Deserialize, serde::Serialize)]
    pub(super) struct Letter {
        pub(super) text: String,
        pub(super) pages: u8,
    }

    #[service(global)]
    pub(super) trait Mail {
        #[api(idempotent, timeout = "10m")]
        async fn send(&self, to: String, letter: Letter) -> Result<(), String>;
        #[api(idempotent)]
        async fn weigh(&self, ounces: u8);
    }

    pub(super) struct Office;

    impl Mail for Office {
        async fn send(&self, to: String, letter: Letter) -> Result<(), String> {
            Err(format!("{to}: {}", letter.text))
        }

        async fn weigh(&self, _: u8) {}
    }
}

mod new {
    use nebula::prelude::*;

    #[derive(Default, serde::Deserialize, serde::Serialize)]
    pub(super) struct Letter {
        #[serde(default)]
        pub(super) is_urgent: bool,
        pub(super) pages: u32,
        pub(super) text: String,
    }

    #[service(global)]
    pub(super) trait Mail {
        #[api(idempotent)]
        async fn send(
            &self,
            cx: &Context,
            to: String,
            letter: Letter,
            copy: Option<String>,
        ) -> Result<(), String>;
        #[api(idempotent, version = 2)]
        async fn weigh(&self, grams: u8);
    }

    pub(super) struct Office(pub(super) tokio::sync::mpsc::UnboundedSender<String>);

    impl Mail for Office {
        async fn send(
            &self,
            cx: &Context,
            to: String,
            letter: Letter,
            copy: Option<String>,
        ) -> Result<(), String> {
            let (Letter { text, pages, .. }, tenant) = (letter, cx.header("tenant"));
            self.0
                .send(format!("{to} {text} {pages} {copy:?} {tenant:?}"))
                .map_err(|_| "gone".into())
        }

        async fn weigh(&self, _: u8) {}
    }
}

fn letter() -> old::Letter {
    old::Letter { text: "hello".into(), pages: 2 }
}

#[tokio::test(start_paused = true)]
async fn call_runs_in_another_release_unless_its_contract_breaks() {
    for is_local in [true, false] {
        let (mut cluster, (sent, mut received)) = (Cluster::new(1), mpsc::unbounded_channel());
        let web = cluster.node("web").start().await;
        let old_node = cluster.node("old").serve(old::Office).start().await;
        let new_node = cluster.node("new").serve(new::Office(sent)).start().await;
        cluster.settle().await;
        let (old_runner, new_runner) = if is_local { (&old_node, &new_node) } else { (&web, &web) };

        let of_old = old::MailClient::new(&old_node).with(|options| options.on(sel!(@new)));
        stored(of_old.send("ada".into(), letter())).make(new_runner, HOUR).await.unwrap();
        assert_eq!(received.recv().await.unwrap(), "ada hello 2 None None");
        let other_version = stored(of_old.weigh(1)).make(new_runner, HOUR).await;
        assert_eq!(other_version.unwrap_err().executed(), Executed::No);

        let of_new = new::MailClient::new(&new_node).with(|options| options.on(sel!(@old)));
        let send = |copy| stored(of_new.send("bob".into(), new::Letter::default(), copy));
        assert_eq!(send(None).make(old_runner, HOUR).await, Err(CallError::App("bob: ".into())));
        let unknown = send(Some("eve".into())).make(old_runner, HOUR).await;
        assert_eq!(unknown.unwrap_err().executed(), Executed::No);
    }
}

async fn write_sample(path: &str) {
    let site = TestQueue::new("sample_source").await;
    site.node.serve(old::Office).await.unwrap();
    let (jobs, mail) = (&site.jobs, old::MailClient::new(&site.node));
    let send = |to: &str| mail.send(to.into(), letter());
    let runner = jobs.run().await.unwrap();
    site.job_in(jobs.add(send("failed")).attempts(1).await.unwrap(), JobState::Failed).await;
    runner.stop().await.unwrap();
    jobs.add(send("lost")).fair_by("acme").await.unwrap();
    let server = shared_server();
    server.sql("sample_source", "select id from nebula_jobs_take(1, 7, 'gone', -600000)");
    jobs.change(Change::Hold, &[jobs.add(send("held")).await.unwrap()]).await.unwrap();
    jobs.add(send("later")).debounce("later", 100 * 8760 * HOUR).await.unwrap();
    jobs.add(send("first").header("tenant", "acme").on(sel!(@node-1))).key("k").await.unwrap();
    jobs.add(send("second")).key("k").priority(Priority::High).await.unwrap();
    jobs.every("report", 100 * 8760 * HOUR, send("recurring")).await.unwrap();
    jobs.cron("leap", "0 8 29 2 *", "Europe/Berlin", send("cron"))
        .at(std::time::UNIX_EPOCH + 200 * 8760 * HOUR)
        .await
        .unwrap();
    jobs.pause("Mail.weigh").await.unwrap();
    jobs.add(mail.weigh(1)).unique("parcel").await.unwrap();
    let dump = server.run("pg_dump", &["-d", &site.url, "--no-owner", "--inserts"]);
    let is_sql =
        |line: &&str| !line.is_empty() && !line.starts_with("--") && !line.starts_with('\\');
    std::fs::write(
        path,
        String::from_iter(dump.lines().filter(is_sql).map(|it| format!("{it}\n"))),
    )
    .unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn stored_jobs_of_format_1_run_with_a_later_contract() {
    if let Ok(path) = std::env::var("JOBS_SAMPLE") {
        return write_sample(&path).await;
    }
    run_sample("sample_1", include_str!("../../../tests/stored/samples/formats/jobs-1.sql"), &[])
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn stored_jobs_of_formats_2_to_4_run_with_a_later_contract() {
    run_later_sample("sample_2", include_str!("../../../tests/stored/samples/formats/jobs-2.sql"))
        .await;
    run_later_sample("sample_3", include_str!("../../../tests/stored/samples/formats/jobs-3.sql"))
        .await;
    run_later_sample("sample_4", include_str!("../../../tests/stored/samples/formats/jobs-4.sql"))
        .await;
}

async fn run_later_sample(database: &str, dump: &str) {
    let site = run_sample(database, dump, &[JobState::Scheduled, JobState::Due]).await;
    let weigh = old::MailClient::new(&site.node);
    assert_eq!(site.jobs.add(weigh.weigh(1)).unique("parcel").await, Ok(9));
    assert_eq!(site.jobs.paused().await.unwrap(), ["Mail.weigh"]);
    assert_eq!(site.job_in(8, JobState::Scheduled).await.job.cron.as_deref(), Some("0 8 29 2 *"));
}

/// `more` are the states of the jobs that the sample of format 1 lacks.
async fn run_sample(database: &str, dump: &str, more: &[JobState]) -> TestQueue {
    let server = shared_server();
    let url = server.database(database);
    server.sql(database, dump);
    // Make the test independent of this machine's clock.
    server.sql(
        database,
        "update nebula_jobs set due = least(due, now()), origin = least(origin, now()),
                          lease = case when token is not null then now() end where id not in (4, 8)",
    );
    let (site, (sent, mut received)) =
        (TestQueue::at(url, |jobs| jobs).await, mpsc::unbounded_channel());
    site.node.serve(new::Office(sent)).await.unwrap();
    site.jobs.run().await.unwrap();

    let states = async || {
        let jobs = site.jobs.list(&JobFilter::default()).await.unwrap();
        let states = Vec::from_iter(jobs.iter().map(|job| job.state));
        let left = [JobState::Failed, JobState::Held, JobState::Scheduled, JobState::Scheduled];
        (states == [&left, more].concat()).then_some(())
    };
    eventually("the jobs that are due", states).await;
    let mut ran = Vec::new();
    received.recv_many(&mut ran, 10).await;
    let (keyed, mut others): (Vec<_>, Vec<_>) =
        ran.iter().partition(|line| line.starts_with("first") || line.starts_with("second"));
    others.sort();
    assert_eq!(keyed, ["first hello 2 None Some(\"acme\")", "second hello 2 None None"]);
    assert_eq!(others, ["lost hello 2 None None", "recurring hello 2 None None"]);
    let failed = site.job_in(1, JobState::Failed).await;
    assert_eq!((outcomes(&failed), &*failed.log[0].error), (vec!["failed"], "failed: hello"));
    site
}

/// The old runner is played by the statements of release 0.1.0. `tests/released` runs the real one.
#[tokio::test]
#[ignore = "needs Postgres"]
async fn runner_of_format_1_keeps_its_job_and_its_grants_through_the_migration() {
    let server = shared_server();
    let url = server.database("upgrade");
    server.sql("upgrade", include_str!("../../../tests/stored/samples/formats/jobs-1.sql"));
    server.sql(
        "upgrade",
        "delete from nebula_jobs where id <> 4; update nebula_jobs set due = now(); create schema own;
         create role earlier; grant select, insert, update, delete on nebula_jobs to earlier",
    );
    let old = |sql: &str| server.sql("upgrade", &format!("set role earlier; {sql}"));
    let take = || {
        old("select nebula_jobs_give_turns(); select id from nebula_jobs_take(9, 0, 'old', 1000)")
    };
    assert_eq!(take(), "4");

    let node = crate::fixture::node_in(&macula::MemoryNetwork::new(1), 1).start().await.unwrap();
    let ambiguous =
        nebula_jobs::Jobs::connect(&node, format!("{url}?options=-csearch_path%3Down,public"));
    assert!(ambiguous.await.unwrap_err().to_string().contains("cannot choose a schema"));
    let site = TestQueue::at(url, |jobs| jobs).await;
    assert_eq!(
        old("select nebula_jobs_end(false, '{4}', '{4}', '{}', '{}', '{}', '{}', '{}')"),
        "1"
    );

    let cron =
        site.jobs.cron("cron", "@yearly", "UTC", site.work.step("cron".into())).await.unwrap();
    site.jobs.change(Change::Repeat, &[cron]).await.unwrap();
    site.jobs.pause("Work.other").await.unwrap();
    site.jobs.add(site.work.other("paused".into())).await.unwrap();
    let id = site.add("a").key("k").unique("u").await.unwrap();
    assert_eq!(take(), id.to_string());
    assert_eq!(
        old("select count(*), nebula_jobs_next_due() is null from nebula_jobs_unique"),
        "1|t"
    );
    site.jobs.run().await.unwrap();
    site.runs.expect("cron").await.succeed();
    assert_eq!(site.job_in(id, JobState::Running).await.job.runner.as_deref(), Some("old"));
}
