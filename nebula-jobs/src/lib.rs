//! Keeps calls of nebula services in Postgres until they have run.
//!
//! A job runs at least once, so **a mail may be sent twice**. The page "Background jobs" of the manual,
//! `nebula::guide::jobs`, has the promises. Begin with `Jobs`.
//!
//! # Cargo features
//!
//! | feature | adds |
//! |---|---|
//! | `postgres` (default) | `Jobs`; without it there is only [`admin`], for tools that ask the runners |
//! | `sqlx` | `within` takes transactions of sqlx |
//! | `metrics` | counts and times for the crate `metrics` |

#[cfg(feature = "postgres")]
mod add;
pub mod admin;
#[cfg(feature = "postgres")]
mod connection;
#[cfg(feature = "postgres")]
mod error;
#[cfg(feature = "postgres")]
mod insert;
#[cfg(feature = "postgres")]
mod jobs;
#[cfg(feature = "postgres")]
mod metrics;
#[cfg(feature = "postgres")]
mod operate;
#[cfg(feature = "postgres")]
mod runner;
#[cfg(feature = "postgres")]
mod schema;
#[cfg(feature = "postgres")]
mod writer;

#[cfg(feature = "postgres")]
pub use self::{
    add::{AddJob, AddRecurring, Priority},
    error::JobsError,
    insert::Transaction,
    jobs::{Jobs, JobsBuilder},
};

/// The number of a job in its queue.
pub type JobId = i64;

/// Tests the code in the manual.
#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../../docs/guide/jobs.md")]
struct Guide;
