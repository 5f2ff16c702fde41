//! Postgres connections that connect lazily and reconnect after a failure.
//!
//! Each statement runs in its own transaction, and named prepared statements are not used, so that
//! connection poolers work.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula::Node;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_postgres::config::Host;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{CancelToken, Client, Config, Error, Row, Socket};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{JobsError, with_cause};
use crate::metrics;

/// Timeout for connecting, and for each statement.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Connect timeout per host, unless the URL sets `connect_timeout`.
const HOST_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Idle time before a TCP keepalive, unless the URL sets `keepalives_idle`. Firewalls drop idle
/// connections long before the driver's default of two hours, and a lease would expire while its
/// renewal hangs.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// The parameters of a statement.
pub(crate) type Params<'a> = [(&'a (dyn ToSql + Sync), Type)];
/// A client, and the future that drives its I/O.
type Opened = (Client, BoxFuture<'static, ()>);

/// A type-erased tokio-postgres TLS connector.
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
            // Ignore a connection error here, because the next statement reports it.
            Ok((client, io.map(drop).boxed()))
        })
    }

    fn cancel(&self, token: CancelToken) -> BoxFuture<'static, ()> {
        let tls = self.clone();
        Box::pin(async move { drop(token.cancel_query(tls).await) })
    }
}

/// The address and transport of the database.
pub(crate) struct Database {
    node: Node,
    config: Config,
    /// The hosts and ports, for error messages.
    place: String,
    transport: Box<dyn Transport>,
}

impl Database {
    pub(crate) fn new(
        node: &Node,
        url: &str,
        transport: Box<dyn Transport>,
    ) -> Result<Arc<Self>, JobsError> {
        let config = parse_config(url)?;
        let place = format_hosts(url, &config);
        Ok(Arc::new(Self { node: node.clone(), config, place, transport }))
    }

    pub(crate) fn connection(self: &Arc<Self>) -> Connection {
        Connection { database: Arc::clone(self), session: Mutex::new(None) }
    }

    async fn open(&self) -> Result<Session, Error> {
        let (client, io) = self.transport.open(&self.config).await?;
        let io = AbortOnDropHandle::new(self.node.runtime().spawn(io));
        // Per-key ordering requires that a statement sees what was committed while it waited for a
        // lock.
        let isolation = "select set_config('default_transaction_isolation', 'read committed', false)
                         where current_setting('default_transaction_isolation') <> 'read committed'";
        client.batch_execute(isolation).await?;
        Ok(Session { client, io })
    }
}

fn parse_config(url: &str) -> Result<Config, JobsError> {
    let mut config: Config = url.parse().map_err(|error| {
        // The driver parses a URL with another scheme as an option name and echoes it in the error,
        // password included.
        let text = Some(with_cause(&error)).filter(|text| !text.contains(['/', '@']));
        let text = text.as_deref().unwrap_or("invalid connection string");
        JobsError::Invalid(format!("{text}; expected `postgres://user:password@host/database`"))
    })?;
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(HOST_CONNECT_TIMEOUT);
    }
    if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
        config.keepalives_idle(KEEPALIVE);
    }
    if config.get_application_name().is_none() {
        config.application_name("nebula-jobs");
    }
    Ok(config)
}

/// Formats the hosts and ports, such as `db-1:5432, db-2:5432`.
fn format_hosts(url: &str, config: &Config) -> String {
    let name = |host: &Host| match host {
        Host::Tcp(name) if name.contains(':') => format!("[{name}]"),
        Host::Tcp(name) => name.clone(),
        #[cfg(unix)]
        Host::Unix(folder) => folder.display().to_string(),
    };
    let ports = config.get_ports();
    let places = config.get_hosts().iter().enumerate().map(|(at, host)| {
        format!("{}:{}", name(host), ports.get(at).or(ports.first()).unwrap_or(&5432))
    });
    // If a password contains `@`, the driver parses the rest of it as the host.
    match config.get_hosts().is_empty() || url.matches('@').count() > 1 {
        true => "the server".to_owned(),
        false => Vec::from_iter(places).join(", "),
    }
}

struct Session {
    client: Client,
    io: AbortOnDropHandle<()>,
}

/// A single connection. Concurrent statements are pipelined.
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
        let place = &self.database.place;
        let failed = |error: Error| match error.as_db_error() {
            Some(refusal) => format!("{place} rejected the connection: {}", refusal.message()),
            None => format!("{place}: {}", with_cause(&error)),
        };
        let open = async {
            let mut current = self.session.lock().await;
            if let Some(session) = current.as_ref().filter(|session| !session.client.is_closed()) {
                return Ok(Arc::clone(session));
            }
            let session = self.database.open().boxed().await.map_err(failed)?;
            Ok(Arc::clone(current.insert(Arc::new(session))))
        };
        let opened = timeout(OPERATION_TIMEOUT, open)
            .await
            .unwrap_or_else(|_| Err(format!("{place}: {}", timeout_message())));
        opened.map_err(JobsError::Unreachable).inspect_err(|_| self.count_error())
    }

    async fn finish<T>(
        &self,
        session: &Arc<Session>,
        statement: BoxFuture<'_, Result<T, Error>>,
    ) -> Result<T, JobsError> {
        let error = match timeout(OPERATION_TIMEOUT, statement).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => JobsError::from_statement_error(&error),
            Err(_) => {
                // Cancel the statement: if it is blocked on a lock, it would otherwise tie up its
                // server connection.
                let cancel = self.database.transport.cancel(session.client.cancel_token());
                self.database
                    .node
                    .runtime()
                    .spawn(timeout(OPERATION_TIMEOUT, cancel).map(drop).boxed());
                JobsError::Unconfirmed(timeout_message())
            }
        };
        self.count_error();
        // Also reconnect on a read-only error: after a failover, the former primary is read-only.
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

fn timeout_message() -> String {
    format!("timed out after {OPERATION_TIMEOUT:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_has_no_password_when_the_url_is_invalid() {
        let error = |url: &str| parse_config(url).unwrap_err().to_string();
        for start in ["postgresql+psycopg", "jdbc:postgresql", "\"postgres", " postgres"] {
            let error = error(&format!("{start}://shop:secret@db/shop?sslmode=require"));
            assert!(!error.contains("secret"), "{error}");
        }
        assert!(error("postgres://shop:secret@db/shop?pool_size=4").contains("`pool_size`"));
    }

    #[test]
    fn keepalive_begins_after_a_minute_unless_the_url_sets_it() {
        let seconds = |url| parse_config(url).unwrap().get_keepalives_idle().as_secs();
        assert_eq!(["host=db", "host=db keepalives_idle=5"].map(seconds), [60, 5]);
    }
}
