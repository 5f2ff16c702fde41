//! Benchmark of relays: calls over TCP beside those that are relayed over UDP, and iroh in the same
//! run.
//!
//! The main process makes a [network] of namespaces, starts a process for each of the [roles] on its
//! machines, and sends them [`orders`]. No packet can leave that network.

#[path = "../../src/args.rs"]
pub mod args;
pub mod calls;
pub mod candidates;
pub mod compare;
#[path = "../../shared/src/delays.rs"]
pub mod delays;
pub mod idle;
#[path = "../../shared/src/machine.rs"]
pub mod machine;
#[path = "../../src/meter.rs"]
pub mod meter;
pub mod network;
#[path = "../../events/src/orders.rs"]
pub mod orders;
#[path = "../../events/src/process.rs"]
pub mod process;
pub mod roles;
#[path = "../../src/targets.rs"]
pub mod targets;

/// An error that ends the program; its message is sufficient.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
