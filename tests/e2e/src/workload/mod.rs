//! The services that tests call, their callers, and the oracle that judges the results.

pub(crate) mod book;
pub(crate) mod contract;
pub(crate) mod load;
pub(crate) mod ops;
pub(crate) mod oracle;
pub(crate) mod registers;
pub(crate) mod rollout;
pub(crate) mod store;
pub(crate) mod traffic;
