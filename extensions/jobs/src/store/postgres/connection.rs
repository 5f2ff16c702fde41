//! Postgres connections that connect lazily and reconnect after a failure.
//!
//! Each statement runs in its own transaction and leaves no session state, such as a setting or a
//! named prepared statement, because a connection pooler shares sessions with other clients.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula::Node;
use nebula::extend::postgres::{Opened, Target, Transport, with_cause};
use nebula::extend::util::{Discard as _, Mutex};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};
use tokio_util::task::AbortOnDropHandle;

use super::password::PasswordSource;
use crate::error::JobsError;
use crate::health::Health;
use crate::metrics;
use crate::migration::TIMEOUT_SETTINGS;

/// Timeout for connecting, and for each statement.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection that the server has rejected shares another one, before it tries again.
const SESSION_SHARING_DURATION: Duration = Duration::from_secs(30);
/// An index build may wait for a backup.
const INDEX_TIMEOUT: Duration = Duration::from_secs(86_400);
const OPEN_ALL_ACTIVITY: &str = "open all database connections";

/// The parameters of a statement.
pub(crate) type Params<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// The address and transport of the database.
pub(crate) struct Database {
    pub(super) node: Node,
    target: Target,
    password: Option<PasswordSource>,
    health: Arc<Health>,
    sessions: Mutex<Vec<Weak<Session>>>,
    /// Notified when a statement names a table, column or function that does not exist.
    object_missing: Notify,
}

impl Database {
    pub(crate) fn new(
        node: &Node,
        url: &str,
        connector: Option<Arc<dyn Transport>>,
        password: Option<PasswordSource>,
        health: Arc<Health>,
    ) -> Result<Arc<Self>, JobsError> {
        let target = Target::from_url(url, "nebula-jobs", connector);
        let target = target.map_err(JobsError::Invalid)?;
        Ok(Arc::new(Self {
            node: node.clone(),
            target,
            password,
            health,
            sessions: Mutex::default(),
            object_missing: Notify::new(),
        }))
    }

    pub(super) fn connection(self: &Arc<Self>) -> Connection {
        Connection {
            database: Arc::clone(self),
            handle: tokio::sync::Mutex::new(None),
            is_dedicated: false,
        }
    }

    /// The password is fetched for each connection, so that it can rotate.
    async fn open(&self) -> Result<Arc<Session>, String> {
        let describe_error =
            |error: Error| format!("{}: {}", self.target.endpoints, with_cause(&error));
        let password = match &self.password {
            Some(source) => Some(source.fetch().await?),
            None => None,
        };

        let Opened { client, io, transport } = self.target.connect(password).await?;
        let io = AbortOnDropHandle::new(self.node.runtime().spawn(io));
        let sql = "select where current_setting('transaction_isolation') = 'read committed'";
        let is_read_committed =
            !client.query_typed(sql, &[]).await.map_err(describe_error)?.is_empty();
        Ok(Arc::new(Session {
            client,
            io,
            transport,
            is_read_committed,
            send_lock: Mutex::default(),
        }))
    }

    /// Lets other connections borrow the session.
    fn share_session(&self, session: &Arc<Session>) {
        let mut sessions = self.sessions.lock();
        sessions.retain(|session| session.strong_count() > 0);
        sessions.push(Arc::downgrade(session));
    }

    /// The open session that the fewest connections use.
    fn least_used_session(&self) -> Option<Arc<Session>> {
        let sessions = self.sessions.lock();
        let open =
            sessions.iter().filter_map(Weak::upgrade).filter(|session| !session.client.is_closed());
        open.min_by_key(Arc::strong_count)
    }
}

struct Session {
    client: Client,
    io: AbortOnDropHandle<()>,
    transport: Arc<dyn Transport>,
    /// Whether transactions have the required isolation level by default.
    is_read_committed: bool,
    /// Keeps the messages of concurrent transactions from interleaving.
    send_lock: Mutex<()>,
}

impl Session {
    /// Ordering keys and cluster-wide limits require that a statement sees what was committed
    /// while it waited for a lock, so it runs at the level `read committed`.
    async fn query(&self, sql: &str, params: &Params<'_>) -> Result<Vec<Row>, Error> {
        let client = &self.client;
        if self.is_read_committed {
            return client.query_typed(sql, params).await;
        }
        // The first poll sends all three. After an error, `commit` rolls back.
        let mut transaction = pin!(futures_util::future::join3(
            client.batch_execute("begin isolation level read committed"),
            client.query_typed(sql, params),
            client.batch_execute("commit"),
        ));
        let (begun, rows, committed) = poll_fn(|cx| {
            let _send_guard = self.send_lock.lock();
            transaction.as_mut().poll(cx)
        })
        .await;
        let rows = begun.and(rows)?;
        committed.map(|()| rows)
    }
}

struct SessionHandle {
    session: Arc<Session>,
    /// Set if the session is borrowed from another connection.
    shared_until: Option<Instant>,
}

/// A single connection. Concurrent statements are pipelined.
pub(crate) struct Connection {
    database: Arc<Database>,
    handle: tokio::sync::Mutex<Option<SessionHandle>>,
    is_dedicated: bool,
}

impl Connection {
    /// Another connection, which never shares a session, for statements that take long.
    pub(super) fn dedicated(&self) -> Self {
        Self { is_dedicated: true, ..self.database.connection() }
    }

    pub(super) async fn query(
        &self,
        sql: &str,
        params: &Params<'_>,
    ) -> Result<Vec<Row>, JobsError> {
        self.query_with_extra_timeout(sql, params, Duration::ZERO).await
    }

