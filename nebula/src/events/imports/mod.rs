//! The events that a bridge receives without their type, and republishes in another cluster.
//!
//! Guarantee: an imported event keeps its position at its first publisher, so that subscribers and
//! workers drop duplicates and count gaps, whichever bridge delivers it.

pub(crate) mod logic;
pub(crate) mod opaque;
pub(crate) mod republish;
