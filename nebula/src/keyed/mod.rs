//! Keyed services: one actor per key, which lives on one node and handles one call at a time.
//!
//! Actors are in memory, so unsaved state is lost when their node crashes. See [Keyed
//! services](crate::guide::keyed) for the guarantees and their limits. The API calls an actor an
//! "object".
//!
//! ```
//! use nebula::Service;
//! use nebula::prelude::*;
//!
//! #[service(global, keyed)]
//! trait Visits {
//!     #[api]
//!     async fn count(&mut self) -> u64;
//! }
//!
//! struct Page(u64);
//! impl Visits for Page {
//!     async fn count(&mut self) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let pages = Service::keyed(|_path: String| async { nebula::Result::<_>::Ok(Page(0)) });
//! let node = Node::builder("web").realm("doc-keyed").serve(pages).start().await?;
//! let visits = VisitsClient::new(&node);
//! assert_eq!(visits.key("/home").count().await?, 1);
//! assert_eq!(visits.key("/home").count().await?, 2);
//! assert_eq!(visits.key("/help").count().await?, 1);
//! # node.shutdown().await
//! # }
//! ```

// Nearly all of this module is generic over the actor type, so that it generates no machine code in
// programs without keyed services.

mod activation;
mod claim;
pub(crate) mod exchange;
mod handler;
mod key;
pub(crate) mod logic;
pub(crate) mod node;
pub(crate) mod objects;
pub(crate) mod report;
mod supervise;
mod timer;
pub(crate) mod turn;
pub(crate) mod upkeep;

pub use key::Key;
pub use logic::table::LeaveReason;
pub use report::{ObjectReport, ObjectsReport};
pub use timer::{Timer, TimerMethod};
