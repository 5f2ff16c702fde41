//! Bridges between clusters that each keep their own cluster secret and service directory.
//!
//! A [`Bridge`] runs two nodes: one in its own cluster, and one in an *outer* realm that only
//! bridges join. The bridge offers exported services in the outer realm, and imported services in
//! its own cluster. It forwards calls without decoding them, so it does not need their types.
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
//! See `nebula::guide::bridges` in the documentation of [`nebula`] for which calls cross a bridge,
//! and for the trust model.

/// Tests the code in the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/bridges.md")]
struct Guide;

mod audience;
mod bridge;
mod diagnosis;
mod directory;
mod error;
mod events;
mod forward;
mod keyed;
mod names;
mod node_types;
mod offers;
mod peering;
mod quota;
mod route;
mod state;
mod streams;

pub use bridge::{Bridge, BridgeBuilder};
pub use error::BridgeError;
pub use quota::Quota;
