//! Finds the nodes that are reached through hubs: leaves, and for a leaf all other nodes.
//!
//! No view has these nodes, so a caller asks the hubs for them (`lookup.rs`). Each hub lists those
//! that match (`listing.rs`), and from then on they are the candidates or targets of an ordinary
//! call. `roster.rs` knows which hubs should answer, and `cache.rs` keeps the results.

pub(crate) mod cache;
pub(crate) mod listing;
pub(crate) mod located;
pub(crate) mod lookup;
pub(crate) mod protocol;
pub(crate) mod roster;
pub(crate) mod unlisted;
