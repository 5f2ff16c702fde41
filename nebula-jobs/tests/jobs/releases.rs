//! Jobs enqueued by one release run in another.
//!
//! `tests/stored/jobs-1.sql` is a dump of format 1, and is never regenerated. For a new format,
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
    jobs.add(send("lost")).await.unwrap();
    let server = shared_server();
    server.sql("sample_source", "select id from nebula_jobs_take(1, 7, 'gone', -600000)");
    jobs.change(Change::Hold, &[jobs.add(send("held")).await.unwrap()]).await.unwrap();
    jobs.add(send("later")).after(100 * 8760 * HOUR).await.unwrap();
    jobs.add(send("first").header("tenant", "acme").on(sel!(@node-1))).key("k").await.unwrap();
    jobs.add(send("second")).key("k").priority(Priority::High).await.unwrap();
    jobs.every("report", 100 * 8760 * HOUR, send("recurring")).await.unwrap();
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
    let server = shared_server();
    let url = server.database("sample");
    server.sql("sample", include_str!("../stored/jobs-1.sql"));
    // Make the test independent of this machine's clock.
    server.sql(
        "sample",
        "update nebula_jobs set due = least(due, now()), origin = least(origin, now()),
                          lease = case when token is not null then now() end where id <> 4",
    );
    let (site, (sent, mut received)) =
        (TestQueue::at(url, |jobs| jobs).await, mpsc::unbounded_channel());
    site.node.serve(new::Office(sent)).await.unwrap();
    site.jobs.run().await.unwrap();

    let states = async || {
        let jobs = site.jobs.list(&JobFilter::default()).await.unwrap();
        let states = Vec::from_iter(jobs.iter().map(|job| job.state));
        let left = [JobState::Failed, JobState::Held, JobState::Scheduled, JobState::Scheduled];
        (states == left).then_some(())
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
}
