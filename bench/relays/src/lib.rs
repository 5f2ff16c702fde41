//! Relay benchmark: calls relayed over TCP compared with UDP, and iroh in the same run.
//!
//! The main process builds a [network] from network namespaces, starts a process for each of the
//! [roles] on its machines, and sends them commands ([`orders`](harness::orders)). No packet can
//! leave that network.

pub mod calls;
pub mod candidates;
pub mod compare;
pub mod idle;
pub mod network;
pub mod roles;