    pub(super) async fn query_with_extra_timeout(
        &self,
        sql: &str,
        params: &Params<'_>,
        extra_timeout: Duration,
    ) -> Result<Vec<Row>, JobsError> {
        let session = self.session().await?;
        self.await_statement(&session, session.query(sql, params).boxed(), extra_timeout).await
    }

    /// Runs several statements in one transaction. No other statement may be in flight.
    pub(super) async fn script(&self, sql: &str) -> Result<(), JobsError> {
        let session = self.session().await?;
        self.await_statement(
            &session,
            session.client.batch_execute(sql).boxed(),
            5 * OPERATION_TIMEOUT,
        )
        .await
    }

    /// Runs a statement that is not allowed in a transaction, where `set local` could lift the
    /// role's timeouts. If there are any, they are lifted for the session and reset in one pipeline:
    /// PgBouncer keeps a session for a client with pending queries, and closes it if that client dies.
    pub(super) async fn execute_without_timeouts(&self, sql: &str) -> Result<(), JobsError> {
        let session = self.session().await?;
        let client = &session.client;
        let run = async {
            let timeouts = format!("select from {TIMEOUT_SETTINGS} and setting <> '0'");
            if client.query_typed(&timeouts, &[]).await?.is_empty() {
                return client.batch_execute(sql).await;
            }
            // The sleep lets the rest of the pipeline reach the pooler.
            let disable = format!(
                "select set_config(name, '0', false) from {TIMEOUT_SETTINGS}; select pg_sleep(0.1)"
            );
            let reset = format!("select set_config(name, null, false) from {TIMEOUT_SETTINGS}");
            let pipeline = [&disable, sql, &reset].map(|sql| client.batch_execute(sql));
            futures_util::future::join_all(pipeline).await.into_iter().collect()
        };
        self.await_statement(&session, run.boxed(), INDEX_TIMEOUT).await
    }

    /// Records the result of an activity whose error is not returned to a caller.
    pub(super) fn record<T>(
        &self,
        activity: &'static str,
        result: &Result<T, impl std::fmt::Display>,
    ) {
        let Database { health, target, .. } = &*self.database;
        health.record(target.config.get_dbname().unwrap_or_default(), activity, result);
    }

    async fn session(&self) -> Result<Arc<Session>, JobsError> {
        let open = async {
            let mut handle = self.handle.lock().await;
            if let Some(SessionHandle { session, shared_until }) = &*handle
                && !session.client.is_closed()
                && shared_until.is_none_or(|until| Instant::now() < until)
            {
                return Ok(Arc::clone(session));
            }
            Ok(Arc::clone(&handle.insert(self.reconnect().boxed().await?).session))
        };
        let opened = timeout(OPERATION_TIMEOUT, open).await.unwrap_or_else(|_| {
            Err(format!(
                "{}: timed out after {OPERATION_TIMEOUT:?}",
                self.database.target.endpoints
            ))
        });
        opened.map_err(JobsError::Unreachable).inspect_err(|_| self.count_error())
    }

    /// If the server allows no further connection, for example because of the role's connection
    /// limit, shares one that is open.
    async fn reconnect(&self) -> Result<SessionHandle, String> {
        let opened = self.database.open().await;
        if self.is_dedicated {
            return opened.map(|session| SessionHandle { session, shared_until: None });
        }

        let handle = match &opened {
            Ok(session) => {
                self.database.share_session(session);
                SessionHandle { session: Arc::clone(session), shared_until: None }
            }
            Err(error) => {
                let session = self.database.least_used_session().ok_or_else(|| error.clone())?;
                self.count_error();
                SessionHandle {
                    session,
                    shared_until: Some(Instant::now() + SESSION_SHARING_DURATION),
                }
            }
        };
        self.record(OPEN_ALL_ACTIVITY, &opened);
        Ok(handle)
    }

    async fn await_statement<T>(
        &self,
        session: &Arc<Session>,
        statement: BoxFuture<'_, Result<T, Error>>,
        extra_timeout: Duration,
    ) -> Result<T, JobsError> {
        let limit = OPERATION_TIMEOUT + extra_timeout;
        let error = match timeout(limit, statement).await {
            Ok(Ok(output)) => return Ok(output),
            Ok(Err(error)) => JobsError::from_statement_error(&error),
            Err(_) => {
                // Cancel the statement: if it is blocked on a lock, it would otherwise tie up its
                // server connection.
                let cancel = session.transport.cancel(session.client.cancel_token());
                let cancel = timeout(OPERATION_TIMEOUT, cancel)
                    .map(|sent| sent.discard("the statement may have been applied"));
                self.database.node.runtime().spawn(cancel.boxed());
                JobsError::Unconfirmed(format!("timed out after {limit:.0?}"))
            }
        };
        self.count_error();

        let missing =
            [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN, SqlState::UNDEFINED_FUNCTION];
        if missing.into_iter().any(|state| error.has_code(state.code())) {
            self.notify_object_missing();
        }

        // After a failover, the former primary is read-only. A serialization failure means that the
        // default isolation level has changed.
        let reconnect_codes =
            [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::T_R_SERIALIZATION_FAILURE];
        let is_usable = matches!(&error, JobsError::Refused { code, .. }
            if reconnect_codes.iter().all(|state| state.code() != code));
        if !is_usable {
            session.io.abort();
            self.handle.lock().await.take_if(|handle| Arc::ptr_eq(&handle.session, session));
        }
        Err(error)
    }

    /// Resolves when a statement on any connection has named an object that does not exist.
    pub(super) async fn object_missing(&self) {
        self.database.object_missing.notified().await;
    }

    pub(super) fn notify_object_missing(&self) {
        self.database.object_missing.notify_one();
    }

    fn count_error(&self) {
        metrics::database_error(self.database.node.name());
    }
}
