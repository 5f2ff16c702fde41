//! The state that the handles and the runner of a queue share.

mod polled_keys;
pub(crate) mod writer;
