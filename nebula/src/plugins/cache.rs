//! The [`Cache`] plugin, which caches replies on the serving node.
//!
//! A reply's key includes the headers that its call has read, which are known only after the call.
//! So the `before` hook attaches a `HeaderReads` recorder to the call, and `around` then:
//!
//! 1. looks the call up under each set of headers that earlier calls of the method have read;
//! 2. runs the method, and stores the reply under the headers that this call has read.
//!
//! Plugins *above* the cache wrap its `around`, and those *below* it run inside.

mod store;

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use macula::rpc::Headers;
use nebula_codec::size_limit::count_discarded;
use nebula_util::sync::Mutex;
use serde::{Deserialize, Serialize};

use self::store::{KeyParts, ReplyCacheInner, header_reads};
use super::common::{ElapsedClock, PluginSettings, config_integer, require_methods};
use super::logic::lru::LruSizeLimits;
use crate::contract::context::header_reads::HeaderReads;
use crate::contract::context::trace::otel;
use crate::contract::error::{Error, Result};
use crate::serve::instance::resync::{Clear, ClearedByResync};
use crate::serve::plugin::{Around, Host, Inbound, Plugin, Refusal, Updated};
use crate::serve::settings::{Invalid, Schema};
use crate::serve::supervisor::children::Children;

/// The default and the maximum number of replies.
const DEFAULT_ENTRIES: u32 = 1024;
const MAX_ENTRIES: u32 = 1_000_000;
/// The default and the maximum number of bytes.
const DEFAULT_BYTES: u64 = 64 << 20;
const MAX_BYTES: u64 = 1 << 40;
/// The maximum time to live: 30 days.
const MAX_TTL_MS: u64 = 30 * 24 * 60 * 60 * 1000;

/// Caches replies for a time to live, keyed by method and arguments. The method does not run on a
/// cache hit.
///
/// Cached methods must be listed explicitly, since an `idempotent` method may write, and a cache
/// hit skips the write. Only replies of `idempotent` methods can be cached. An `Err` of a method is
/// not cached. Arguments are equal if their encodings are.
///
/// A reply goes only to callers that agree in all that its call may have learned of its own caller,
/// in the method or in a plugin below the cache:
///
/// | in the key | if the call |
/// |---|---|
/// | a [header](crate::Context::header) | reads it, or forwards it to a nested call or a job |
/// | all headers, including the trace | reads [all](crate::Context::headers) |
/// | the [calling node](crate::Context::caller), or the background job and its attempt | reads it |
/// | what a `before` hook has read of these | looks up an [extension](crate::Context::extension) |
/// | the headers that the node's calls [inherit](crate::NodeBuilder::inherit_header), the priority, the caller's cluster, and OpenTelemetry's baggage | always |
///
/// The deadline, trace ids, `tracestate`, and the task-local values of a local caller are not in the
/// key. **If a reply depends on a header through a plugin above the cache, name that header with
/// [`vary`](Self::vary).** If it does not depend on a header in the key, such as a request id that is
/// only logged, or `baggage`, name that header with [`ignore`](Self::ignore). The cache logs a warning
/// if a header's values never repeat.
///
/// [Reply headers](crate::Context::reply_header) are not cached: a reply from the cache has none,
/// unless a plugin above sets them again.
///
/// A reply may be stale for up to the [`ttl`](Self::ttl). After a change, [`clear`](Self::clear)
/// removes all replies immediately, and replies of calls in flight are not cached. A clone is
/// another handle to the same cache: give a clone to the methods that write, so that they can
/// invalidate the cache.
///
/// The plugins below this one do not see cache hits. [`Authorize`](super::Authorize) still applies: it rejects
/// calls in its `before` hook, which always runs first.
///
/// Limits: 1024 replies and 64 MiB including keys by default. The least recently used replies are
/// evicted first, and a reply that takes more than an eighth of the bytes is not cached. The cache
/// is cleared when the service stops. Its configuration section, [`CacheConfig`], is
/// `[plugins.cache]`.
///
/// ```
/// use std::time::Duration;
/// use nebula::plugins::Cache;
///
/// let cache = Cache::ttl(Duration::from_secs(5)).method("find").capacity(10_000);
/// let handle = cache.clone();
/// // .. Service::new(store).plugin(cache) .. and after a change:
/// handle.clear();
/// ```
#[derive(Clone, Debug)]
pub struct Cache(Arc<ReplyCacheInner>);

/// The section `[plugins.cache]`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct CacheConfig {
    /// The time to live of a reply, in milliseconds: from 1 ms to 30 days. A change also applies to
    /// replies that are already cached.
    pub ttl_ms: u64,
    /// The wire names of the methods whose replies are cached.
    pub methods: Vec<String>,
    /// The maximum number of replies, from one to a million; 1024 by default.
    pub capacity: u32,
    /// The maximum size of replies and keys in bytes, from 4 KiB to 1 TiB; 64 MiB by default.
    pub max_bytes: u64,
    /// Whether each caller only gets replies to its own calls.
    pub per_caller: bool,
    /// The headers that a reply depends on, with keys in lower case.
    pub vary: Vec<String>,
}

