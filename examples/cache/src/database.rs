//! The source of truth: the flags in Postgres.

use std::sync::Arc;

use nebula::Status;
use tokio::sync::Mutex;
use tokio_postgres::{Client, Error, NoTls};

/// The advisory lock lets servers start concurrently.
const SCHEMA: &str = "
    SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS flags (name text PRIMARY KEY, value text NOT NULL);";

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

    pub async fn store(&self, name: &str, value: &str) -> Result<(), Error> {
        let sql = "INSERT INTO flags VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = $2";
        self.client().await?.execute(sql, &[&name, &value]).await.map(drop)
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
