//! Nightly invoices on one of three nodes: see `README.md`.

pub mod books;

use std::path::PathBuf;

use nebula::lock::FencingToken;
use tokio::task::spawn_blocking;

use crate::books::{Books, BooksError};

/// One run of the job: an invoice for each customer with open charges of days that have ended.
///
/// If the node loses the lock, this is dropped at an await. The step that is under way goes on in
/// its thread, and only the token keeps it from doing harm.
pub async fn bill(path: PathBuf, node: String, token: FencingToken) -> Result<(), BooksError> {
    let mut books = blocking(move || Books::open(&path, node, token.get())).await?;
    loop {
        let number;
        (books, number) = blocking(move || {
            // Slow work, such as asking for tax rates, belongs between these two transactions.
            let number = books.next_draft()?.map(|draft| books.write(&draft)).transpose()?;
            Ok((books, number))
        })
        .await?;
        let Some(number) = number else { return Ok(()) };
        tracing::info!(number, "an invoice is written");
    }
}

/// SQLite blocks its thread, and the node needs its own to keep the lock.
async fn blocking<T: Send + 'static>(
    step: impl FnOnce() -> Result<T, BooksError> + Send + 'static,
) -> Result<T, BooksError> {
    spawn_blocking(step).await?
}
