//! The names that most programs need: `use nebula::prelude::*;`.
//!
//! It re-exports no derive macro of another crate: programs depend on `serde` themselves.

pub use macula_macros::{IntoStatus, api, sel, service};

pub use crate::client::call::Call;
pub use crate::client::error::CallError;
pub use crate::client::error::attempt::Executed;
pub use crate::client::reply::fanout_error::{FirstError, QuorumError};
pub use crate::client::reply::{Entry, Replies, Reply, Votes};
pub use crate::client::strategy::threshold::{at_least, available_majority, majority};
pub use crate::cluster::{Selector, Topology, node, tag};
pub use crate::context::Context;
pub use crate::contract::policy::Policy;
pub use crate::node::Node;
pub use crate::payload::streams::incoming::Incoming;
pub use crate::status::{IntoStatus, Status};
pub use crate::stream::Stream;
