//! The errors of a queue.

use std::error::Error as _;

use nebula::ServiceError;
use nebula::call::StoreError;
use tokio_postgres::error::Severity;

/// An operation on a queue has failed. Nothing has changed, unless it is
/// [`Unconfirmed`](Self::Unconfirmed).
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum JobsError {
    /// The call or an option is invalid. Repeating it does not help.
    #[error("{0}")]
    Invalid(String),
    /// The database cannot be reached, or has refused the connection. The next operation tries again.
    #[error("there is no connection to the database: {0}")]
    Unreachable(String),
    /// The database has refused the statement, for example because its disk is full.
    #[error("the database has refused it: {message}")]
    Refused {
        /// The SQLSTATE, such as `40001` for a transaction that must be repeated.
        code: String,
        /// The message of the database.
        message: String,
    },
    /// The statement was sent, and no answer came. The job may be stored, or the change made.
    #[error("the database has not answered, and may have done it: {0}")]
    Unconfirmed(String),
    /// A later release has changed the table in a way that this one cannot use.
    #[error(
        "the table `nebula_jobs` needs format {0}, which this release lacks: update the program"
    )]
    LaterFormat(i32),
    /// The runner does not start, for example because the node has one for this queue.
    #[error("the runner does not start: {0}")]
    Runner(String),
}

impl JobsError {
    /// The error of a statement that was sent.
    pub(crate) fn of_statement(error: &tokio_postgres::Error) -> Self {
        // A session that is ended may have committed before.
        match error.as_db_error().filter(|db| db.parsed_severity() == Some(Severity::Error)) {
            Some(db) => {
                Self::Refused { code: db.code().code().into(), message: db.message().into() }
            }
            None => Self::Unconfirmed(with_cause(error)),
        }
    }
}

/// The driver's own text names only the kind of the error.
pub(crate) fn with_cause(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(db), _) => db.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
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
        Self::msg(error.to_string())
    }
}
