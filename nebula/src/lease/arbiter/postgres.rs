//! Postgres as the arbiter: one row per lease in the table `nebula_leases`.
//!
//! All leases of a node share one connection. Statements are unnamed and leave no session state, so
//! they work through a connection pooler.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use nebula_util::sync::Mutex;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};
use tokio_util::task::AbortOnDropHandle;

use super::Arbiter;
use crate::contract::error::{Error, Result};
use crate::postgres::{Target, with_cause};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The advisory lock lets nodes start concurrently. Its key is "nebula" in ASCII.
const CREATE_TABLE: &str = "select pg_advisory_xact_lock(x'6e6562756c61'::bigint);
    create table if not exists nebula_leases (name text primary key, view bytea not null)";
const READ: &str = "select (select view from nebula_leases where name = $1), pg_is_in_recovery()";
// The server may be configured to acknowledge commits that it has not flushed.
const INSERT: &str = "insert into nebula_leases values ($1, $2) on conflict do nothing
    returning case when current_setting('synchronous_commit') = 'off'
        then set_config('synchronous_commit', 'on', true) end";
const UPDATE: &str = "update nebula_leases set view = $2 where name = $1 and view = $3
    returning case when current_setting('synchronous_commit') = 'off'
        then set_config('synchronous_commit', 'on', true) end";

struct Session {
    client: Client,
    _io: AbortOnDropHandle<()>,
}

/// Connecting may take longer than one request, so the next one continues it.
type Connection = Shared<BoxFuture<'static, Result<Arc<Session>, String>>>;

pub(super) struct Postgres {
    target: Arc<Target>,
    connection: Mutex<Option<Connection>>,
}

impl Postgres {
    pub(super) fn new(url: &str) -> Result<Self> {
        let target = Target::from_url(url, "nebula", None);
        let target = target.map_err(|error| Error::msg(format!("invalid `arbiter`: {error}")))?;
        Ok(Self { target: Arc::new(target), connection: Mutex::default() })
    }

    fn connect(&self) -> Connection {
        let target = Arc::clone(&self.target);
        let connect = async move {
            let opened = timeout(CONNECT_TIMEOUT, target.connect(None)).await;
            let opened = opened.map_err(|_| format!("{}: timed out", target.endpoints))??;
            let _io = AbortOnDropHandle::new(tokio::spawn(opened.io));
            Ok(Arc::new(Session { client: opened.client, _io }))
        };
        connect.boxed().shared()
    }

    async fn query(&self, sql: &str, params: &[(&(dyn ToSql + Sync), Type)]) -> Result<Vec<Row>> {
        let connection = self.connection.lock().get_or_insert_with(|| self.connect()).clone();
        let session = connection.clone().await;

        // After an error or a timeout, the server may be gone or may have become a standby.
        let disconnect = DropGuard::new(connection, |failed| {
            self.connection.lock().take_if(|current| current.ptr_eq(&failed));
        });
        let client = &session.map_err(Error::msg)?.client;
        let mut rows = client.query_typed(sql, params).await;
        if rows.as_ref().is_err_and(|error| error.code() == Some(&SqlState::UNDEFINED_TABLE)) {
            client.batch_execute(CREATE_TABLE).await.map_err(|error| self.describe(&error))?;
            rows = client.query_typed(sql, params).await;
        }

        let rows = rows.map_err(|error| self.describe(&error))?;
        drop(DropGuard::dismiss(disconnect));
        Ok(rows)
    }

    fn describe(&self, error: &tokio_postgres::Error) -> Error {
        Error::msg(format!("{}: {}", self.target.endpoints, with_cause(error)))
    }
}

impl Arbiter for Postgres {
    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let rows = self.query(READ, &[(&name, Type::TEXT)]).await?;
        let row = rows.first().ok_or_else(|| Error::msg("the server has returned no row"))?;

        // A standby may lag, and would extend a lease that the primary has given away.
        if row.try_get(1).map_err(|error| self.describe(&error))? {
            self.connection.lock().take();
            let server = &self.target.endpoints;
            return Err(Error::msg(format!("{server} is a standby; connect to the primary")));
        }
        row.try_get(0).map_err(|error| self.describe(&error))
    }

    async fn swap(&self, name: &str, current: Option<&[u8]>, new: &[u8]) -> Result<bool> {
        let rows = match current {
            None => self.query(INSERT, &[(&name, Type::TEXT), (&new, Type::BYTEA)]).await?,
            Some(current) => {
                let params: [(&(dyn ToSql + Sync), _); _] =
                    [(&name, Type::TEXT), (&new, Type::BYTEA), (&current, Type::BYTEA)];
                self.query(UPDATE, &params).await?
            }
        };
        Ok(!rows.is_empty())
    }
}
