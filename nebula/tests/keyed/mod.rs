//! Keyed services, on an in-memory network in virtual time. `nebula-voter` tests them with Raft
//! voters as the arbiter.

mod activation;
mod backpressure;
mod calls;
mod deactivation;
mod drain;
mod failover;
mod fixture;
mod lifecycle;
mod order;
mod overload;
mod rebalancing;
mod shutdown;
mod timers;
