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

pub mod event_log;
mod harness;
pub mod lock_log;
pub mod lock_rules;
pub mod orders;
pub mod presence_log;
pub mod rolling;
pub mod soak;
mod workload;

pub use crate::harness::clock::monotonic_us;
pub use crate::harness::draw::Draw;
pub use crate::harness::figures::{Figures, row};
pub use crate::harness::five::{Five, topology};
pub use crate::harness::heap::{heap_file, heap_kib};
pub use crate::harness::home::home;
pub use crate::harness::lifeline::Lifeline;
pub use crate::harness::members::{Members, Seen};
pub use crate::harness::patience::{PATIENCE, until};
pub use crate::harness::process::{Frozen, Process};
pub use crate::harness::relay::Relay;
pub use crate::harness::site::Site;
pub use crate::harness::stalls::Stalls;
pub use crate::workload::book::Book;
pub use crate::workload::contract::{Ledger, LedgerClient, Overdrawn, Who};
pub use crate::workload::load::Load;
pub use crate::workload::ops::{Desk, Ops, OpsClient};
pub use crate::workload::oracle::{Outcome, executions, judge};
pub use crate::workload::registers::{Registers, write_to_register};
pub use crate::workload::rollout::Rollout;
pub use crate::workload::store::{Gate, Mark, Replica, ReplicaClient, Store};
pub use crate::workload::traffic::{Traffic, Work};
pub use orders::Orders;
