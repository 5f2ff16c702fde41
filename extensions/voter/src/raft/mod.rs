//! The types, the runtime and the storage that `openraft` needs.

mod runtime;
pub(crate) mod store;
pub(crate) mod types;
