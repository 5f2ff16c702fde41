//! Clusters and their bridges on an in-memory network, in virtual time.

mod calls;
mod diagnosis;
mod events;
mod fixture;
mod isolation;
mod spokes;
mod trust;
