//! Nodes with a queue, and a service whose handlers complete under the test's control.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use macula::MemoryNetwork;
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula_jobs::admin::{JobDetails, JobFilter, JobState};
use nebula_jobs::tables::JobTablesClient;
use nebula_jobs::testing::MemoryStore;
use nebula_jobs::{JobId, Jobs, JobsBuilder};
use test_support::postgres::Postgres;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// Only a failing test waits this long.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// The Postgres server shared by the tests that do not disrupt it.
pub(crate) fn shared_server() -> &'static Postgres {
    static SERVER: OnceLock<Postgres> = OnceLock::new();
    SERVER.get_or_init(Postgres::for_test)
}

/// Polls `ask` until it returns `Some`.
pub(crate) async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let answer = async {
        loop {
            match ask().await {
                Some(answer) => return answer,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(TEST_TIMEOUT, answer).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

#[service(global)]
pub(crate) trait Work {
    #[api(idempotent, timeout = "10m")]
    async fn step(&self, cx: &Context, name: String) -> Result<(), String>;
    /// A second method, which has the default timeout.
    #[api(idempotent)]
    async fn other(&self, cx: &Context, name: String) -> Result<(), String>;
}

/// A handler that is waiting for the test to complete it.
pub(crate) struct Run {
    pub(crate) name: String,
    pub(crate) cx: Context,
    pub(crate) reply: oneshot::Sender<Result<(), String>>,
}

impl Run {
    pub(crate) fn job(&self) -> nebula_jobs::CurrentJob<'_> {
        nebula_jobs::CurrentJob::from_context(&self.cx).unwrap()
    }

    pub(crate) async fn until_dropped(mut self) {
        timeout(TEST_TIMEOUT, self.reply.closed()).await.expect("the handler was not dropped");
    }

    pub(crate) fn succeed(self) {
        self.reply.send(Ok(())).unwrap();
    }

    pub(crate) fn fail(self, error: &str) {
        self.reply.send(Err(error.to_owned())).unwrap();
    }
}

#[derive(Clone)]
pub(crate) struct Worker(mpsc::UnboundedSender<Run>);

impl Work for Worker {
    async fn step(&self, cx: &Context, name: String) -> Result<(), String> {
        let (reply, result) = oneshot::channel();
        let _ = self.0.send(Run { name, cx: cx.clone(), reply });
        result.await.unwrap_or(Ok(()))
    }

    async fn other(&self, cx: &Context, name: String) -> Result<(), String> {
        self.step(cx, name).await
    }
}

/// The handlers of a [`Worker`] that have started.
pub(crate) struct Runs(Mutex<mpsc::UnboundedReceiver<Run>>);

impl Runs {
    pub(crate) fn new() -> (Worker, Self) {
        let (worker, runs) = mpsc::unbounded_channel();
        (Worker(worker), Self(Mutex::new(runs)))
    }

    pub(crate) async fn next(&self) -> Run {
        timeout(TEST_TIMEOUT, self.0.lock().await.recv())
            .await
            .expect("no handler started")
            .unwrap()
    }

    pub(crate) async fn expect(&self, name: &str) -> Run {
        let run = self.next().await;
        assert_eq!(run.name, name);
        run
    }

    pub(crate) async fn take(&self, count: usize) -> Vec<Run> {
        let mut runs = Vec::new();
        while runs.len() < count {
            runs.push(self.next().await);
        }
        runs
    }

    pub(crate) async fn has_next(&self) -> bool {
        !self.0.lock().await.is_empty()
    }
}

pub(crate) fn node_in(network: &MemoryNetwork, number: u8) -> NodeBuilder {
    let node = Node::builder(format!("node-{number}")).cookie("of a test");
    let node = node.memory(network.clone(), SocketAddr::from(([10, 0, 0, number], 1)));
    if number == 1 { node } else { node.seed("10.0.0.1:1") }
}

/// An empty store.
#[derive(Clone)]
pub(crate) enum Backend {
    /// Holds the URL.
    Postgres(String),
    Memory(MemoryStore),
}

impl Backend {
    pub(crate) fn connect(&self, node: &Node) -> JobsBuilder {
        match self {
            Self::Postgres(url) => Jobs::connect(node, url),
            Self::Memory(store) => store.connect(node),
        }
    }

    /// Creates a test queue whose runner does not poll, so a job runs only if the runner is
    /// notified of it.
    pub(crate) async fn queue(&self) -> TestQueue {
        self.queue_with(|jobs| jobs.poll_interval(HOUR)).await
    }

    pub(crate) async fn queue_with(&self, options: fn(JobsBuilder) -> JobsBuilder) -> TestQueue {
        let (network, (worker, runs)) = (MemoryNetwork::new(1), Runs::new());
        let node = node_in(&network, 1).grace(TEST_TIMEOUT).serve(worker).start().await.unwrap();
        let jobs =
            options(self.connect(&node).first_pause(Duration::from_millis(1))).await.unwrap();
        let url = if let Self::Postgres(url) = self { url.clone() } else { String::new() };
        TestQueue { network, work: WorkClient::new(&node), node, url, jobs, runs }
    }
}

/// A node that serves [`Work`] and has a queue, but is not yet a runner for it.
pub(crate) struct TestQueue {
    pub(crate) network: MemoryNetwork,
    pub(crate) node: Node,
    pub(crate) url: String,
    pub(crate) jobs: Jobs,
    pub(crate) work: WorkClient,
    pub(crate) runs: Runs,
}

impl TestQueue {
    /// Creates a test queue with a new database on the shared server. Its runner does not poll, so
    /// a job runs only if the runner is notified of it.
    pub(crate) async fn new(database: &str) -> Self {
        Self::at(shared_server().database(database), |jobs| jobs.poll_interval(HOUR)).await
    }

    pub(crate) async fn at(url: String, options: fn(JobsBuilder) -> JobsBuilder) -> Self {
        Backend::Postgres(url).queue_with(options).await
    }

    pub(crate) fn add(&self, name: &str) -> nebula_jobs::AddJob<'_> {
        self.jobs.add(self.work.step(name.into()))
    }

    /// Waits until a job is in this state.
    pub(crate) async fn job_in(&self, id: JobId, state: JobState) -> JobDetails {
        let show = async || self.jobs.show(id).await.ok()?.filter(|it| it.job.state == state);
        eventually(&format!("job {id} to be {state}"), show).await
    }

    pub(crate) async fn count(&self, state: JobState) -> u64 {
        let counts = self.jobs.counts().await.unwrap();
        counts.iter().filter(|count| count.state == state).map(|count| count.jobs).sum()
    }

    /// Runs a job of `Work.other`, which proves that the runner has looked at all earlier jobs and
    /// has started no other handler.
    pub(crate) async fn pass_marker(&self) {
        let id = self.jobs.add(self.work.other("marker".into())).await.unwrap();
        self.runs.expect("marker").await.succeed();
        self.until_gone(id).await;
    }

    pub(crate) async fn until_gone(&self, id: JobId) {
        let is_gone = async || self.jobs.show(id).await.ok()?.is_none().then_some(());
        eventually(&format!("job {id} to complete"), is_gone).await;
    }

    pub(crate) async fn ids(&self) -> Vec<JobId> {
        self.jobs.list(&JobFilter::default()).await.unwrap().iter().map(|job| job.id).collect()
    }

    pub(crate) async fn until_empty(&self) {
        let is_empty = async || self.jobs.counts().await.ok()?.is_empty().then_some(());
        eventually("an empty table", is_empty).await;
    }
}

/// Why the queue's migration is unfinished.
pub(crate) async fn status(site: &TestQueue) -> Option<String> {
    JobTablesClient::new(&site.node).tables().await.unwrap().pop().unwrap().migration
}

pub(crate) async fn until_status(site: &TestQueue, text: &str) {
    eventually(text, async || status(site).await.filter(|it| it.contains(text))).await;
}

/// Returns the outcomes in a job's log, newest first.
pub(crate) fn outcomes(details: &JobDetails) -> Vec<&str> {
    details.log.iter().map(|entry| entry.outcome.as_str()).collect()
}

pub(crate) async fn client(url: &str) -> tokio_postgres::Client {
    let (client, io) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(io);
    client
}
