//! A call that needs one reply.
//!
//! Its [`future`] first tries the local fast path. Otherwise a [`driver`] makes the attempts, on the
//! nodes that [`routing`](super::routing) chooses among the [`candidates`](super::candidates).

pub(crate) mod driver;
pub(crate) mod future;
