//! Charges and invoices in SQLite. Each transaction first checks the lock's fencing token.

use std::path::Path;

use rusqlite::{Connection, OptionalExtension as _, Transaction, TransactionBehavior};

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS charges (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        customer TEXT NOT NULL,
        day TEXT NOT NULL,
        cents INTEGER NOT NULL,
        invoice INTEGER
    );
    CREATE TABLE IF NOT EXISTS invoices (
        number INTEGER PRIMARY KEY,
        customer TEXT NOT NULL,
        cents INTEGER NOT NULL,
        node TEXT NOT NULL,
        token INTEGER NOT NULL
    );
    CREATE TABLE IF NOT EXISTS lock_tokens (lock TEXT PRIMARY KEY, token INTEGER NOT NULL);
    INSERT OR IGNORE INTO lock_tokens VALUES ('invoices', 0);";

/// Creates any missing tables.
pub fn create(path: &Path) -> rusqlite::Result<()> {
    Connection::open(path)?.execute_batch(SCHEMA)
}

/// A database connection for one lock holder.
pub struct Books {
    db: Connection,
    node: String,
    token: i64,
}

/// An invoice that has not been written yet.
pub struct Draft {
    customer: String,
    cents: i64,
    /// The invoice excludes charges that arrive after the draft, or become due at midnight.
    last_charge: i64,
    last_day: String,
}

#[derive(Debug, thiserror::Error)]
pub enum BooksError {
    #[error("stale fencing token: another node has taken over the invoices")]
    StaleToken,
    #[error("database error: {0}")]
    Database(#[from] rusqlite::Error),
    #[error("blocking task failed: {0}")]
    Step(#[from] tokio::task::JoinError),
}

impl Books {
    pub fn open(path: &Path, node: String, token: u64) -> Result<Self, BooksError> {
        // The cast is lossless, because tokens are below 2⁶³.
        Ok(Self { db: Connection::open(path)?, node, token: token.cast_signed() })
    }

    /// Sums the due charges of one customer. Stores the fencing token even though it only reads:
    /// otherwise the previous lock holder could still bill charges that this holder has just read
    /// as unbilled.
    pub fn next_draft(&mut self) -> Result<Option<Draft>, BooksError> {
        let tx = begin(&mut self.db, self.token)?;
        let draft = tx.query_row(
            "SELECT customer, sum(cents), max(id), max(day) FROM charges
             WHERE invoice IS NULL AND day < date('now') GROUP BY customer LIMIT 1",
            [],
            |row| {
                let (customer, cents) = (row.get(0)?, row.get(1)?);
                Ok(Draft { customer, cents, last_charge: row.get(2)?, last_day: row.get(3)? })
            },
        );
        let draft = draft.optional()?;
        tx.commit()?;
        Ok(draft)
    }

    /// Writes the invoice, marks its charges as billed, and returns its number.
    pub fn write(&mut self, draft: &Draft) -> Result<i64, BooksError> {
        let tx = begin(&mut self.db, self.token)?;
        tx.execute(
            "INSERT INTO invoices (customer, cents, node, token) VALUES (?1, ?2, ?3, ?4)",
            (&draft.customer, draft.cents, &self.node, self.token),
        )?;
        let number = tx.last_insert_rowid();
        tx.execute(
            "UPDATE charges SET invoice = ?1
             WHERE invoice IS NULL AND customer = ?2 AND id <= ?3 AND day <= ?4",
            (number, &draft.customer, draft.last_charge, &draft.last_day),
        )?;
        tx.commit()?;
        Ok(number)
    }
}

/// Begins a transaction, unless the database has seen a higher fencing token.
fn begin(db: &mut Connection, token: i64) -> Result<Transaction<'_>, BooksError> {
    let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let claim = "UPDATE lock_tokens SET token = ?1 WHERE lock = 'invoices' AND token <= ?1";
    if tx.execute(claim, [token])? == 0 { Err(BooksError::StaleToken) } else { Ok(tx) }
}
