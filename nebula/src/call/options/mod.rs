//! [`Options`]: what a call sets for itself, or a client for all of its calls.
//!
//! The submodules hold the values that need code of their own, such as [`headers`] and a
//! [`picker`]. The call's [`plan`](super::plan) merges the options.

pub(crate) mod filter;
pub(crate) mod headers;
pub(crate) mod not_a_future;
pub(crate) mod picker;
pub(crate) mod replicas;
pub(crate) mod target;
pub(crate) mod via;

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use crate::call::options::target::{FixedTarget, ToNode};
use macula::rpc::admission::Priority;
use macula::rpc::{Field, Headers, MAX_EXTENSIONS};

use crate::call::options::filter::NodeFilter;
use crate::call::options::headers::CallHeaders;
use crate::call::options::replicas::FailoverPredicate;
use crate::call::reply::ReplyMetadataSlot;
use crate::cluster::routing::{Routing, Score, Share};
use crate::cluster::{IntoSelector, NodeInfo, Selector, VersionRequirement};
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::info::{ProviderWaitLimit, Stragglers};
use crate::contract::wire_keys::KEY_HEADER;
use crate::serve::plugin::Refusal;

/// The defaults of a client's calls: `users.with(|o| o.timeout(..).on(..))`.
///
/// Precedence, from highest to lowest: the call's options, the client's options, the attributes of
/// the method and the service, and the node's defaults.
#[derive(Clone, Debug, Default)]
#[must_use = "options do nothing until they are returned to the client"]
pub struct Options {
    pub(crate) timeout: Option<Duration>,
    pub(crate) max_extensions: Option<u32>,
    /// Options that few calls set. Boxed, to keep other calls small.
    extra: Option<Box<RareOptions>>,
}

/// The options that few calls set. Most are documented at their setters, on `Options` or `Call`.
///
/// Destructure these without `..`, so that the compiler finds each path that must handle a new one.
#[derive(Clone, Debug, Default)]
pub(crate) struct RareOptions {
    pub(crate) version: Option<VersionRequirement>,
    pub(crate) selector: Option<Selector>,
    pub(crate) target: FixedTarget,
    pub(crate) filter: Option<NodeFilter>,
    pub(crate) policy: Option<Policy>,
    pub(crate) routing: Routing,
    pub(crate) share_key: Option<StickyKey>,
    pub(crate) stragglers: Option<Stragglers>,
    pub(crate) straggler_budget: Option<usize>,
    pub(crate) hedge_delay: Option<Duration>,
    pub(crate) failover_if: Option<Arc<FailoverPredicate>>,
    pub(crate) provider_wait: Option<ProviderWaitLimit>,
    pub(crate) waits_for_capacity: bool,
    pub(crate) headers: CallHeaders,
    /// An interceptor's rejection.
    pub(crate) rejection: Option<Refusal>,
    /// Receives the replying node and its reply headers, if they were requested.
    pub(crate) metadata: Option<ReplyMetadataSlot>,
    pub(crate) idle_timeout: Option<Duration>,
    /// The header `traceparent` is the parent of the call's own span.
    pub(crate) continues_trace: bool,
    /// Set by `near_only`.
    pub(crate) is_local_cluster_only: bool,
}