impl CacheConfig {
    fn check(&self) -> Result<(), Invalid> {
        let invalid = |key: &str, message: &str| Err(Invalid::new(key, message));
        if !(1..=MAX_TTL_MS).contains(&self.ttl_ms) {
            return invalid("ttl_ms", "must be between 1 and 2592000000 (30 days)");
        }
        if !(1..=MAX_ENTRIES).contains(&self.capacity) {
            return invalid("capacity", "must be between 1 and 1000000");
        }
        if !(4096..=MAX_BYTES).contains(&self.max_bytes) {
            return invalid("max_bytes", "must be between 4096 (4 KiB) and 1099511627776 (1 TiB)");
        }

        let mut headers = Headers::new();
        match self.vary.iter().try_for_each(|key| headers.insert(key, "")) {
            Ok(()) => Ok(()),
            Err(error) => invalid("vary", &error.to_string()),
        }
    }

    /// Whether the reply to this call is cached.
    fn is_cacheable(&self, call: &Inbound<'_>) -> bool {
        self.methods.iter().any(|name| name == call.method())
    }

    fn size_limits(&self) -> LruSizeLimits {
        let entries = self.capacity as usize;
        LruSizeLimits { entries, bytes: usize::try_from(self.max_bytes).unwrap_or(usize::MAX) }
    }
}

impl Cache {
    /// Creates a cache with this time to live, in whole milliseconds from 1 ms to 30 days. No
    /// method is cached yet.
    pub fn ttl(ttl: Duration) -> Self {
        let config = CacheConfig {
            ttl_ms: config_integer(ttl.as_millis()),
            methods: Vec::new(),
            capacity: DEFAULT_ENTRIES,
            max_bytes: DEFAULT_BYTES,
            per_caller: false,
            vary: Vec::new(),
        };
        Self::from_parts(config, Vec::new())
    }

    fn from_parts(config: CacheConfig, ignored_headers: Vec<String>) -> Self {
        let settings = PluginSettings::new(config);
        let clock = ElapsedClock::default();
        Self(Arc::new(ReplyCacheInner {
            settings,
            ignored_headers,
            clock,
            inherited_headers: OnceLock::new(),
            state: Mutex::default(),
        }))
    }

    /// Caches the replies of the method with this wire name. The service does not start if it has
    /// no such method, or if the method is not idempotent.
    #[must_use]
    pub fn method(self, name: impl Into<String>) -> Self {
        self.with(|config| config.methods.push(name.into()))
    }

    /// Sets the maximum number of replies: from one to a million, 1024 by default.
    #[must_use]
    pub fn capacity(self, replies: u32) -> Self {
        self.with(|config| config.capacity = replies)
    }

    /// Sets the maximum size of replies and keys: from 4 KiB to 1 TiB, 64 MiB by default.
    #[must_use]
    pub fn max_bytes(self, bytes: u64) -> Self {
        self.with(|config| config.max_bytes = config_integer(bytes.into()))
    }

    /// Caches replies separately for each caller, even if the method does not look at its caller.
    /// All callers without a node identity count as one caller.
    #[must_use]
    pub fn per_caller(self) -> Self {
        self.with(|config| config.per_caller = true)
    }

    /// Adds the header with this lowercase key to the cache key: a cached reply is only used for
    /// calls with the same header value. A missing header only matches a missing header. Can be
    /// called multiple times.
    #[must_use]
    pub fn vary(self, header: impl Into<String>) -> Self {
        self.with(|config| config.vary.push(header.into()))
    }

    /// Keeps the header with this lowercase key out of the cache key, although calls read or inherit
    /// it. Use it for a header that is only logged, such as a request id, which would otherwise give
    /// each call its own entry. Can be called multiple times.
    ///
    /// **Callers that differ only in this header share replies**, so never ignore a header that
    /// identifies a user or a tenant. [`vary`](Self::vary) takes precedence. The service does not
    /// start if the key is invalid.
    ///
    /// ```
    /// use std::time::Duration;
    /// use nebula::plugins::Cache;
    ///
    /// let cache = Cache::ttl(Duration::from_secs(5)).method("find").ignore("request-id");
    /// ```
    #[must_use]
    pub fn ignore(self, header: impl Into<String>) -> Self {
        let mut ignored_headers = self.0.ignored_headers.clone();
        ignored_headers.push(header.into());
        Self::from_parts(CacheConfig::clone(&self.0.settings.current()), ignored_headers)
    }

    /// Returns a new cache with changed settings. Settings are changed only before the cache is in
    /// use.
    fn with(self, change: impl FnOnce(&mut CacheConfig)) -> Self {
        let mut config = CacheConfig::clone(&self.0.settings.current());
        change(&mut config);
        Self::from_parts(config, self.0.ignored_headers.clone())
    }

