//! Keyed services, on an in-memory network in virtual time. Services with `.exclusive()` need Raft
//! voters, and are tested in `nebula-voter`.

mod calls;
mod deactivation;
mod fixture;
mod rebalancing;
