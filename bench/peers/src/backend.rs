//! What the handlers of all candidates do.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use harness::Failure;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_postgres::{NoTls, Statement};

use crate::messages::{Item, Work};
use crate::workloads::BURST_CASTS;

/// Creates the table that [`Backend::select`] reads.
pub const SCHEMA: &str = "create table items (id int8 primary key, name text); \
    insert into items select n, 'item number ' || n from generate_series(0, 9999) n";

#[derive(Clone)]
pub struct Backend(Arc<State>);

struct State {
    driver: mpsc::UnboundedSender<oneshot::Sender<()>>,
    database: Option<(tokio_postgres::Client, Statement)>,
    casts: AtomicUsize,
    burst_handled: Notify,
}

impl Backend {
    /// Starts the task that handlers await, and connects to Postgres if there is a URL.
    ///
    /// # Errors
    /// Postgres is unreachable, or lacks the [`SCHEMA`].
    pub fn start(postgres: Option<String>) -> BoxFuture<'static, Result<Self, Failure>> {
        Box::pin(async {
            let (driver, mut requests) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
            tokio::spawn(async move {
                while let Some(reply) = requests.recv().await {
                    // The handler may have been cancelled.
                    let _ = reply.send(());
                }
            });
            let mut database = None;
            if let Some(url) = postgres {
                let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
                tokio::spawn(connection);
                let statement = client.prepare("select name from items where id = $1").await?;
                database = Some((client, statement));
            }
            let state = State {
                driver,
                database,
                casts: AtomicUsize::new(0),
                burst_handled: Notify::new(),
            };
            Ok(Self(Arc::new(state)))
        })
    }

    /// Returns the value after a round trip to another task, as to a database driver.
    pub async fn echo<T>(&self, value: T) -> T {
        let (reply, replied) = oneshot::channel();
        // Both fail only while the runtime shuts down.
        let _ = self.0.driver.send(reply);
        let _ = replied.await;
        value
    }

    /// Counts a cast as handled.
    pub fn count_cast(&self) {
        if (self.0.casts.fetch_add(1, Relaxed) + 1).is_multiple_of(BURST_CASTS) {
            self.0.burst_handled.notify_one();
        }
    }

    /// Waits until a whole burst of casts is handled, so never returns if a cast was lost.
    pub async fn burst_handled(&self) {
        self.0.burst_handled.notified().await;
    }

    /// Occupies the thread before or after the round trip.
    pub async fn work(&self, work: Work) -> Work {
        let occupy = || {
            let (began, time) = (Instant::now(), Duration::from_micros(work.micros));
            if work.blocks {
                std::thread::sleep(time);
            }
            while began.elapsed() < time {}
        };
        if !work.is_after_await {
            occupy();
        }
        self.echo(()).await;
        if work.is_after_await {
            occupy();
        }
        work
    }

    /// Reads the item's name by its primary key, on one pipelined connection.
    ///
    /// # Errors
    /// There is no database, or the query fails.
    pub async fn select(&self, item: Item) -> Result<Item, String> {
        let (client, statement) = self.0.database.as_ref().ok_or("no database")?;
        let row = client.query_one(statement, &[&item.id.cast_signed()]).await;
        Ok(Item { name: row.map_err(|error| error.to_string())?.get(0), ..item })
    }
}
