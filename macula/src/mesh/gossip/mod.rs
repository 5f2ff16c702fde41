//! Membership gossip: applies it, verifies its claims, and fills its gaps.

pub(crate) mod members;
pub(crate) mod monitor;
pub(crate) mod partial;
pub(crate) mod refresh;
pub(crate) mod verify;
