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
pub struct Transaction<'a>(Executor<'a>);

impl Transaction<'_> {
    pub(crate) async fn insert(
        self,
        store: &Store,
        jobs: &[&NewJob],
    ) -> Result<(Vec<Inserted>, TransactionId), JobsError> {
        let Some(store) = store.postgres() else {
            let message = "cannot use `within` with a queue in memory; test with Postgres";
            return Err(JobsError::Invalid(message.into()));
        };
        store.insert_on(self.0, jobs, None).await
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
        Self(Executor::Client(client))
    }
}

#[cfg(feature = "sqlx")]
impl<'a> From<&'a mut sqlx::Transaction<'_, sqlx::Postgres>> for Transaction<'a> {
    fn from(transaction: &'a mut sqlx::Transaction<'_, sqlx::Postgres>) -> Self {
        Self(Executor::Sqlx(transaction))
    }
}

#[cfg(feature = "sqlx")]
impl<'a> From<&'a mut sqlx::PgConnection> for Transaction<'a> {
    fn from(connection: &'a mut sqlx::PgConnection) -> Self {
        Self(Executor::Sqlx(connection))
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
