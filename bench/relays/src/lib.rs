//! Benchmark of relays: calls over TCP beside those that are relayed over UDP, and iroh in the same
//! run.
//!
//! The main process makes a [network] of namespaces, starts a process for each of the [roles] on its
//! machines, and sends them [`orders`](harness::orders). No packet can leave that network.

pub mod calls;
pub mod candidates;
pub mod compare;
pub mod idle;
pub mod network;
pub mod roles;
