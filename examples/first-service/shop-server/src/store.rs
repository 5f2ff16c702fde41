//! The service implementation, which stores users in SQLite.

use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension as _};
use shop_api::{User, UserError, Users};
use tokio::sync::Mutex;

pub struct Store {
    db: Arc<Mutex<Connection>>,
}

impl Users for Store {
    async fn add(&self, name: String) -> Result<User, UserError> {
        self.query(move |db| {
            db.execute("INSERT INTO users (name) VALUES (?1)", [&name])?;
            Ok(User { id: db.last_insert_rowid(), name })
        })
        .await
    }

    async fn find(&self, id: i64) -> Result<User, UserError> {
        let sql = "SELECT name FROM users WHERE id = ?1";
        let name = self.query(move |db| db.query_row(sql, [id], |row| row.get(0)).optional());
        Ok(User { id, name: name.await?.ok_or(UserError::NotFound(id))? })
    }
}

impl Store {
    pub fn open(path: &str) -> rusqlite::Result<Self> {
        let db = Connection::open(path)?;
        db.execute_batch(
            "CREATE TABLE IF NOT EXISTS users (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
        )?;
        Ok(Self { db: Arc::new(Mutex::new(db)) })
    }

    /// SQLite blocks, so queries must not run on the node's threads.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, UserError> {
        let db = Arc::clone(&self.db).lock_owned().await;
        let result = tokio::task::spawn_blocking(move || query(&db)).await;
        result.expect("the query panicked").map_err(|e| UserError::Database(e.to_string()))
    }
}
