//! Background jobs for nebula: a durable queue of service calls in Postgres.
//!
//! A job runs at least once, so **an email may be sent twice**. The guide page "Background jobs",
//! `nebula::guide::jobs`, lists the guarantees. Start with `Jobs`.
//!
//! # Cargo features
//!
//! | feature | adds |
//! |---|---|
//! | `postgres` (default) | `Jobs`; without it there is only [`admin`], for tools that query the runners |
//! | `sqlx` | support for sqlx transactions in `within` |
//! | `metrics` | counts and timings, recorded through the `metrics` crate |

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

/// The id of a job within its queue.
pub type JobId = i64;

/// Runs the guide's examples as doctests.
#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../../docs/guide/jobs.md")]
struct Guide;
