//! Coherent caches: each node caches a source of truth, and no node serves a value after its
//! invalidation.
//!
//! [Caches](crate::guide::caches) is the guide. Start with [`Node::cache`](crate::Node::cache).

// Control flow: `builder.rs` takes part in the cache's lease. `handle.rs` answers reads from the
// `entries` of the current tenure, and leaves invalidations to `invalidation.rs`.

mod builder;
mod entries;
mod handle;
pub(crate) mod invalidation;

pub use builder::CacheBuilder;
pub use handle::CoherentCache;
pub use invalidation::InvalidationError;
