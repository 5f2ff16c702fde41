//! A call that needs one reply: its future, and the loop over its attempts.

pub(crate) mod driver;
pub(crate) mod future;
