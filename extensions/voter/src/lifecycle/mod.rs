//! How a voter takes part in the readiness, the incidents and the shutdown of its node.

pub(crate) mod monitor;
pub(crate) mod readiness;
pub(crate) mod shutdown;
