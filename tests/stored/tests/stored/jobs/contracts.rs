//! Jobs that one version of a program has enqueued run in another, in a table of each format.

use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula_jobs::admin::{JobFilter, JobState};
use stored::read;
use tokio::sync::mpsc;

use super::fixture::{HOUR, TestQueue, eventually, outcomes, shared_server};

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

/// Encodes and decodes the call.
fn round_trip(call: impl TryInto<StoredCall, Error: std::fmt::Debug>) -> StoredCall {
    let bytes = codec::encode(&call.try_into().unwrap(), Format::Cbor).unwrap();
    codec::decode(&bytes, Format::Cbor).unwrap()
}

fn letter() -> old::Letter {
    old::Letter { text: "hello".into(), pages: 2 }
}

#[tokio::test(start_paused = true)]
async fn call_runs_in_another_version_unless_its_contract_breaks() {
    for is_local in [true, false] {
        let (mut cluster, (sent, mut received)) = (Cluster::new(1), mpsc::unbounded_channel());
        let web = cluster.node("web").start().await;
        let old_node = cluster.node("old").serve(old::Office).start().await;
        let new_node = cluster.node("new").serve(new::Office(sent)).start().await;
        cluster.settle().await;
        let (old_runner, new_runner) = if is_local { (&old_node, &new_node) } else { (&web, &web) };

        let of_old = old::MailClient::new(&old_node).with(|options| options.on(sel!(@new)));
        round_trip(of_old.send("ada".into(), letter())).make(new_runner, HOUR).await.unwrap();
        assert_eq!(received.recv().await.unwrap(), "ada hello 2 None None");
        let other_version = round_trip(of_old.weigh(1)).make(new_runner, HOUR).await;
        assert_eq!(other_version.unwrap_err().executed(), Executed::No);

        let of_new = new::MailClient::new(&new_node).with(|options| options.on(sel!(@old)));
        let send = |copy| round_trip(of_new.send("bob".into(), new::Letter::default(), copy));
        assert_eq!(send(None).make(old_runner, HOUR).await, Err(CallError::App("bob: ".into())));
        let unknown = send(Some("eve".into())).make(old_runner, HOUR).await;
        assert_eq!(unknown.unwrap_err().executed(), Executed::No);
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn stored_jobs_of_format_1_run_with_a_later_contract() {
    run_sample("sample_1", &read("formats", "jobs-1.sql"), &[]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn stored_jobs_of_formats_2_to_4_run_with_a_later_contract() {
    run_later_sample("sample_2", &read("formats", "jobs-2.sql")).await;
    run_later_sample("sample_3", &read("formats", "jobs-3.sql")).await;
    run_later_sample("sample_4", &read("formats", "jobs-4.sql")).await;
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
