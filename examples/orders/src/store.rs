//! The service: orders and stock in SQLite.

use std::path::Path;
use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension as _, TransactionBehavior};
use tokio::sync::Mutex;

use crate::contract::{Order, OrderError, Orders};

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS orders (
        number INTEGER PRIMARY KEY,
        request_id TEXT NOT NULL UNIQUE,
        item TEXT NOT NULL,
        count INTEGER NOT NULL,
        accepted INTEGER NOT NULL
    );
    CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, count INTEGER NOT NULL);
    INSERT OR IGNORE INTO stock VALUES ('tea', 10);";

#[derive(Clone)]
pub struct Store {
    db: Arc<Mutex<Connection>>,
}

impl Orders for Store {
    async fn place(&self, order: Order) -> Result<i64, OrderError> {
        self.query(move |db| place(db, &order)).await?
    }

    async fn stock(&self, item: String) -> Result<u32, OrderError> {
        let sql = "SELECT coalesce(sum(count), 0) FROM stock WHERE item = ?1";
        self.query(move |db| db.query_row(sql, [item], |row| row.get(0))).await
    }
}

/// Commits the request id and the effect in one transaction, so a crash leaves both or neither.
fn place(db: &mut Connection, order: &Order) -> rusqlite::Result<Result<i64, OrderError>> {
    let Order { request_id, item, count } = order;
    let answer = |number, accepted| if accepted { Ok(number) } else { Err(OrderError::SoldOut) };
    let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let earlier = tx.query_row(
        "SELECT item = ?2 AND count = ?3, number, accepted FROM orders WHERE request_id = ?1",
        (request_id, item, count),
        |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)),
    );
    if let Some((is_same, number, accepted)) = earlier.optional()? {
        return Ok(if is_same { answer(number, accepted) } else { Err(OrderError::IdTaken) });
    }

    let take = "UPDATE stock SET count = count - ?2 WHERE item = ?1 AND count >= ?2";
    let accepted = tx.execute(take, (item, count))? == 1;
    // Rejections are stored too, or a delayed attempt could succeed after the caller saw a
    // rejection.
    tx.execute(
        "INSERT INTO orders (request_id, item, count, accepted) VALUES (?1, ?2, ?3, ?4)",
        (request_id, item, count, accepted),
    )?;
    let number = tx.last_insert_rowid();
    tx.commit()?;
    Ok(answer(number, accepted))
}

impl Store {
    pub fn open(path: impl AsRef<Path>) -> rusqlite::Result<Self> {
        let db = Connection::open(path)?;
        db.execute_batch(SCHEMA)?;
        Ok(Self { db: Arc::new(Mutex::new(db)) })
    }

    /// SQLite calls block, so queries must not run on the node's async worker threads.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, OrderError> {
        let mut db = Arc::clone(&self.db).lock_owned().await;
        let result = tokio::task::spawn_blocking(move || query(&mut db)).await;
        result.expect("the query panicked").map_err(|e| OrderError::Database(e.to_string()))
    }
}
