//! Nightly invoices on one of three nodes: see `README.md`.

pub mod books;

use std::path::PathBuf;

use nebula::lock::FencingToken;
use tokio::task::spawn_blocking;

use crate::books::{Books, BooksError};

/// One run of the job: writes an invoice for each customer with open charges from past days.
///
/// If the node loses the lock, this future is dropped at an await point. The step in flight keeps
/// running on its thread, and only the fencing token keeps it from doing harm.
pub async fn bill(path: PathBuf, node: String, token: FencingToken) -> Result<(), BooksError> {
    let mut books = blocking(move || Books::open(&path, node, token.get())).await?;
    loop {
        let number;
        (books, number) = blocking(move || {
            // Slow work, such as fetching tax rates, belongs between these two transactions.
            let number = books.next_draft()?.map(|draft| books.write(&draft)).transpose()?;
            Ok((books, number))
        })
        .await?;
        let Some(number) = number else { return Ok(()) };
        tracing::info!(number, "invoice written");
    }
}

/// Runs `step` on a blocking thread: SQLite blocks, and the node needs its own threads to renew the
/// lock's lease.
async fn blocking<T: Send + 'static>(
    step: impl FnOnce() -> Result<T, BooksError> + Send + 'static,
) -> Result<T, BooksError> {
    spawn_blocking(step).await?
}
