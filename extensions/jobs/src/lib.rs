//! Background jobs for nebula: a durable queue of service calls in Postgres.
//!
//! A job runs at least once, so **an email may be sent twice**. The guide page "Background jobs",
//! `nebula::guide::jobs`, lists the guarantees. Start with `Jobs`.
//!
//! # Cargo features
//!
//! | feature | adds |
//! |---|---|
//! | `postgres` (default) | `Jobs`; without it there are only [`CurrentJob`] for handlers, and [`admin`], [`tables`] and [`migration_sql`] for tools |
//! | `tls` | TLS with certificate checks, configured by the URL |
//! | `sqlx` | support for sqlx transactions in `within` |
//! | `metrics` | counts and timings, recorded through the `metrics` crate |
//! | `testing` | the module `testing`, with a store in memory |

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

pub mod admin;
mod current;
#[cfg(feature = "postgres")]
mod enqueue;
#[cfg(feature = "postgres")]
mod error;
#[cfg(feature = "postgres")]
mod handle;
#[cfg(feature = "postgres")]
mod health;
mod id;
#[cfg(feature = "postgres")]
mod metrics;
mod migration;
#[cfg(feature = "postgres")]
mod policy;
#[cfg(feature = "postgres")]
mod queue;
#[cfg(feature = "postgres")]
mod runner;
#[cfg(feature = "postgres")]
mod store;
pub mod tables;
#[cfg(feature = "testing")]
pub mod testing;
mod wire_keys;

pub use self::{
    current::CurrentJob,
    id::JobId,
    migration::{migration_sql, online_migration_sql},
};
#[cfg(feature = "postgres")]
pub use self::{
    enqueue::add::AddJob, enqueue::bulk::AddJobs, enqueue::outcome::AddOutcome,
    enqueue::recurring::AddRecurring, error::JobsError, handle::Jobs, handle::builder::JobsBuilder,
    policy::priority::Priority, store::transaction::Transaction,
};

/// Runs the guide's examples as doctests.
#[cfg(all(doctest, feature = "testing"))]
#[doc = include_str!("../../../docs/features/jobs.md")]
struct Guide;
