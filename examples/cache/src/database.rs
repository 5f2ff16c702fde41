//! The source of truth: the flags in Postgres.
//!
//! A write marks its row as pending until all caches have dropped the flag (a transactional outbox),
//! so an invalidation survives the crash of its writer.

use std::sync::Arc;

use nebula::Status;
use tokio::sync::Mutex;
use tokio_postgres::{Client, Error, NoTls};

/// The advisory lock lets servers start concurrently.
const SCHEMA: &str = "
    SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS flags (
        name text PRIMARY KEY,
        value text NOT NULL,
        version bigint NOT NULL DEFAULT 1,
        pending_since timestamptz DEFAULT now()
    );
    CREATE INDEX IF NOT EXISTS pending_flags ON flags (pending_since) WHERE pending_since IS NOT NULL;";

/// One write of a flag.
pub struct Change {
    pub name: String,
    version: i64,
}

#[derive(Clone)]
pub struct Database {
    url: String,
    /// A real program would use a connection pool.
    client: Arc<Mutex<Arc<Client>>>,
}

impl Database {
    pub async fn open(url: String) -> Result<Self, Error> {
        let client = connect(&url).await?;
        client.batch_execute(SCHEMA).await?;
        Ok(Self { url, client: Arc::new(Mutex::new(client)) })
    }

    /// This must read the primary, because a lagging replica would refill a cache with the old value.
    pub async fn load(&self, name: &str) -> Result<Option<String>, Error> {
        let sql = "SELECT value FROM flags WHERE name = $1";
        Ok(self.client().await?.query_opt(sql, &[&name]).await?.map(|row| row.get(0)))
    }

    pub async fn store(&self, name: String, value: &str) -> Result<Change, Error> {
        let sql = "INSERT INTO flags (name, value) VALUES ($1, $2)
                   ON CONFLICT (name) DO UPDATE
                   SET value = $2, version = flags.version + 1,
                       pending_since = coalesce(flags.pending_since, now())
                   RETURNING version";
        let row = self.client().await?.query_one(sql, &[&name, &value]).await?;
        Ok(Change { name, version: row.get(0) })
    }

    /// The oldest changes that have been pending for more than these seconds.
    pub async fn pending(&self, seconds: f64) -> Result<Vec<Change>, Error> {
        let sql = "SELECT name, version FROM flags
                   WHERE pending_since < now() - make_interval(secs => $1)
                   ORDER BY pending_since LIMIT 100";
        let rows = self.client().await?.query(sql, &[&seconds]).await?;
        Ok(rows.iter().map(|row| Change { name: row.get(0), version: row.get(1) }).collect())
    }

    /// A later write of the flag stays pending, because the invalidation may have preceded it.
    pub async fn mark_invalidated(&self, change: &Change) -> Result<(), Error> {
        let sql = "UPDATE flags SET pending_since = NULL WHERE name = $1 AND version = $2";
        self.client().await?.execute(sql, &[&change.name, &change.version]).await?;
        Ok(())
    }

    async fn client(&self) -> Result<Arc<Client>, Error> {
        let mut client = self.client.lock().await;
        if client.is_closed() {
            *client = connect(&self.url).await?;
        }
        Ok(Arc::clone(&client))
    }
}

async fn connect(url: &str) -> Result<Arc<Client>, Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(Arc::new(client))
}

/// An HTTP client gets a correlation id, and the log gets the error.
pub fn status(error: Error) -> Status {
    Status::internal_error(format!("cannot query the database: {error:?}")).internal()
}