    /// Removes all replies. Replies of calls in flight are not cached.
    pub fn clear(&self) {
        let mut state = self.0.state.lock();
        state.replies.clear();
        state.epoch += 1;
    }

    /// The number of cached replies, including expired ones that have not been removed yet.
    pub fn len(&self) -> usize {
        self.0.state.lock().replies.len()
    }

    /// Whether no reply is cached.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Clear for ReplyCacheInner {
    fn clear(self: Arc<Self>) {
        Cache(self).clear();
    }
}

#[macula_macros::plugin]
impl Plugin for Cache {
    fn name(&self) -> Cow<'static, str> {
        "cache".into()
    }

    fn config(&self) -> Option<Schema> {
        self.0.settings.schema(CacheConfig::check)
    }

    async fn start(&self, host: &Host) -> Result<Children> {
        for key in &self.0.ignored_headers {
            let invalid =
                |error| Error::msg(format!("`Cache::ignore({key:?})` is invalid: {error}"));
            // Inserting the key validates it.
            Headers::new().insert(key, "").map_err(invalid)?;
        }
        if let Some(node) = host.node() {
            self.0.inherited_headers.get_or_init(|| node.calling_node().inherited_headers.clone());
        }
        if let Some(extensions) = host.extensions() {
            extensions
                .get_or_insert_with(ClearedByResync::default)
                .add(Arc::<ReplyCacheInner>::downgrade(&self.0));
        }
        self.updated(host).await?;
        Ok(Children::new())
    }

    async fn stop(&self, _: &Host) -> Result<()> {
        self.clear();
        Ok(())
    }

    async fn updated(&self, host: &Host) -> Result<Updated> {
        self.0.settings.load(host, |config| check_methods(host, config))?;
        let size_limits = self.0.settings.current().size_limits();
        self.0.state.lock().replies.shrink(size_limits);
        Ok(Updated::Kept)
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        // Recording must begin here, because the `before` hooks of the plugins below may read
        // headers, and they all run ahead of `around`.
        if self.0.settings.current().is_cacheable(call) && header_reads(call).is_none() {
            call.insert_extension(HeaderReads::default());
        }
        Ok(())
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let Self(inner) = self;
        let config = Arc::clone(&inner.settings.current());

        // The settings may have changed since `before`.
        let Some(reads) = header_reads(&call).filter(|_| config.is_cacheable(&call)) else {
            return call.next().await;
        };
        reads.reach_cache();
        let Some(args) = call.encoded_args() else { return call.next().await };

        let headers = call.context().unrecorded_headers().clone();
        let inherited = inner.inherited_headers.get().map_or(&[][..], |keys| keys);
        let ignored = &inner.ignored_headers;
        let mut baggage = otel::baggage();
        baggage.retain(|(header, _)| !ignored.contains(header));
        let parts = KeyParts { config: &config, args, headers, baggage, inherited, ignored };

        if inner.try_reply_from_cache(&mut call, &parts) {
            return Ok(());
        }

        // A reply is not cached if `clear` ran during its call.
        let epoch = inner.state.lock().epoch;
        call.next().await?;

        // The encoder discards what exceeds `max_bytes`, so the reply is complete only if the count
        // of discarded bytes is 0.
        let max_bytes = config.size_limits().bytes;
        if !call.is_error()
            && let (Some(reply), 0) = count_discarded(max_bytes, || call.encoded_reply())
            && let Some(key) = inner.learn_key(&call, &parts)
        {
            let now = inner.clock.nanos();
            let size_limits = inner.settings.current().size_limits();
            let mut state = inner.state.lock();
            if state.epoch == epoch {
                // Copy to drop spare capacity: the encoder's buffer may be twice as large as the
                // reply.
                let reply = Bytes::copy_from_slice(&reply);
                state.replies.insert(key, reply, now, size_limits);
            }
        }
        Ok(())
    }
}

/// Checks that the service has the named methods, that there is at least one, and that all are
/// idempotent.
fn check_methods(host: &Host, config: &CacheConfig) -> Result<()> {
    require_methods(host, &config.methods)?;
    if config.methods.is_empty() {
        return Err(Error::msg(
            "the cache has no methods to cache; list the read-only methods with `.method(..)`",
        ));
    }

    let is_listed = |name: &str| config.methods.iter().any(|method| method == name);
    let methods = host.methods();
    let mut cached = methods.iter().filter(|method| is_listed(method.method_name()));
    match cached.find(|method| !method.is_idempotent()) {
        None => Ok(()),
        Some(method) => Err(Error::msg(format!(
            "cannot cache `{}`: the method is not idempotent; remove it from the cache, or \
             mark it `#[api(idempotent)]`",
            method.method_name()
        ))),
    }
}
