//! Bridges between clusters that each keep their own secret and directory.
//!
//! A [`Bridge`] has a node in its own cluster, and one in an *outer* realm that only bridges join. It offers the
//! services that it exports there, and those that it imports in its cluster. It passes calls on without decoding
//! them, so it needs none of their types.
//!
//! ```no_run
//! use nebula::Node;
//! use nebula_federation::Bridge;
//!
//! # async fn example(outer_secret: String) -> Result<(), Box<dyn std::error::Error>> {
//! let inner = Node::builder("bridge-1").realm("shop");
//! let outer = Node::builder("shop-7-bridge-1").realm("world").cookie(outer_secret);
//! let bridge = Bridge::builder("shop-7", inner, outer.seed("hq.example.org:9444"))
//!     .export(["Till"])
//!     .import(["Stock@hq"])
//!     .start()
//!     .await?;
//! bridge.run_until_signal().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The page `nebula::guide::bridges` in the documentation of [`nebula`] says which calls cross, and who trusts whom.

/// Tests the code in the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/bridges.md")]
struct Guide;

mod bridge;
mod directory;
mod error;
mod events;
mod forward;
mod keyed;
mod names;
mod offers;
mod quota;
mod state;
mod streams;

pub use bridge::{Bridge, BridgeBuilder};
pub use error::BridgeError;
pub use quota::Quota;
