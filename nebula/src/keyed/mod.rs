//! Keyed services: one object for each key, on one node, which runs one call at a time.
//!
//! An object is in memory, so what it has not saved is lost when its node crashes. [Keyed services](crate::guide::keyed)
//! says what is promised and what is not.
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

// Nearly all of this folder is generic over the type of the objects, so that
// no machine code is made for it in programs without keyed services.

pub(crate) mod exchange;
mod key;
pub(crate) mod logic;
mod making;
pub(crate) mod node;
pub(crate) mod objects;
pub(crate) mod report;
pub(crate) mod upkeep;

pub use key::Key;
pub use logic::table::LeaveReason;
pub use report::{ObjectReport, ObjectsReport};
