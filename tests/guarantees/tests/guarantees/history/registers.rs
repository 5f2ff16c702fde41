//! What the callers of a replicated store of versioned keys observed.

use std::collections::BTreeMap;

/// A successful request. Versions start at 1, and 0 means that the key was not found.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    Write {
        key: String,
        version: u64,
    },
    Read {
        key: String,
        version: u64,
    },
    /// A read of all keys.
    Scan(BTreeMap<String, u64>),
}
