//! A cluster of real processes for failure tests, and an oracle that knows which calls really ran.
//!
//! [`Site`] is the realm, cluster secret and directory of one cluster. Its servers are [`Process`]es of `e2e node`, which serve a [`Book`]. A `Book` appends each call that it executes to an execution log, a file that survives the process. [`Traffic`] makes calls and records their [`Outcome`]s, and [`Site::judge`] compares them with the logs. [`Load`] makes calls at a steady rate, and [`Figures`] reports their latency percentiles.
//!
//! [`Ops`] manage the ledger of a server that was started with [`Site::serve_version`].
//!
//! [`Members`] contains the membership events that each process has received.
//!
//! [`event_log`] checks the logs of `e2e events`, whose processes publish and subscribe.
//!
//! [`rolling`] has the services of `e2e rolling`, whose processes undergo a rolling restart.
//!
//! [`presence_log`] checks the logs of `e2e presence`, whose processes have online users.
//!
//! [`lock_log`] has the logs of `e2e locks`, whose processes acquire locks, and
//! [`lock_rules`] checks them.
//!
//! [`Five`] is a cluster of five servers for multicast calls, each of which also has a [`Store`]. A
//! [`Relay`] between them can partition their network.

mod book;
mod clock;
mod contract;
mod draw;
pub mod event_log;
mod figures;
mod five;
mod heap;
mod home;
mod lifeline;
mod load;
pub mod lock_log;
pub mod lock_rules;
mod members;
mod ops;
mod oracle;
pub mod orders;
mod patience;
pub mod presence_log;
mod process;
mod registers;
mod relay;
pub mod rolling;
mod rollout;
mod site;
pub mod soak;
mod stalls;
mod store;
mod traffic;

pub use book::Book;
pub use clock::monotonic_us;
pub use contract::{Ledger, LedgerClient, Overdrawn, Who};
pub use draw::Draw;
pub use figures::{Figures, row};
pub use five::{Five, topology};
pub use heap::{heap_file, heap_kib};
pub use home::home;
pub use lifeline::Lifeline;
pub use load::Load;
pub use members::{Members, Seen};
pub use ops::{Desk, Ops, OpsClient};
pub use oracle::{Outcome, executions, judge};
pub use orders::Orders;
pub use patience::{PATIENCE, until};
pub use process::{Frozen, Process};
pub use registers::{Registers, write_to_register};
pub use relay::Relay;
pub use rollout::Rollout;
pub use site::Site;
pub use stalls::Stalls;
pub use store::{Gate, Mark, Replica, ReplicaClient, Store};
pub use traffic::{Traffic, Work};
