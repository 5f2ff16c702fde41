//! Keyed services, on an in-memory network in virtual time. Services with `.exclusive()` need Raft
//! voters, and are tested in `nebula-voter`.

mod activation;
mod backpressure;
mod calls;
mod deactivation;
mod fixture;
mod lifecycle;
mod order;
mod overload;
mod rebalancing;
mod shutdown;
mod timers;
