//! The queue handle and its builder.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nebula::call::{StoreError, StoredCall};
use nebula::{Call, Idempotent, Node, Service, ServiceHandle};
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{NoTls, Socket};

use crate::add::{AddJob, AddRecurring, JobDraft};
use crate::admin::{IDENTITY_KEY, SERVICE_PREFIX};
use crate::connection::{Connection, Database, Transport};
use crate::error::JobsError;
use crate::operate::AdminService;
use crate::runner::RunnerPlugin;
use crate::runner::logic::Settings;
use crate::schema;
use crate::writer::Writer;

/// Maximum length of a queue name in bytes, the same as for a database name.
const MAX_QUEUE_NAME: usize = 63;
const MAX_CONCURRENCY: usize = 4096;

/// A background job queue in Postgres. Clones are cheap and share their connections.
///
/// ```no_run
/// use nebula::prelude::*;
/// use nebula_jobs::Jobs;
///
/// #[service(global)]
/// pub trait Mail {
///     #[api(idempotent)]
///     async fn send(&self, to: String) -> Result<(), String>;
/// }
///
/// async fn example(node: &Node) -> nebula::Result<()> {
///     let jobs = Jobs::connect(node, "postgres://shop@localhost/shop").await?;
///     jobs.run().await?;
///     jobs.add(MailClient::new(node).send("ada".into())).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Jobs(pub(crate) Arc<Queue>);

pub(crate) struct Queue {
    pub(crate) node: Node,
    pub(crate) name: String,
    identity: String,
    pub(crate) settings: Settings,
    pub(crate) database: Arc<Database>,
    /// Used for recurring jobs, counts and admin tools, whose statements must not delay the writer.
    pub(crate) connection: Connection,
    pub(crate) writer: Writer,
}

impl Jobs {
    /// Connects to Postgres 13 or later when awaited, and creates or migrates the table
    /// `nebula_jobs`.
    ///
    /// Any number of nodes may do so concurrently. `url` is a
    /// [tokio-postgres](tokio_postgres::Config) connection string. Connections that are lost later
    /// are reopened.
    ///
    /// # Errors
    ///
    /// Fails if the URL or an option is invalid, the database is unreachable or not encoded in
    /// UTF-8, the user may not create the table, or the table has [a newer
    /// format](JobsError::LaterFormat).
    pub fn connect(node: &Node, url: impl Into<String>) -> JobsBuilder {
        JobsBuilder {
            node: node.clone(),
            url: url.into(),
            transport: Box::new(NoTls),
            name: None,
            settings: Settings::default(),
        }
    }

    /// Enqueues a call as a background job when awaited, and returns the job id.
    ///
    /// Once stored, the job runs at least once, unless all its attempts fail. [`StoredCall`]
    /// describes which parts of the call are persisted. If the future is dropped, the job may still
    /// be stored.
    ///
    /// Enqueuing a method that is not `idempotent` does not compile:
    ///
    /// ```compile_fail,E0277
    /// # use nebula::prelude::*;
    /// #[service(global)]
    /// pub trait Bank {
    ///     #[api]
    ///     async fn pay(&self, cents: u64);
    /// }
    ///
    /// fn pay(jobs: &nebula_jobs::Jobs, bank: &BankClient) {
    ///     let _ = jobs.add(bank.pay(100));
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the call cannot be stored or exceeds 1 MiB, or on a database error. After
    /// [`JobsError::Unconfirmed`], the job may have been stored.
    pub fn add<'c, M: Idempotent, T>(&self, call: Call<'c, M, T>) -> AddJob<'_>
    where
        StoredCall: TryFrom<Call<'c, M, T>, Error = StoreError>,
    {
        AddJob::new(&self.0, JobDraft::new(call.try_into()))
    }

    /// Stores a recurring job that runs immediately and then every `period` (at least 100 ms),
    /// until the job is deleted.
    ///
    /// The schedule is stored in the database, so restarts do not shift it. Runs never overlap, and
    /// missed runs are coalesced into one.
    ///
    /// There is one job per `name`, which is 1 to 256 bytes long. Every node may call this at
    /// startup: the last call determines the arguments, the period and the options.
    ///
    /// # Errors
    ///
    /// As for [`add`](Self::add).
    pub fn every<'c, M: Idempotent, T>(
        &self,
        name: impl Into<String>,
        period: Duration,
        call: Call<'c, M, T>,
    ) -> AddRecurring<'_>
    where
        StoredCall: TryFrom<Call<'c, M, T>, Error = StoreError>,
    {
        AddRecurring::new(&self.0, JobDraft::new(call.try_into()), name.into(), period)
    }

    /// Starts a runner on this node. Any number of nodes may be runners.
    ///
    /// A runner calls the methods of due jobs, on whichever node serves them, and handles requests
    /// from `nebula jobs`.
    ///
    /// The runner works in the background until the node shuts down or the returned service is
    /// stopped. It then stops claiming jobs, waits for its in-flight calls and stores their
    /// results. This drain is limited by the shutdown grace period, and to at most 30 s.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped or already has a runner for this queue.
    pub async fn run(&self) -> Result<ServiceHandle, JobsError> {
        Ok(self.0.node.serve(self.runner()).await?)
    }

    // Separate from `run`, which is recompiled in every program that awaits it.
    fn runner(&self) -> Service {
        let Queue { name, identity, .. } = &*self.0;
        Service::new(AdminService(self.clone()))
            .name(format!("{SERVICE_PREFIX}{name}"))
            .metadata(IDENTITY_KEY, identity)
            .plugin(RunnerPlugin(self.clone()))
    }

    /// Returns the name of the queue in the cluster.
    pub fn name(&self) -> &str {
        &self.0.name
    }
}

