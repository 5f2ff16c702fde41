//! Errors of queue operations.

use nebula::ServiceError;
use nebula::call::StoreError;
use tokio_postgres::error::Severity;

/// An error from a queue operation. The operation had no effect, unless the error is
/// [`Unconfirmed`](Self::Unconfirmed).
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum JobsError {
    /// The call or an option is invalid. Retrying does not help.
    #[error("{0}")]
    Invalid(String),
    /// The database is unreachable or rejected the connection. The next operation reconnects.
    #[error("cannot connect to the database: {0}")]
    Unreachable(String),
    /// The database rejected the statement, for example because its disk is full.
    #[error("the database rejected the statement: {message}")]
    Refused {
        /// The SQLSTATE, such as `40001` for a transaction that must be retried.
        code: String,
        /// The database's error message.
        message: String,
    },
    /// The statement was sent, but no response arrived. The job may have been stored, or the change
    /// applied.
    #[error("no response from the database, so the statement may have been applied: {0}")]
    Unconfirmed(String),
    /// A newer release has migrated the table to a format that this release cannot use.
    #[error(
        "table `nebula_jobs` requires format {0}, which this release does not support; \
         upgrade the program"
    )]
    LaterFormat(i32),
    /// The runner cannot start, for example because the node already has a runner for this queue.
    #[error("cannot start the job runner: {0}")]
    Runner(String),
}

impl JobsError {
    /// Whether the database rejected a statement with this SQLSTATE.
    pub(crate) fn has_code(&self, state: &str) -> bool {
        matches!(self, Self::Refused { code, .. } if code == state)
    }

    /// Classifies the error of a statement that was already sent.
    pub(crate) fn from_statement_error(error: &tokio_postgres::Error) -> Self {
        // Only severity `ERROR` proves that the statement had no effect: a terminated session may
        // have committed first.
        match error.as_db_error().filter(|db| db.parsed_severity() == Some(Severity::Error)) {
            Some(db) => {
                Self::Refused { code: db.code().code().into(), message: db.message().into() }
            }
            None => Self::Unconfirmed(nebula::extend::postgres::with_cause(error)),
        }
    }
}

impl From<StoreError> for JobsError {
    fn from(error: StoreError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<ServiceError> for JobsError {
    fn from(error: ServiceError) -> Self {
        Self::Runner(error.to_string())
    }
}

impl From<JobsError> for nebula::Error {
    fn from(error: JobsError) -> Self {
        Self::new(error)
    }
}
