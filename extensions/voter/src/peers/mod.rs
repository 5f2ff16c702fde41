//! How voters find and call each other.

pub(crate) mod directory;
pub(crate) mod exchange;
pub(crate) mod network;