impl fmt::Debug for Jobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jobs").field("name", &self.0.name).finish_non_exhaustive()
    }
}

/// Builder for this node's queue options. Await it to connect: see [`Jobs::connect`].
#[must_use = "the builder does not connect until it is awaited"]
pub struct JobsBuilder {
    node: Node,
    url: String,
    transport: Box<dyn Transport>,
    name: Option<String>,
    settings: Settings,
}

impl JobsBuilder {
    /// Enables TLS with a tokio-postgres connector, such as the one from `tokio-postgres-rustls`.
    ///
    /// Set `sslmode=require` in the URL, or a server without TLS is also accepted.
    pub fn tls<T>(mut self, connector: T) -> Self
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        self.transport = Box::new(connector);
        self
    }

    /// Sets the name of the queue in the cluster, by default the database name.
    ///
    /// The name does not select a table: nodes that share a table must use the same name, and nodes
    /// with different tables must use different names. A name consists of 1 to 63 ASCII letters,
    /// digits, `_` and `-`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the maximum number of jobs that this runner has in flight: 1 to 4096, by default 256.
    ///
    /// The runner starts with 32, and claims more only while the database stores results within 50
    /// ms.
    pub fn concurrency(mut self, jobs: usize) -> Self {
        self.settings.concurrency = jobs;
        self
    }

    /// Sets the backoff after the first failed attempt, by default 1 s. The backoff doubles with
    /// each further failure, up to an hour.
    pub fn first_pause(mut self, pause: Duration) -> Self {
        self.settings.first_pause = pause;
        self
    }

    /// Sets how long a job is retried while no node accepts its call, by default a day. The job
    /// then fails permanently.
    pub fn give_up_after(mut self, time: Duration) -> Self {
        self.settings.give_up_after = time;
        self
    }

    /// Sets how often an idle runner polls the database for jobs that it was not notified of, by
    /// default every second.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.settings.poll_interval = interval;
        self
    }

    async fn connect(self) -> Result<Jobs, JobsError> {
        let Self { node, url, transport, name, settings } = self;
        let check = |is_valid, text: &str| match is_valid {
            true => Ok(()),
            false => Err(JobsError::Invalid(text.to_owned())),
        };
        check(
            (1..=MAX_CONCURRENCY).contains(&settings.concurrency),
            "`concurrency` must be 1 to 4096",
        )?;
        let shortest = settings.first_pause.min(settings.poll_interval);
        check(shortest.as_millis() > 0, "`first_pause` and `poll_interval` must be at least 1 ms")?;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        let is_name =
            |name: &str| (1..=MAX_QUEUE_NAME).contains(&name.len()) && name.chars().all(is_allowed);
        check(
            name.as_deref().is_none_or(is_name),
            "queue name must be 1 to 63 ASCII letters, digits, `_` or `-`",
        )?;

        let database = Database::new(&node, &url, transport)?;
        let first = database.connection();
        let table = schema::prepare(&first).await?;
        let name = name.unwrap_or_else(|| table.database.replace(|c| !is_allowed(c), "_"));
        let (writer, connection) = (Writer::start(&node, &name, first), database.connection());
        let identity = table.identity;
        Ok(Jobs(Arc::new(Queue { node, name, identity, settings, database, connection, writer })))
    }
}

impl IntoFuture for JobsBuilder {
    type Output = Result<Jobs, JobsError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.connect())
    }
}

impl fmt::Debug for JobsBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The URL may contain a password.
        f.debug_struct("JobsBuilder").field("settings", &self.settings).finish_non_exhaustive()
    }
}
