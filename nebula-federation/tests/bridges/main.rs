//! Clusters and their bridges on a network in memory, in virtual time.

mod calls;
mod events;
mod failures;
mod fixture;
mod keyed;
mod streams;
mod trust;
mod types;
