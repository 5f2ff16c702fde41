//! The same service on Postgres, where the confirmation mail is enqueued in the order's
//! transaction.

use std::error::Error;

use nebula::Node;
use nebula_jobs::Jobs;
use tokio::sync::{Mutex, MutexGuard};
use tokio_postgres::{Client, NoTls};

use crate::contract::{Order, OrderError, Orders};
use crate::mail::MailClient;

type Failure = Box<dyn Error + Send + Sync>;

/// The advisory lock lets servers start concurrently.
const SCHEMA: &str = "
    SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS orders (
        number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        request_id text NOT NULL UNIQUE,
        item text NOT NULL,
        count bigint NOT NULL,
        accepted boolean NOT NULL
    );
    CREATE TABLE IF NOT EXISTS stock (item text PRIMARY KEY, count bigint NOT NULL);
    INSERT INTO stock VALUES ('tea', 10) ON CONFLICT DO NOTHING;";

pub struct PostgresStore {
    url: String,
    /// A real program would use a connection pool.
    db: Mutex<Client>,
    jobs: Jobs,
    mail: MailClient,
}

impl Orders for PostgresStore {
    async fn place(&self, order: Order) -> Result<i64, OrderError> {
        self.try_place(&order).await.map_err(|error| OrderError::Database(error.to_string()))?
    }

    async fn stock(&self, item: String) -> Result<u32, OrderError> {
        self.try_stock(&item).await.map_err(|error| OrderError::Database(error.to_string()))
    }
}

impl PostgresStore {
    pub async fn open(node: &Node, url: &str, jobs: Jobs) -> Result<Self, Failure> {
        let db = connect(url).await?;
        db.batch_execute(SCHEMA).await?;
        Ok(Self { url: url.to_owned(), db: Mutex::new(db), jobs, mail: MailClient::new(node) })
    }

    /// Commits the request id, the effect and the mail job in one transaction, so a crash leaves
    /// all or none of them.
    async fn try_place(&self, order: &Order) -> Result<Result<i64, OrderError>, Failure> {
        let (Order { request_id, item, .. }, count) = (order, i64::from(order.count));
        let answer =
            |number, accepted| if accepted { Ok(number) } else { Err(OrderError::SoldOut) };
        let mut db = self.db().await?;
        let tx = db.transaction().await?;
        // A concurrent attempt with the same id waits here until this transaction finishes.
        tx.execute("SELECT pg_advisory_xact_lock(hashtext($1))", &[request_id]).await?;
        let earlier =
            "SELECT item = $2 AND count = $3, number, accepted FROM orders WHERE request_id = $1";
        if let Some(row) = tx.query_opt(earlier, &[request_id, item, &count]).await? {
            return Ok(if row.get(0) {
                answer(row.get(1), row.get(2))
            } else {
                Err(OrderError::IdTaken)
            });
        }

        let take = "UPDATE stock SET count = count - $2 WHERE item = $1 AND count >= $2";
        let accepted = tx.execute(take, &[item, &count]).await? == 1;
        let insert =
            "INSERT INTO orders (request_id, item, count, accepted) VALUES ($1, $2, $3, $4)
                      RETURNING number";
        let number = tx.query_one(insert, &[request_id, item, &count, &accepted]).await?.get(0);
        if accepted {
            self.jobs.add(self.mail.confirm(number, item.clone(), order.count)).within(&tx).await?;
        }
        tx.commit().await?;
        Ok(answer(number, accepted))
    }

    async fn try_stock(&self, item: &str) -> Result<u32, Failure> {
        let sql = "SELECT count FROM stock WHERE item = $1";
        let row = self.db().await?.query_opt(sql, &[&item]).await?;
        Ok(row.map_or(0, |row| row.get::<_, i64>(0)).try_into()?)
    }

    async fn db(&self) -> Result<MutexGuard<'_, Client>, Failure> {
        let mut db = self.db.lock().await;
        if db.is_closed() {
            *db = connect(&self.url).await?;
        }
        Ok(db)
    }
}

async fn connect(url: &str) -> Result<Client, Failure> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
