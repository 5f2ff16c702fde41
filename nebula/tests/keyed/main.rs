//! Keyed services, on nodes of an in-memory network in virtual time. Those with `.exclusive()` need voters, and are tested
//! in `nebula-voter`.

mod calls;
mod deactivation;
mod fixture;
mod rebalancing;
