//! The names that most programs need: `use nebula::prelude::*;`.
//!
//! It also imports these, which are documented in their modules:
//!
//! | for | names |
//! |---|---|
//! | calls | [`Call`], [`Executed`] |
//! | multicast | [`Replies`], [`Reply`], [`Entry`], [`Votes`], [`FirstError`], [`QuorumError`], [`at_least`], [`available_majority`] |
//! | choosing nodes | [`Selector`], [`node()`], [`label()`], [`Policy`], [`Topology`] |
//!
//! It re-exports no derive macro of another crate: programs depend on `serde` themselves.

pub use macula_macros::{api, sel, service};

pub use crate::call::error::CallError;
pub use crate::call::quorum::threshold::majority;
pub use crate::cluster::tag;
pub use crate::contract::context::Context;
pub use crate::contract::payload::streams::incoming::Incoming;
pub use crate::node::Node;
pub use crate::stream::Stream;

pub use crate::call::{
    Entry, Executed, FirstError, QuorumError, Replies, Reply, Votes, at_least, available_majority,
};
pub use crate::nodes::{Policy, label, node};
pub use crate::{Call, IntoStatus, Selector, Status, Topology};
