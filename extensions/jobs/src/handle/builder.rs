//! The options of a queue.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::postgres::Transport;
use tokio_postgres::Socket;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};

use crate::error::JobsError;
use crate::handle::Jobs;
use crate::health::Health;
use crate::metrics::Metrics;
use crate::policy::limits::{check_name, clamp_to_millis};
use crate::policy::settings::Settings;
use crate::queue::writer::Writer;
use crate::queue::{Queue, report};
use crate::store::Store;
use crate::store::postgres::connection::Database;
use crate::store::postgres::{PasswordSource, PostgresStore};

/// Maximum length of a queue name in bytes, the same as for a database name.
const MAX_QUEUE_NAME_BYTES: usize = 63;

pub(crate) enum Backend {
    Postgres(String),
    #[cfg(feature = "testing")]
    Memory(crate::store::memory::SharedTable),
}

/// Builder for this node's queue options. Await it to connect: see [`Jobs::connect`].
///
/// # Cancel safety
///
/// Dropping the future closes the connections. The next node that connects resumes an interrupted
/// migration.
#[must_use = "the builder does not connect until it is awaited"]
pub struct JobsBuilder {
    node: Node,
    backend: Backend,
    connector: Option<Arc<dyn Transport>>,
    password: Option<PasswordSource>,
    schema: Option<String>,
    migrates: bool,
    name: Option<String>,
    settings: Settings,
}

impl JobsBuilder {
    pub(crate) fn new(node: &Node, backend: Backend) -> Self {
        let node = node.clone();
        let mut settings = Settings::default();
        // A remote handler runs until its node has declared the runner dead.
        settings.lease += node.membership().acceptable_pause();
        Self {
            node,
            backend,
            connector: None,
            password: None,
            schema: None,
            migrates: true,
            name: None,
            settings,
        }
    }

