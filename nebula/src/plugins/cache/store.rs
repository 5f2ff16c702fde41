//! The cached replies and their keys.
//!
//! A reply is stored under the values of the headers that its call has read, as with HTTP's `Vary`.
//! A lookup cannot know what its call would read, so it tries each set of headers that the method
//! has read before (`Variants`). If one call of `find` has read `tenant`, and another `tenant` and
//! `locale`, a lookup builds two keys.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;
use macula::rpc::Headers;
use macula::rpc::admission::PRIORITY_HEADER;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use nebula_util::sync::Mutex;

use super::CacheConfig;
use crate::contract::context::header_reads::{HeaderReads, HeaderSet};
use crate::contract::fields::JobAttempt;
use crate::contract::wire_keys::{KEY_HEADER, VIA_HEADER};
use crate::plugins::common::{ElapsedClock, PluginSettings};
use crate::plugins::logic::lru::ExpiringLruCache;
use crate::plugins::logic::vary::Variants;
use crate::serve::plugin::Inbound;

/// What the clones of a `Cache` share.
#[derive(Debug)]
pub(super) struct ReplyCacheInner {
    pub(super) settings: PluginSettings<CacheConfig>,
    /// The headers of `Cache::ignore`. They cannot be changed at run time.
    pub(super) ignored_headers: Vec<String>,
    pub(super) clock: ElapsedClock,
    /// The headers that the node's calls inherit, on which a nested call's reply may depend.
    pub(super) inherited_headers: OnceLock<Box<[String]>>,
    pub(super) state: Mutex<ReplyCacheState>,
}

/// The cached replies.
#[derive(Debug, Default)]
pub(super) struct ReplyCacheState {
    pub(super) replies: ExpiringLruCache,
    /// Incremented by each `clear`: replies of calls that began before are not cached.
    pub(super) epoch: u64,
    /// The headers by which the replies of each method vary.
    variants: BTreeMap<String, Variants>,
}

/// The encoded method, caller, headers and arguments.
type ReplyCacheKey = Bytes;

impl ReplyCacheInner {
    /// Answers the call from the cache. Returns whether it was a hit.
    pub(super) fn try_reply_from_cache(
        &self,
        call: &mut Inbound<'_>,
        parts: &KeyParts<'_>,
    ) -> bool {
        let ttl_nanos = parts.config.ttl_ms.saturating_mul(1_000_000);
        let sets = self.state.lock().variants.get(call.method()).map(|seen| seen.sets().to_vec());
        // Try each set of headers that this method's calls have read.
        let reply = sets.iter().flatten().find_map(|read| {
            let key = parts.key(call, read)?;
            let mut state = self.state.lock();
            let reply = state.replies.get(&key, self.clock.nanos(), ttl_nanos)?.clone();
            state.variants.get_mut(call.method())?.record_hit();
            // The method does not run, but an outer cache must learn what the reply depends on.
            header_reads(call)?.extend(read);
            Some(reply)
        });

        reply.is_some_and(|reply| call.answer_encoded(&reply).is_ok())
    }

    /// Records which headers a finished call has read, and returns the key for its reply. Warns if
    /// a header defeats the cache, by having a new value in every call.
    pub(super) fn learn_key(
        &self,
        call: &Inbound<'_>,
        parts: &KeyParts<'_>,
    ) -> Option<ReplyCacheKey> {
        let read = header_reads(call)?.headers();
        let mut state = self.state.lock();
        let variants = state.variants.entry(call.method().to_owned()).or_default();
        let read = variants.learn(&read).clone();

        let baggage = parts.baggage.iter().map(|(header, value)| (&**header, Some(&**value)));
        let headers = BTreeMap::from_iter(baggage.chain(parts.implicit_headers(&read)));
        // Record each header's value, until a header turns out to defeat the cache.
        let defeating = headers.into_iter().find(|(header, value)| {
            value.is_some_and(|text| {
                variants.record_value(header, fnv1a(FNV_OFFSET, text.as_bytes()))
            })
        });
        drop(state);

        if let Some((header, _)) = defeating {
            tracing::warn!(
                target: "nebula::plugins::cache",
                service = call.service(),
                method = call.method(),
                header,
                "the cache has no hits, because each call has another value in this header; if \
                 replies do not depend on the header, exclude it with `Cache::ignore`"
            );
        }
        parts.key(call, &read)
    }
}

/// What the key of a call's reply is made of.
pub(super) struct KeyParts<'c> {
    pub(super) config: &'c CacheConfig,
    /// Kept, because the method consumes its arguments.
    pub(super) args: Bytes,
    pub(super) headers: Headers,
    /// The handler reads these from OpenTelemetry, unobserved, so they are always in the key.
    pub(super) baggage: Vec<(String, String)>,
    /// The keys of the headers that the node's nested calls inherit.
    pub(super) inherited: &'c [String],
    /// The keys of the headers that `Cache::ignore` excludes.
    pub(super) ignored: &'c [String],
}

impl KeyParts<'_> {
    /// The headers that are in the key because they are read or inherited, with their values.
    fn implicit_headers<'h>(&'h self, read: &'h HeaderSet) -> BTreeMap<&'h str, Option<&'h str>> {
        let mut headers: BTreeMap<_, _> = match read.keys() {
            Some(read) => {
                // Every nested call inherits these two, and the first names the caller's cluster.
                let keys = self.inherited.iter().chain(read).map(String::as_str);
                let keys = keys.chain([VIA_HEADER, PRIORITY_HEADER]);
                keys.map(|key| (key, self.headers.get(key))).collect()
            }
            // The call has read all headers.
            None => self.headers.iter().map(|(key, value)| (key, Some(value))).collect(),
        };
        headers.retain(|key, _| !self.ignored.iter().any(|ignored| ignored == key));
        headers
    }

    /// Encodes everything on which the reply depends if its call reads these headers.
    fn key(&self, call: &Inbound<'_>, read: &HeaderSet) -> Option<ReplyCacheKey> {
        let Self { config, args, headers, .. } = self;
        let caller = (config.per_caller || read.has_caller)
            .then(|| call.context().unrecorded_caller().map(|caller| caller.id.as_bytes()));
        let mut vary = self.implicit_headers(read);
        vary.extend(config.vary.iter().map(|key| (key.as_str(), headers.get(key))));

        // Fields of variable length are encoded with their length, so that different calls have
        // different keys.
        let actor = headers.get(KEY_HEADER).filter(|_| call.is_keyed());
        let job = read.has_job.then(|| headers.field::<JobAttempt>());
        let origin = (caller, job);
        let reads_all_headers = read.keys().is_none();
        let fields =
            (call.service(), call.method(), actor, origin, reads_all_headers, vary, &self.baggage);
        let mut key = Vec::with_capacity(128 + args.len());
        postcard::to_extend(&fields, &mut key).ok()?;
        key.extend_from_slice(args);
        Some(key.into())
    }
}

/// The recorder that `Cache::before` has attached to a cacheable call.
pub(super) fn header_reads<'c>(call: &'c Inbound<'_>) -> Option<&'c HeaderReads> {
    call.context().unrecorded_extension()
}
