//! The unit of fair queuing: the tenant and the actor of a job, as hashes.
//!
//! The hashes are stored, so they must never change. Two keys that collide share one flow.

use nebula::extend::util::fnv::{FNV_OFFSET, fnv1a};

/// The largest hash. `nebula_jobs_sample` has the same number.
pub(crate) const MAX_HASH: i64 = 1 << 62;
pub(crate) const NO_ACTOR: i64 = 0;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Flow {
    /// The fairness key.
    pub(crate) key: i64,
    /// The service and the actor key, or [`NO_ACTOR`].
    pub(crate) actor: i64,
}

impl Flow {
    /// Returns `None` for a job with neither a fairness key nor an actor.
    pub(crate) fn new(
        service: &str,
        actor: Option<&str>,
        fairness_key: Option<&str>,
    ) -> Option<Self> {
        let actor = actor.map(|key| hash(&format!("{service} {key}")));
        (fairness_key.is_some() || actor.is_some()).then(|| Self {
            key: hash(fairness_key.unwrap_or_default()),
            actor: actor.unwrap_or(NO_ACTOR),
        })
    }
}

/// From 1 to [`MAX_HASH`]. Fibonacci hashing spreads similar keys, which FNV leaves close together.
fn hash(text: &str) -> i64 {
    let spread = fnv1a(FNV_OFFSET, text.as_bytes()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (spread >> (u64::BITS - MAX_HASH.ilog2())) as i64 + 1
}
