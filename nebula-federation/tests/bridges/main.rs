//! Clusters and their bridges on an in-memory network, in virtual time.

mod calls;
mod events;
mod failures;
mod fixture;
mod keyed;
mod spokes;
mod streams;
mod trust;
mod types;
