//! Operations that rely on a lock.

pub(crate) mod leaders;
pub(crate) mod locks;
