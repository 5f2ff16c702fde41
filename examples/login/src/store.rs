//! The boards in Postgres.

use tokio::sync::{Mutex, MutexGuard};
use tokio_postgres::{Client, NoTls, Row, Transaction};

use crate::board::{Contents, Post};

pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The advisory lock lets servers start concurrently. If a board has two actors during a partition,
/// the primary key of `posts` rejects the stale one.
const SCHEMA: &str = "
    SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS posts (
        board text,
        number bigint,
        id text NOT NULL,
        author text NOT NULL,
        text text NOT NULL,
        PRIMARY KEY (board, number)
    );
    CREATE TABLE IF NOT EXISTS counts (board text PRIMARY KEY, words bigint NOT NULL);";

pub struct Store {
    url: String,
    /// A real program would use a connection pool.
    db: Mutex<Client>,
}

impl Store {
    pub async fn open(url: &str) -> Result<Self, Failure> {
        let db = connect(url).await?;
        db.batch_execute(SCHEMA).await?;
        Ok(Self { url: url.to_owned(), db: Mutex::new(db) })
    }

    pub async fn connection(&self) -> Result<MutexGuard<'_, Client>, Failure> {
        let mut db = self.db.lock().await;
        if db.is_closed() {
            *db = connect(&self.url).await?;
        }
        Ok(db)
    }

    pub async fn load(&self, board: &str) -> Result<Contents, Failure> {
        let db = self.connection().await?;
        let sql = "SELECT number, id, author, text FROM posts WHERE board = $1 ORDER BY number";
        let post = |row: Row| Post {
            number: row.get(0),
            id: row.get(1),
            author: row.get(2),
            text: row.get(3),
        };
        let posts = db.query(sql, &[&board]).await?.into_iter().map(post).collect();
        let words = db.query_opt("SELECT words FROM counts WHERE board = $1", &[&board]).await?;
        Ok(Contents { posts, words: words.map_or(0, |row| row.get(0)) })
    }

    pub async fn insert(db: &Transaction<'_>, board: &str, post: &Post) -> Result<(), Failure> {
        let sql = "INSERT INTO posts VALUES ($1, $2, $3, $4, $5)";
        db.execute(sql, &[&board, &post.number, &post.id, &post.author, &post.text]).await?;
        Ok(())
    }

    pub async fn save_words(&self, board: &str, words: i64) -> Result<(), Failure> {
        let sql = "INSERT INTO counts VALUES ($1, $2)
                   ON CONFLICT (board) DO UPDATE SET words = greatest(counts.words, $2)";
        self.connection().await?.execute(sql, &[&board, &words]).await?;
        Ok(())
    }
}

async fn connect(url: &str) -> Result<Client, Failure> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
