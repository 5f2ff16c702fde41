//! Connections to Postgres that are opened when they are needed, and again after a failure.
//!
//! Each statement is a transaction of its own and is not prepared under a name, so that it works
//! through a connection pooler.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula::Node;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{CancelToken, Client, Config, Error, Row, Socket};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{JobsError, with_cause};
use crate::metrics;

/// The time to connect, and for each statement.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The time to reach one host, unless the URL has `connect_timeout`.
const HOST_TIME_LIMIT: Duration = Duration::from_secs(3);

/// The parameters of a statement.
pub(crate) type Params<'a> = [(&'a (dyn ToSql + Sync), Type)];
/// A client, and the future that does its I/O.
type Opened = (Client, BoxFuture<'static, ()>);

/// A TLS connector of tokio-postgres, without its type.
pub(crate) trait Transport: Send + Sync {
    fn open<'a>(&self, config: &'a Config) -> BoxFuture<'a, Result<Opened, Error>>;
    fn cancel(&self, token: CancelToken) -> BoxFuture<'static, ()>;
}

impl<T> Transport for T
where
    T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
    T::Stream: Send,
    T::TlsConnect: Send,
    <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
{
    fn open<'a>(&self, config: &'a Config) -> BoxFuture<'a, Result<Opened, Error>> {
        let tls = self.clone();
        Box::pin(async move {
            let (client, io) = config.connect(tls).await?;
            // The next statement reports a failure.
            Ok((client, io.map(drop).boxed()))
        })
    }

    fn cancel(&self, token: CancelToken) -> BoxFuture<'static, ()> {
        let tls = self.clone();
        Box::pin(async move { drop(token.cancel_query(tls).await) })
    }
}

/// Where the database is, and how it is reached.
pub(crate) struct Database {
    node: Node,
    config: Config,
    transport: Box<dyn Transport>,
}

impl Database {
    pub(crate) fn new(
        node: &Node,
        url: &str,
        transport: Box<dyn Transport>,
    ) -> Result<Arc<Self>, JobsError> {
        let mut config: Config =
            url.parse().map_err(|error| JobsError::Invalid(with_cause(&error)))?;
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(HOST_TIME_LIMIT);
        }
        if config.get_application_name().is_none() {
            config.application_name("nebula-jobs");
        }
        Ok(Arc::new(Self { node: node.clone(), config, transport }))
    }

    pub(crate) fn connection(self: &Arc<Self>) -> Connection {
        Connection { database: Arc::clone(self), session: Mutex::new(None) }
    }

    async fn open(&self) -> Result<Session, Error> {
        let (client, io) = self.transport.open(&self.config).await?;
        let io = AbortOnDropHandle::new(self.node.runtime().spawn(io));
        // The turns of keys need statements that see what was committed while they waited for a lock.
        let isolation = "select set_config('default_transaction_isolation', 'read committed', false)
                         where current_setting('default_transaction_isolation') <> 'read committed'";
        client.batch_execute(isolation).await?;
        Ok(Session { client, io })
    }
}

struct Session {
    client: Client,
    io: AbortOnDropHandle<()>,
}

/// One connection. Concurrent statements are sent one behind the other.
pub(crate) struct Connection {
    database: Arc<Database>,
    session: Mutex<Option<Arc<Session>>>,
}

impl Connection {
    pub(crate) async fn query(
        &self,
        sql: &str,
        params: &Params<'_>,
    ) -> Result<Vec<Row>, JobsError> {
        let session = self.session().await?;
        self.finish(&session, session.client.query_typed(sql, params).boxed()).await
    }

    /// Runs several statements in one transaction.
    pub(crate) async fn script(&self, sql: &str) -> Result<(), JobsError> {
        let session = self.session().await?;
        self.finish(&session, session.client.batch_execute(sql).boxed()).await
    }

    async fn session(&self) -> Result<Arc<Session>, JobsError> {
        let open = async {
            let mut current = self.session.lock().await;
            if let Some(session) = current.as_ref().filter(|session| !session.client.is_closed()) {
                return Ok(Arc::clone(session));
            }
            let session = self.database.open().boxed().await.map_err(|error| with_cause(&error))?;
            Ok(Arc::clone(current.insert(Arc::new(session))))
        };
        let opened = timeout(TIME_LIMIT, open).await.unwrap_or_else(|_| Err(silence()));
        opened.map_err(JobsError::Unreachable).inspect_err(|_| self.count_error())
    }

    async fn finish<T>(
        &self,
        session: &Arc<Session>,
        statement: BoxFuture<'_, Result<T, Error>>,
    ) -> Result<T, JobsError> {
        let error = match timeout(TIME_LIMIT, statement).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => JobsError::of_statement(&error),
            Err(_) => {
                // A statement that waits for a lock would keep its connection of the server.
                let cancel = self.database.transport.cancel(session.client.cancel_token());
                self.database.node.runtime().spawn(timeout(TIME_LIMIT, cancel).map(drop).boxed());
                JobsError::Unconfirmed(silence())
            }
        };
        self.count_error();
        // After a failover, the former primary only reads.
        let is_usable = matches!(&error, JobsError::Refused { code, .. }
            if code != SqlState::READ_ONLY_SQL_TRANSACTION.code());
        if !is_usable {
            session.io.abort();
            self.session.lock().await.take_if(|current| Arc::ptr_eq(current, session));
        }
        Err(error)
    }

    fn count_error(&self) {
        metrics::database_error(self.database.node.name());
    }
}

fn silence() -> String {
    format!("it was silent for {TIME_LIMIT:?}")
}
