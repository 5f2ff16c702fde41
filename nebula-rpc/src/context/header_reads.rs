//! Records which request headers a handler has read, because its reply may depend on them.

use std::collections::BTreeSet;

use macula::sync::Mutex;

/// With more keys than this, a reply counts as depending on all headers.
const MAX_KEYS: usize = 32;

/// The headers on which replies depend.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct HeaderSet {
    keys: BTreeSet<String>,
    is_all: bool,
}

impl HeaderSet {
    pub(crate) fn insert(&mut self, key: &str) {
        if !self.keys.contains(key) {
            self.is_all |= self.keys.len() == MAX_KEYS;
            self.keys.extend((!self.is_all).then(|| key.to_owned()));
        }
    }

    #[cfg(feature = "plugins")]
    pub(crate) fn extend(&mut self, other: &Self) {
        self.is_all |= other.is_all;
        other.keys.iter().for_each(|key| self.insert(key));
    }

    /// The keys; `None` stands for all headers.
    #[cfg(feature = "plugins")]
    pub(crate) fn keys(&self) -> Option<&BTreeSet<String>> {
        (!self.is_all).then_some(&self.keys)
    }
}

/// An [extension](super::Context::extension) in which the context and its clones record reads.
#[derive(Debug, Default)]
pub(crate) struct HeaderReads(pub(crate) Mutex<HeaderSet>);

impl super::Context {
    #[cfg(feature = "plugins")]
    pub(crate) fn unrecorded_headers(&self) -> &macula::rpc::Headers {
        &self.headers
    }

    /// Records that the header with this key was read, or all if it is `None`.
    #[inline]
    pub(super) fn record_header_read(&self, key: Option<&str>) {
        if let Some(HeaderReads(read)) = self.extension() {
            match key {
                Some(key) => read.lock().insert(key),
                None => read.lock().is_all = true,
            }
        }
    }
}