    /// Uses a tokio-postgres connector for TLS, instead of the TLS of the feature `tls`.
    ///
    /// Set `sslmode=require` in the URL, or a server without TLS is also accepted. The connector
    /// alone decides which certificates are valid, also with `verify-ca` and `verify-full`.
    pub fn tls<T>(mut self, connector: T) -> Self
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        self.connector = Some(Arc::new(connector));
        self
    }

    /// Gets the password from `fetch` for each new connection, for credentials that rotate or
    /// expire. It overrides the URL's password. If `fetch` fails, or it and the connection take
    /// more than 10 s, the operation fails with [`JobsError::Unreachable`].
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let jobs = nebula_jobs::Jobs::connect(node, "postgres://shop@localhost/shop")
    ///     .password(|| async { std::fs::read_to_string("/run/secrets/token") })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn password<F, E>(mut self, fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.password = Some(PasswordSource::new(fetch));
        self
    }

    /// Sets the schema of the queue's tables, by default the first schema of the `search_path`. The
    /// schema must exist, and its name is case-sensitive.
    pub fn schema(mut self, name: impl Into<String>) -> Self {
        self.schema = Some(name.into());
        self
    }

    /// Sets whether the node creates and migrates the tables, as it does by default if its role owns
    /// them. With `false`, connecting fails without a table, and an older table works as far as its
    /// format allows until you run [`online_migration_sql`](crate::online_migration_sql).
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let jobs = nebula_jobs::Jobs::connect(node, "postgres://localhost/shop").migrate(false).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn migrate(mut self, on: bool) -> Self {
        self.migrates = on;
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
    /// From a concurrency of 4, the last eighth of the slots is reserved for methods with few jobs
    /// in flight, so that slow jobs of one method cannot block the others.
    pub fn concurrency(mut self, jobs: usize) -> Self {
        self.settings.concurrency = jobs;
        self
    }

    /// Limits how many jobs of a method, such as `Mail.send`, this runner has in flight: at least 1.
    ///
    /// A limit of [`concurrency`](Self::concurrency) or more lets the method use the reserved slots
    /// too, and any number of slots for retries.
    pub fn method_concurrency(mut self, method: impl Into<String>, jobs: usize) -> Self {
        self.settings.method_limits.insert(method.into(), jobs);
        self
    }

    /// Limits how many jobs of a method, such as `Mail.send`, all runners together have in flight:
    /// at least 1.
    ///
    /// Set it on every runner, because the jobs of a runner without the limit are not counted. The
    /// jobs of a lost runner count until their leases expire.
    pub fn cluster_concurrency(mut self, method: impl Into<String>, jobs: usize) -> Self {
        self.settings.cluster_limits.insert(method.into(), jobs);
        self
    }

    /// Copies this header, such as `tenant`, from the call that a handler serves to the jobs that the
    /// handler enqueues, unless their call sets it. Call it once for each header. Headers are stored
    /// in the database, so do not inherit credentials.
    ///
    /// In a task that the handler has spawned, make the job's call with a client `within` its context.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let jobs = nebula_jobs::Jobs::connect(node, "postgres://shop@localhost/shop")
    ///     .inherit_header("tenant")
    ///     .fair_by_header("tenant")
    ///     .unique_by_header("tenant")
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn inherit_header(mut self, key: impl Into<String>) -> Self {
        self.settings.inherited_headers.push(key.into());
        self
    }

    /// Uses this header of a job's call, which may be [inherited](Self::inherit_header), as its
    /// [fairness key](crate::AddJob::fair_by). Jobs without the header share one key. Set it on the
    /// nodes that enqueue jobs.
    ///
    /// A free slot goes to the key with the fewest jobs in flight.
    pub fn fair_by_header(mut self, key: impl Into<String>) -> Self {
        self.settings.fairness_header = Some(key.into());
        self
    }

    /// Gives each value of this header, which may be [inherited](Self::inherit_header), its own
    /// [unique](crate::AddJob::unique) and [debounce](crate::AddJob::debounce) keys. Otherwise one
    /// tenant's job can suppress or replace another's. Ordering keys and the names of recurring jobs
    /// stay shared, and so do the keys of jobs without the header.
    ///
    /// Set it on all nodes that enqueue jobs, because their keys do not match those that were stored
    /// without it. Adding a job with such a key fails unless the value has 1 to 256 bytes.
    pub fn unique_by_header(mut self, key: impl Into<String>) -> Self {
        self.settings.uniqueness_header = Some(key.into());
        self
    }

    /// Sets the timeout of the jobs that this node enqueues, if neither their call, their client nor
    /// their contract sets one: by default 30 minutes, and capped at 24 hours.
    ///
    /// The node's default timeout does not apply. If the runner serves or calls the service, its
    /// own version of the contract counts, so a new release can lengthen the timeout of stored jobs.
    /// A handler can extend its deadline, but no attempt runs for longer than 24 hours.
    pub fn default_timeout(mut self, timeout: Duration) -> Self {
        self.settings.default_timeout = timeout;
        self
    }

    /// Sets how long a job stays claimed after this runner last renewed its lease: at least 2 s, by
    /// default 15 s plus the node's [`acceptable_pause`](nebula::Limits::acceptable_pause). A lease
    /// is never more than a second longer than the job's timeout.
    ///
    /// A short lease recovers sooner from a crash. A long lease lets calls survive a longer outage
    /// of the database.
    ///
    /// By default, the runner renews a lease every 3 s, and cancels the call once the database has
    /// been unreachable for about 11 s. A frozen runner cancels its calls when it resumes, and
    /// their results are ignored.
    ///
    /// Attempts do not overlap if the clocks of the database and the nodes run at the same rate,
    /// except with a handler that blocks its thread or is frozen, with tasks that it has spawned,
    /// and with a handler on another node than its runner. That node may take more than 12 s to
    /// notice that the runner is lost, or be partitioned from a runner that then stops. It notices
    /// within the connection's `idle_timeout` of 30 s, so a lease of 35 s rules out the former.
    pub fn lease(mut self, time: Duration) -> Self {
        self.settings.lease = clamp_to_millis(time);
        self
    }

    /// Sets the backoff after the first failed attempt, by default 1 s. The backoff doubles with
    /// each further failure, up to an hour.
    pub fn first_pause(mut self, pause: Duration) -> Self {
        self.settings.initial_backoff = pause;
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
        let Self { node, backend, connector, password, schema, migrates, name, settings } = self;
        settings.validate()?;
        schema.as_deref().map_or(Ok(()), |schema| check_name("schema name", schema))?;

        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        if let Some(name) = &name
            && !((1..=MAX_QUEUE_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed))
        {
            let message = "queue name must be 1 to 63 ASCII letters, digits, `_` or `-`";
            return Err(JobsError::Invalid(message.into()));
        }

        let health = Arc::new(Health::default());
        let (store, database, table_id) = match backend {
            Backend::Postgres(url) => {
                let database =
                    Database::new(&node, &url, connector, password, Arc::clone(&health))?;
                let (store, table) =
                    PostgresStore::open(&database, schema.as_deref(), migrates).await?;
                (Store::Postgres(Box::new(store)), table.database, table.identity)
            }
            #[cfg(feature = "testing")]
            Backend::Memory(table) => {
                let table_id = format!("{:p}", Arc::as_ptr(&table));
                (Store::Memory(table), "memory".to_owned(), table_id)
            }
        };

        let name = name.unwrap_or_else(|| database.replace(|c| !is_allowed(c), "_"));
        let store = Arc::new(store);
        let writer = Writer::start(&node, &name, Arc::clone(&store));
        let metrics = Metrics::new(&node, &name);
        let queue =
            Arc::new(Queue { node, name, table_id, settings, store, health, metrics, writer });

        if queue.store.postgres().is_some() {
            report::register(&queue).await;
        }
        Ok(Jobs(queue))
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