impl Options {
    /// Sets the call timeout, measured from the first poll and capped at 24 hours. With a zero
    /// timeout, every call fails immediately with `Deadline`, and nothing is sent.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout.min(TIMEOUT_MAX));
        self
    }

    /// Sets the idle timeout of streams: a stream fails with
    /// [`CallError::Deadline`](crate::CallError::Deadline) if no item arrives for this long.
    ///
    /// By default a stream may stay idle indefinitely, because the call timeout only limits the
    /// time until the method starts sending. For the first item of an upload, `idle` replaces the
    /// default timeout, but not one that the call, its client or an attribute sets.
    pub fn idle(mut self, time: Duration) -> Self {
        self.extra().idle_timeout = Some(time);
        self
    }

    /// Sets how many times a handler may [extend](crate::Context::extend) its call's deadline. 0
    /// disables extensions, and values are capped at 1000. A call takes at most
    /// `timeout * (extensions + 1)` in total.
    pub fn max_extensions(mut self, extensions: u32) -> Self {
        self.max_extensions = Some(extensions.min(MAX_EXTENSIONS));
        self
    }

    /// Sets whether attempts that are still in flight when a `first` or `quorum` call is decided
    /// are cancelled or run to completion.
    pub fn stragglers(mut self, stragglers: Stragglers) -> Self {
        self.extra().stragglers = Some(stragglers);
        self
    }

    /// Limits the memory that this node's stragglers hold for each destination. The default is
    /// 32 MiB, and `usize::MAX` removes the limit.
    ///
    /// A straggler counts with its encoded arguments plus 4 KiB. If it does not fit when its call
    /// is decided, it is cancelled, so it may have run in part, and is
    /// [reported](crate::call::Votes::stragglers). One straggler per destination always fits. All
    /// clients of a node share the count, and each applies its own limit.
    ///
    /// ```
    /// let options = nebula::Options::default().straggler_budget(256 << 20);
    /// ```
    pub fn straggler_budget(mut self, bytes: usize) -> Self {
        self.extra().straggler_budget = Some(bytes);
        self
    }

    /// Makes calls wait for a provider, up to their deadline, and sends them as soon as one is
    /// known. Use it in programs that may start long before the services they need. A quorum waits
    /// until it has enough providers.
    ///
    /// Without this or [`no_wait`](Self::no_wait), a call waits only while a provider is likely to
    /// appear, within its deadline:
    ///
    /// - until two seconds after a node last joined, left or changed;
    /// - until ten seconds after the calling node started, if it has met no other node or a node
    ///   that the [topology](crate::Topology) declares is missing.
    ///
    /// While none of the calling node's seeds has responded, such a call waits until its deadline.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Clock { #[api] async fn ticks(&self) -> u8; }
    /// # async fn run(node: &Node) -> nebula::Result<()> {
    /// let clock = ClockClient::new(node).with(|options| options.wait_for_provider());
    /// let ticks = clock.ticks().await?;
    /// let now_or_never = clock.ticks().no_wait().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn wait_for_provider(mut self) -> Self {
        self.extra().provider_wait = Some(ProviderWaitLimit::UntilDeadline);
        self
    }

    /// Makes a call that every node rejects as overloaded retry until its deadline, so the timeout
    /// must cover the whole batch. A rejected call has not run, so this is safe for any method.
    ///
    /// The retries respect `retry_after`, and do not use the retry budget. Their backoff grows with
    /// the time waited, so calls are admitted in no particular order. A call with no time left for
    /// another retry fails with [`Overloaded`](crate::CallError::Overloaded).
    ///
    /// This has no effect on multicast calls, on a client without a node, or on calls to actors,
    /// which a retry would reorder.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let batch = nebula::Options::default().wait_for_capacity().timeout(Duration::from_secs(600));
    /// ```
    pub fn wait_for_capacity(mut self) -> Self {
        self.extra().waits_for_capacity = true;
        self
    }

    /// Makes calls fail immediately if no provider is known, even while the node is still joining
    /// its cluster. A [cast](crate::Call::cast) also fails instead of waiting for a credit.
    pub fn no_wait(mut self) -> Self {
        self.extra().provider_wait = Some(ProviderWaitLimit::NoWait);
        self
    }

    /// Adds a request header to each call, for plugins and handlers to read
    /// ([`Context::header`](crate::Context::header)). Setting a key again replaces its value.
    ///
    /// A key is a lower-case token of at most 64 bytes, and a value is any string of at most 8 KiB.
    /// A call has at most 32 headers, totalling at most 16 KiB. A header that breaks these rules
    /// fails the call before anything is sent.
    pub fn header(mut self, key: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.set_header(key.as_ref(), value.as_ref());
        self
    }

    /// Restricts calls to nodes that match the selector.
    pub fn on(mut self, selector: impl IntoSelector) -> Self {
        self.extra().selector = Some(selector.into_selector());
        self.extra().target = FixedTarget::default();
        self
    }

    /// Restricts calls to the nodes that the closure accepts: see [`Call::filter`](crate::Call::filter).
    /// Calls to actors ignore it.
    pub fn filter(mut self, accepts: impl Fn(&NodeInfo) -> bool + Send + Sync + 'static) -> Self {
        let filter = &mut self.extra().filter;
        *filter =
            filter.take().into_iter().chain([NodeFilter::new(accepts)]).reduce(NodeFilter::and);
        self
    }

    /// Sends calls to exactly this node, like [`Call::to`](crate::Call::to). It replaces an earlier
    /// [`on`](Self::on), and a call that chooses nodes itself overrides it. Calls to actors ignore it.
    ///
    /// ```
    /// # #[nebula::service(global)] trait Log { #[api] async fn length(&self) -> u64; }
    /// # fn example(log: LogClient) {
    /// let peer = log.with(|options| options.to("db-1"));
    /// # }
    /// ```
    pub fn to(mut self, node: impl ToNode) -> Self {
        let extra = self.extra();
        (extra.target, extra.selector) = (node.into_target(), None);
        self
    }

    /// Keeps calls in this cluster, even if no node here serves the method and a
    /// [bridge](crate::guide::bridges) leads to a cluster that does.
    pub fn near_only(mut self) -> Self {
        self.extra().is_local_cluster_only = true;
        self
    }

    /// Restricts calls to services whose announced version matches `requirement`, including the
    /// service on the local node.
    ///
    /// A service without a version, or with a version that does not have three numbers, is
    /// excluded. The method's signature must still match the caller's. Nodes with other versions
    /// still count towards the size of a majority, just like nodes that are down.
    ///
    /// Use this option if the contract has its own method named `version`.
    pub fn version(mut self, requirement: VersionRequirement) -> Self {
        self.extra().version = Some(requirement);
        self
    }

    /// Sets the load-balancing policy, which decides the node that a unicast call tries first.
    /// Multicast calls go to all targets, and a keyed call goes to its key's node.
    pub fn policy(mut self, policy: Policy) -> Self {
        // An actor key is stored as a policy, and must not be replaced.
        let current = &mut self.extra().policy;
        *current = current.filter(|current| current.is_pinned()).or(Some(policy));
        self
    }

    /// Sets the priority of calls: see [`Call::priority`](crate::Call::priority).
    pub fn priority(mut self, priority: Priority) -> Self {
        self.extra().headers.priority = Some(priority);
        self
    }

    /// Prefers the nodes that match the selector: see [`Call::prefer`](crate::Call::prefer).
    pub fn prefer(mut self, selector: impl IntoSelector) -> Self {
        self.extra().routing.prefer = Some(selector.into_selector());
        self
    }

    /// Sends a fraction of the calls to a group of nodes: see [`Call::share`](crate::Call::share).
    pub fn share(mut self, share: Share) -> Self {
        self.extra().routing.share = Some(share);
        self
    }

    /// Sets the key for a share: see [`Call::share_key`](crate::Call::share_key).
    pub fn share_key(mut self, key: impl Hash) -> Self {
        self.extra().share_key = Some(StickyKey::of(&key));
        self
    }

    /// Balances calls by a score: see [`Call::balance_by`](crate::Call::balance_by).
    pub fn balance_by(mut self, score: Score) -> Self {
        self.extra().routing.score = Some(score);
        self
    }

    /// The routing rules, if any.
    #[inline]
    pub(crate) fn routing(&self) -> Option<&Routing> {
        Some(&self.extra.as_ref()?.routing).filter(|routing| !routing.is_empty())
    }

    /// Returns the rare options for writing, and allocates them on first use.
    pub(super) fn extra(&mut self) -> &mut RareOptions {
        self.extra.get_or_insert_default()
    }

    /// Whether no rarely used option is set.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.extra.is_none()
    }

    #[inline]
    pub(crate) fn rare(&self) -> Option<&RareOptions> {
        self.extra.as_deref()
    }

    #[inline]
    pub(crate) fn selector(&self) -> Option<&Selector> {
        self.extra.as_ref()?.selector.as_ref()
    }

    #[inline]
    pub(crate) fn policy_option(&self) -> Option<Policy> {
        self.extra.as_ref()?.policy
    }

    pub(crate) fn set_hedge_delay(&mut self, delay: Duration) {
        self.extra().hedge_delay = Some(delay.min(TIMEOUT_MAX));
    }

    #[inline]
    pub(crate) fn headers(&self) -> Option<&CallHeaders> {
        self.extra.as_deref().map(|extra| &extra.headers)
    }

    /// Returns the header from the call's options (`self`), falling back to the client's.
    pub(crate) fn header_or<'o>(&'o self, client: &'o Self, key: &str) -> Option<&'o str> {
        [self, client].into_iter().find_map(|options| options.headers()?.headers.get(key))
    }

    /// Sets a header. An invalid one fails the call when it starts. [`KEY_HEADER`] also pins the
    /// call to the owner of that key.
    pub(crate) fn set_header(&mut self, key: &str, value: &str) {
        self.extra().headers.insert(key, value);
        if key == KEY_HEADER {
            self.extra().policy = Some(Policy::Pinned(StickyKey::of(value)));
        }
    }

    /// Sets a field of the request. Only the options of a call may have one, not those of a client.
    pub(crate) fn set_field(&mut self, field: &impl Field) {
        self.extra().headers.headers.set_field(field);
    }

    /// Sets the actor key: `headers` holds only the key header, and `hash` is the key's hash.
    #[cfg(feature = "actors")]
    pub(crate) fn set_key(&mut self, headers: Headers, hash: StickyKey) {
        let extra = self.extra();
        extra.headers.headers = headers;
        extra.policy = Some(Policy::Pinned(hash));
    }

    pub(crate) fn reject(&mut self, rejection: Refusal) {
        self.extra().rejection = Some(rejection);
    }

    pub(crate) fn rejection(&self) -> Option<&Refusal> {
        self.extra.as_ref()?.rejection.as_ref()
    }

    /// Makes the call's span a child of the span in its `traceparent` header.
    pub(crate) fn continue_trace(&mut self) {
        self.extra().continues_trace = true;
    }

    /// The slot for the reply headers, if they were requested.
    #[inline]
    pub(crate) fn metadata(&self) -> Option<&ReplyMetadataSlot> {
        self.extra.as_ref()?.metadata.as_ref()
    }

    /// Requests the reply headers, and returns the slot that will hold them.
    pub(crate) fn request_metadata(&mut self) -> ReplyMetadataSlot {
        self.extra().metadata.get_or_insert_default().clone()
    }
}
