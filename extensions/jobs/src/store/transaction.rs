//! An application's transaction, in which jobs can be enqueued.

use std::fmt;

use crate::error::JobsError;
use crate::store::Store;
use crate::store::postgres::insert::Executor;
use crate::store::types::{Inserted, NewJob, TransactionId};

/// An application's database transaction, for [`AddJob::within`](crate::AddJob::within).
///
/// | library | write |
/// |---|---|
/// | tokio-postgres | `.within(&transaction)`; `&*transaction` for that of a pool such as deadpool |
/// | sqlx, with the feature `sqlx` | `.within(&mut transaction)`, or a `&mut PgConnection` |
/// | `testing::MemoryStore` | `.within(&transaction)`, with the result of its `begin` |
pub struct Transaction<'a>(pub(crate) Driver<'a>);

pub(crate) enum Driver<'a> {
    TokioPostgres(&'a tokio_postgres::Client),
    #[cfg(feature = "sqlx")]
    Sqlx(&'a mut sqlx::PgConnection),
    #[cfg(feature = "testing")]
    Memory(&'a super::memory::SharedTable, TransactionId),
}

impl Transaction<'_> {
    pub(crate) async fn insert(
        self,
        store: &Store,
        jobs: &[&NewJob],
    ) -> Result<(Vec<Inserted>, TransactionId), JobsError> {
        match (store, self.0) {
            (Store::Postgres(store), Driver::TokioPostgres(client)) => {
                store.insert_on(Executor::Client(client), jobs, None).await
            }
            #[cfg(feature = "sqlx")]
            (Store::Postgres(store), Driver::Sqlx(connection)) => {
                store.insert_on(Executor::Sqlx(connection), jobs, None).await
            }
            #[cfg(feature = "testing")]
            (Store::Memory(table), Driver::Memory(owner, id))
                if std::sync::Arc::ptr_eq(table, owner) =>
            {
                Ok((table.lock().stage(id, jobs)?, id))
            }
            #[cfg(feature = "testing")]
            _ => Err(JobsError::Invalid(
                "the transaction does not belong to the queue's store; for a queue in memory, \
                 use `MemoryStore::begin`"
                    .into(),
            )),
        }
    }
}

impl<'a> From<&'a tokio_postgres::Transaction<'_>> for Transaction<'a> {
    fn from(transaction: &'a tokio_postgres::Transaction<'_>) -> Self {
        transaction.client().into()
    }
}

/// For a client on which the application has started a transaction manually, with `begin`.
impl<'a> From<&'a tokio_postgres::Client> for Transaction<'a> {
    fn from(client: &'a tokio_postgres::Client) -> Self {
        Self(Driver::TokioPostgres(client))
    }
}

#[cfg(feature = "sqlx")]
impl<'a> From<&'a mut sqlx::Transaction<'_, sqlx::Postgres>> for Transaction<'a> {
    fn from(transaction: &'a mut sqlx::Transaction<'_, sqlx::Postgres>) -> Self {
        Self(Driver::Sqlx(transaction))
    }
}

#[cfg(feature = "sqlx")]
impl<'a> From<&'a mut sqlx::PgConnection> for Transaction<'a> {
    fn from(connection: &'a mut sqlx::PgConnection) -> Self {
        Self(Driver::Sqlx(connection))
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
