//! Records which headers a call has read or forwarded, and whether it has looked at its caller or
//! its job.
//!
//! The reply cache (`plugins/cache.rs`) needs this to know which calls may share a reply.
//! It attaches a `HeaderReads` to each cacheable call, which then passes through hooks, the cache
//! and the handler, in that order:
//!
//! - A read after the cache always counts. If the handler reads `tenant`, its reply depends on it.
//! - A read before the cache counts only if later code looks up an extension of the context,
//!   because that is how a hook forwards what it has read. A hook that only logs `request-id` does
//!   not make the reply depend on it, unless the handler looks up an extension.

use std::collections::BTreeSet;
use std::sync::Arc;

use nebula_util::sync::Mutex;

use super::{Caller, with_call_state};
use crate::contract::fields::JobAttempt;

/// With more keys than this, a reply counts as depending on all headers.
const MAX_KEYS: usize = 32;

/// The headers on which replies depend.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct HeaderSet {
    keys: BTreeSet<String>,
    /// Whether they depend on all headers, whatever `keys` contains.
    is_all: bool,
    /// Whether they also depend on the calling node.
    pub(crate) has_caller: bool,
    /// Whether they also depend on the background job.
    pub(crate) has_job: bool,
}

impl HeaderSet {
    pub(crate) fn insert(&mut self, key: &str) {
        if self.is_all || self.keys.contains(key) {
            return;
        }
        if self.keys.len() == MAX_KEYS {
            self.is_all = true;
        } else {
            self.keys.insert(key.to_owned());
        }
    }

    #[cfg(feature = "plugins")]
    pub(crate) fn extend(&mut self, other: &Self) {
        self.is_all |= other.is_all;
        self.has_caller |= other.has_caller;
        self.has_job |= other.has_job;
        other.keys.iter().for_each(|key| self.insert(key));
    }

    /// The keys; `None` stands for all headers.
    #[cfg(feature = "plugins")]
    pub(crate) fn keys(&self) -> Option<&BTreeSet<String>> {
        (!self.is_all).then_some(&self.keys)
    }
}

/// An [extension](super::Context::extension) in which the context and its clones record reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeaderReads(Arc<Mutex<Reads>>);

#[derive(Debug, Default)]
struct Reads {
    /// What hooks have read before the call reached the cache.
    before_cache: HeaderSet,
    /// What the handler and the remaining hooks have read since.
    after_cache: HeaderSet,
    has_reached_cache: bool,
    /// Whether an extension was looked up after the cache, so that `before_cache` counts too.
    has_read_extension: bool,
}

impl HeaderReads {
    pub(crate) fn record_caller(&self) {
        self.record(|set| set.has_caller = true);
    }

    fn record(&self, update: impl FnOnce(&mut HeaderSet)) {
        let reads = &mut *self.0.lock();
        update(if reads.has_reached_cache {
            &mut reads.after_cache
        } else {
            &mut reads.before_cache
        });
    }
}

#[cfg(feature = "plugins")]
impl HeaderReads {
    /// Records that the call has reached the cache, so that all further reads count.
    pub(crate) fn reach_cache(&self) {
        self.0.lock().has_reached_cache = true;
        // A nested call inherits headers without going through the context, so `record_inherited`
        // must find the recorder in the state of the running call.
        with_call_state(|state| state.header_reads = Some(self.clone()));
    }

    /// Records the headers on which a cached reply depends. The handler does not run on a cache
    /// hit, but an outer cache must still learn of them.
    pub(crate) fn extend(&self, headers: &HeaderSet) {
        self.0.lock().after_cache.extend(headers);
    }

    /// The headers on which the reply may depend.
    pub(crate) fn headers(&self) -> HeaderSet {
        let reads = self.0.lock();
        let mut headers = reads.after_cache.clone();
        if reads.has_read_extension {
            headers.extend(&reads.before_cache);
        }
        headers
    }
}

/// Records that the handler on this thread forwards the header with this key, to a call or a job.
pub(crate) fn record_inherited(key: &str) {
    with_call_state(|state| {
        state.header_reads.as_ref().map(|reads| reads.0.lock().after_cache.insert(key))
    });
}

impl super::Context {
    /// The call's headers, without making the reply depend on them.
    pub(crate) fn unrecorded_headers(&self) -> &macula::rpc::Headers {
        &self.headers
    }

    /// The background job for which the call is made, on which the reply then depends.
    pub(crate) fn job_attempt(&self) -> Option<JobAttempt> {
        if let Some(reads) = self.unrecorded_extension::<HeaderReads>() {
            reads.record(|set| set.has_job = true);
        }
        self.headers.field()
    }

    /// The calling node, without making the reply depend on it.
    pub(crate) fn unrecorded_caller(&self) -> Option<&Caller> {
        self.caller.as_deref()
    }

    /// Like [`extension`](Self::extension), for nebula's own values, which depend on no header.
    pub(crate) fn unrecorded_extension<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.extras.as_ref()?.get()
    }

    /// Records that the header with this key was read, or all if it is `None`.
    #[inline]
    pub(crate) fn record_header_read(&self, key: Option<&str>) {
        let Some(reads) = self.unrecorded_extension::<HeaderReads>() else { return };
        reads.record(|set| match key {
            Some(key) => set.insert(key),
            None => set.is_all = true,
        });
    }

    #[inline]
    pub(super) fn record_caller_read(&self) {
        if let Some(reads) = self.unrecorded_extension::<HeaderReads>() {
            reads.record_caller();
        }
    }

    /// Records the lookup of an extension. A miss counts too, because a hook may have omitted the
    /// extension on account of a header.
    pub(super) fn record_extension_read(&self) {
        if let Some(HeaderReads(reads)) = self.unrecorded_extension() {
            let reads = &mut *reads.lock();
            if reads.has_reached_cache {
                reads.has_read_extension = true;
            }
        }
    }
}
