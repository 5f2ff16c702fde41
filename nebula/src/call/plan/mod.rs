//! The options of a call, merged before anything runs or is sent.
//!
//! A `CallPlan` combines the options of the call, those of its client and the method's attributes.
//! The driver or the fan-out owns it, and the attempts read it. A few fields follow the call's
//! progress, such as `time_budget`, `local` and `via`.
//!
//! The submodules hold what a plan is made from and refers to: the unsent call ([`spec`]), what it
//! inherits ([`start`]), its client ([`state`]), its node ([`calling_node`]), the members that
//! should serve it ([`roster`]), and the [`proxy`] for providers outside the view.
//!
//! A *signature key* is a hash of a method's signature, which each provider announces. A provider
//! is compatible if it serves the caller's key, or a *shorter key*: that of the same method without
//! some trailing optional arguments. A call by name has no key of its own, and uses the provider's.

pub(crate) mod calling_node;
pub(crate) mod credits;
pub(crate) mod history;
pub(crate) mod no_candidates;
pub(crate) mod observe;
pub(crate) mod proxy;
pub(crate) mod roster;
pub(crate) mod routing;
pub(crate) mod spec;
pub(crate) mod start;
pub(crate) mod state;
pub(crate) mod tracked;

use std::sync::Arc;
use std::time::Duration;

use macula::directory::View;
use macula::identity::NodeId;
use macula::rpc::{CastTerms, DeadlineBudget, Headers, STREAMING_CALLS};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::call::error::attempt::{Attempt, Outcome};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::{CalledMethod, StoredSignature};
use crate::call::options::replicas::{FailoverPredicate, ReplicaSet};
use crate::call::outcome::statistics::CallRecorder;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::history::MethodHistory;
use crate::call::plan::proxy::Via;
use crate::call::plan::routing::CallRouting;
use crate::call::plan::spec::{CallSpec, CallTarget};
use crate::call::plan::start::CallStart;
use crate::call::reply::{NodeRef, ReplyMetadataSlot};
use crate::call::routing::router::Router;
use crate::cluster::topology_cell::DeclaredTopology;
use crate::cluster::{Selector, VersionRequirement};
use crate::contract::context::{Context, current_service};
use crate::contract::info::policy::Policy;
use crate::contract::info::{MethodInfo, ProviderWaitLimit};
use crate::contract::payload::types::TypesKey;
use crate::serve::admission::admitted::AdmittedWork;
use crate::serve::served::ServedService;

/// A call whose options are merged and whose deadline is fixed. Its values are in its
/// [`CallValues`](crate::contract::payload::values::CallValues).
#[derive(Clone)]
pub(crate) struct CallPlan {
    pub(crate) method: CalledMethod,
    /// The signature key that a provider must serve. With `None`, each node is called with the
    /// signature key that it announces.
    pub(crate) key: Option<[u8; 8]>,
    /// Whether several nodes may run the method.
    pub(crate) idempotent: bool,
    pub(crate) targets: TargetFilter,
    /// The load-balancing policy.
    pub(crate) policy: Policy,
    /// Whether the order of the replica set replaces the policy.
    pub(crate) uses_replica_order: bool,
    /// Recognises the replies after which the call tries another node.
    pub(crate) failover_if: Option<Arc<FailoverPredicate>>,
    /// The preference, share and score, if the call has any.
    pub(crate) routing: Option<Arc<CallRouting>>,
    /// The version that the service must have.
    pub(crate) version: Option<VersionRequirement>,
    pub(crate) started: Instant,
    /// The deadline of the call, and how far its handler may extend it.
    pub(crate) time_budget: DeadlineBudget,
    /// The cancellation that a spawned task inherits from the parent request.
    pub(crate) cancellation: Option<CancellationToken>,
    /// How long the call waits while no provider is known.
    pub(crate) wait: ProviderWaitLimit,
    pub(crate) waits_for_capacity: bool,
    /// Set if a second node may be tried while the first is slow.
    pub(crate) hedge: Option<HedgeDelay>,
    pub(crate) is_multicast: bool,
    /// See [`CallSpec::spawns_local`].
    pub(crate) spawns_local: bool,
    /// The local service, if it serves the method.
    pub(crate) local: Option<Arc<ServedService>>,
    /// The topology used to check the selector and to compute a majority. Fixed for the duration of
    /// the call.
    pub(crate) topology: Option<Arc<DeclaredTopology>>,
    /// State cached from earlier calls of the method: latency estimates and negotiated encodings.
    pub(crate) history: Option<Arc<MethodHistory>>,
    /// The fingerprint of the method's types.
    pub(crate) types_key: TypesKey,
    /// The headers that are sent with the arguments.
    pub(crate) headers: Headers,
    /// The slot for the reply headers, if they were requested.
    pub(crate) metadata: Option<ReplyMetadataSlot>,
    /// Set if the method takes or returns a stream.
    pub(crate) streams: Option<StreamOptions>,
    /// The proxy through which the call can reach nodes outside this node's view, and its current
    /// route.
    pub(crate) via: Via,
    /// The service whose handler makes the call.
    origin: Option<&'static str>,
    /// Whether a handler or other admitted work makes the call.
    pub(crate) is_nested: bool,
    pub(crate) cast: Option<CastStep>,
}

/// What the attempts of a cast do.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum CastStep {
    /// They ask for a window, and run nothing.
    Ask,
    /// They deliver the cast, which has its credit.
    Send,
}

/// When an attempt counts as slow.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HedgeDelay {
    /// After a delay that is derived from the method's recent latencies.
    Measured,
    Fixed(Duration),
}

/// The options of a call with streams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamOptions {
    /// The idle timeout between items. It applies to input items until the method replies or opens
    /// its stream.
    pub(crate) idle_timeout: Option<Duration>,
    /// Whether the idle timeout, instead of the deadline, limits the wait for the first input item.
    pub(crate) idle_replaces_timeout: bool,
    /// Whether the server must keep the deadline while it waits for the first input item, so that
    /// its handler can extend it.
    pub(crate) keeps_deadline: bool,
    /// The reply timeout once the method has read its whole input.
    pub(crate) reply_timeout: Duration,
    /// The contract's `max_concurrent`, if that is more streams than two nodes share by default.
    pub(crate) declared_limit: Option<u32>,
}

impl StreamOptions {
    fn new(spec: &CallSpec<'_>, idle_timeout: Option<Duration>, start: &CallStart) -> Self {
        let contract = spec.method.contract();
        let info = contract.map(|(_, info)| info);
        let idle_timeout = idle_timeout.or(info.and_then(MethodInfo::idle_timeout));
        let takes_stream = info.is_some_and(MethodInfo::takes_a_stream);

        // An explicit timeout wins over the idle timeout.
        let has_explicit_timeout =
            spec.options.timeout.is_some() || spec.defaults().has_explicit_timeout;
        let idle_replaces_timeout = idle_timeout.is_some() && !has_explicit_timeout;

        let declared_limit =
            contract.and_then(|(service, method)| method.concurrency().or(service.concurrency()));
        Self {
            idle_timeout,
            idle_replaces_timeout,
            keeps_deadline: takes_stream && !idle_replaces_timeout,
            declared_limit: declared_limit.filter(|limit| *limit > STREAMING_CALLS),
            reply_timeout: start.time_budget.deadline().saturating_duration_since(start.started),
        }
    }
}

/// The nodes that a call targets, once call, client and attributes are merged.
#[derive(Clone, Debug)]
pub(crate) enum TargetFilter {
    /// Any node that serves the method.
    AnyNode,
    Selector(Selector),
    Node(NodeId),
    Among(Arc<ReplicaSet>),
    /// The nodes that a closure will pick from the providers that match the selector, if any.
    PickPending(Option<Selector>),
    /// The nodes that a closure picked, and no others.
    Picked(Vec<NodeId>),
}

impl TargetFilter {
    #[inline]
    fn new(spec: &CallSpec<'_>) -> Self {
        match &spec.target {
            CallTarget::Node(id) => Self::Node(*id),
            CallTarget::Among(replicas) => Self::Among(Arc::clone(replicas)),
            CallTarget::Pick(_) => Self::PickPending(spec.selector().cloned()),
            CallTarget::Unset => spec.selector().cloned().map_or(Self::AnyNode, Self::Selector),
        }
    }

    /// The selector that candidates must match.
    #[inline]
    pub(crate) fn selector(&self) -> Option<&Selector> {
        match self {
            Self::Selector(selector) | Self::PickPending(Some(selector)) => Some(selector),
            _ => None,
        }
    }
}

impl CallPlan {
    /// Merges the options of a call, given its start time, deadline and headers.
    pub(crate) fn new(spec: &CallSpec<'_>, start: CallStart, types_key: TypesKey) -> Self {
        let CallSpec {
            client_state,
            method,
            options,
            target: _,
            hedge,
            wants_stream,
            spawns_local,
            is_cast: _,
        } = spec;
        let merged = spec.merged_options();
        let local_node = client_state.backend.node();
        let targets = TargetFilter::new(spec);
        let has_replicas = matches!(targets, TargetFilter::Among(_));
        let policy = spec.policy();

        // A pinned call stays in the local cluster unless it names a remote cluster (`Cart@hq`).
        // Otherwise its key would get a second owner there, for example while the key is moving.
        let is_pinned_here = policy.is_pinned() && !method.names().0.contains('@');
        let mut via = local_node.map(|node| Via::new(node, method)).unwrap_or_default();
        if is_pinned_here || has_replicas || merged.is_local_cluster_only {
            via.disable_fallback();
        }

        // The topology checks a selector, and lists the members that `failover_if` must try. It
        // does not apply to the providers behind an exclusive proxy.
        let needs_topology =
            (targets.selector().is_some() || merged.failover_if.is_some()) && !via.is_exclusive();
        let topology =
            local_node.filter(|_| needs_topology).and_then(|node| node.current_topology());

        // A call by name needs no signature key: the provider decodes the arguments into its own
        // types.
        let stored_key = method.stored_signature().map(StoredSignature::key);
        let key = stored_key.or_else(|| method.info().map(MethodInfo::key));

        let has_streams =
            *wants_stream || method.contract().is_some_and(|(_, info)| info.has_streams());
        let streams = has_streams.then(|| StreamOptions::new(spec, merged.idle_timeout, &start));

        let origin = current_service();
        Self {
            method: method.clone(),
            key,
            idempotent: method.is_idempotent(),
            targets,
            policy,
            uses_replica_order: has_replicas && options.policy_option().is_none(),
            failover_if: merged.failover_if.cloned(),
            routing: CallRouting::new(spec),
            version: merged.version.cloned(),
            started: start.started,
            time_budget: start.time_budget,
            cancellation: client_state.handler_context.as_ref().map(Context::token),
            wait: merged.provider_wait.unwrap_or(spec.defaults().wait),
            waits_for_capacity: merged.waits_for_capacity,
            hedge: hedge
                .then(|| merged.hedge_delay.map_or(HedgeDelay::Measured, HedgeDelay::Fixed)),
            is_multicast: false,
            spawns_local: *spawns_local,
            local: None,
            topology,
            history: spec.defaults().history.clone(),
            types_key,
            headers: start.headers,
            metadata: options.metadata().cloned(),
            via,
            origin,
            is_nested: origin.is_some()
                || client_state.handler_context.is_some()
                || AdmittedWork::is_current(),
            streams,
            cast: None,
        }
    }

    /// The delay before a hedged call adds an attempt, if it has a choice among these nodes.
    #[inline]
    pub(crate) fn hedge_delay(&self, nodes: &[NodeRef]) -> Option<Duration> {
        match self.hedge.filter(|_| nodes.len() > 1)? {
            HedgeDelay::Fixed(delay) => Some(delay),
            HedgeDelay::Measured => {
                Some(self.history.as_ref()?.latency.hedge_delay(nodes.iter().map(|node| node.id)))
            }
        }
    }

    /// Whether the targets of a multicast call can share one request and its completion queue.
    pub(crate) fn has_same_request_for_all(&self) -> bool {
        let Self {
            via,
            streams,
            cancellation,
            policy,
            // The shared request is built from these, like any other.
            method: _,
            key: _,
            idempotent: _,
            time_budget: _,
            types_key: _,
            headers: _,
            // These have chosen the targets.
            targets: _,
            version: _,
            topology: _,
            wait: _,
            local: _,
            is_nested: _,
            hedge: _,
            // These record the replies.
            history: _,
            origin: _,
            started: _,
            is_multicast: _,
            // These apply only to unicast calls and local attempts.
            uses_replica_order: _,
            failover_if: _,
            routing: _,
            waits_for_capacity: _,
            metadata: _,
            spawns_local: _,
            cast: _,
        } = self;
        via.route.is_none() && streams.is_none() && cancellation.is_none() && !policy.is_pinned()
    }

    /// The method's wire id on the current candidates.
    #[inline]
    pub(crate) fn wire_id(&self) -> u64 {
        let forwarded = self.via.route.as_ref().and_then(|route| route.forwarded_id());
        forwarded.unwrap_or_else(|| self.method.wire_id())
    }

    /// The router of the called method. `None` for a client without a node.
    #[inline]
    pub(crate) fn router(&self) -> Option<&Arc<Router>> {
        self.history.as_ref().map(|history| &history.router)
    }

    /// Returns the recorder for the statistics, if the call is counted.
    #[inline]
    pub(crate) fn recorder(&self) -> Option<CallRecorder<'_>> {
        let statistics = self.history.as_ref()?.statistics.as_deref()?;
        let Self { origin, started, time_budget, .. } = *self;
        let is_per_node = !self.via.has_numerous_providers();
        let deadline = time_budget.deadline();
        Some(CallRecorder { statistics, is_per_node, origin, started, deadline })
    }

    /// Whether the call could have gone to any node, so that its result can be compared across nodes.
    /// The others address a node for its data, on which an error may depend.
    #[inline]
    pub(crate) fn counts_for_error_rate(&self) -> bool {
        !matches!(self.targets, TargetFilter::Node(_) | TargetFilter::Among(_))
            && !self.is_multicast
            && self.failover_if.is_none()
            && !matches!(self.policy, Policy::Sticky(_) | Policy::Pinned(_))
    }

    /// Whether replies can report the load of the method. A proxy would report the load of a node
    /// behind it.
    pub(crate) fn gets_load_reports(&self) -> bool {
        self.streams.is_none() && !self.via.is_forwarded()
    }

    /// The deadline of a local attempt. That of a cast is not the plan's, which bounds its waits.
    pub(crate) fn local_budget(&self) -> DeadlineBudget {
        let terms = self.headers.field::<CastTerms>();
        terms.map_or(self.time_budget, |terms| terms.budget(Instant::now()))
    }

    /// The local service, if it accepts calls.
    pub(crate) fn accepting_local(&self) -> Option<&Arc<ServedService>> {
        self.local.as_ref().filter(|served| served.accepts_local(self.is_nested))
    }

    /// Starts a report of why no node is eligible.
    pub(crate) fn empty_report(&self) -> CandidateReport {
        let (service, method) = self.method.names();
        CandidateReport::new(service, method)
    }

    /// Creates the log of a call whose arguments cannot be sent.
    pub(crate) fn unsent_log(
        &self,
        local_node: Option<&CallingNode>,
        reason: String,
    ) -> AttemptLog {
        let outcome = Outcome::Unwritable(reason.into());
        Attempt::unsent(Some(&NodeRef::local(local_node)), self.started.elapsed(), outcome).into()
    }

    /// Whether a node that serves the method under this signature key is eligible.
    pub(crate) fn accepts_signature(&self, key: [u8; 8]) -> bool {
        self.key.is_none_or(|ours| ours == key || self.shorter_keys().any(|shorter| shorter == key))
    }

    /// The signature keys of the method without its trailing optional arguments, if a generated
    /// client created the call.
    pub(crate) fn shorter_keys(&self) -> impl Iterator<Item = [u8; 8]> {
        let stored =
            self.method.stored_signature().into_iter().flat_map(StoredSignature::shorter_keys);
        self.method.info().into_iter().flat_map(MethodInfo::shorter_keys).chain(stored)
    }

    /// Whether the call has the parameters of its method, unlike a call by name.
    pub(crate) fn knows_shorter_keys(&self) -> bool {
        self.method.info().is_some() || self.method.stored_signature().is_some()
    }

    /// Counts the trailing arguments that are missing from the signature with this key.
    pub(crate) fn missing_args(&self, key: [u8; 8]) -> usize {
        match self.key {
            Some(ours) if ours != key => {
                // Each shorter key omits one more argument, beginning with one.
                self.shorter_keys().position(|shorter| shorter == key).map_or(0, |at| at + 1)
            }
            _ => 0,
        }
    }

    /// Returns the signature key to send to `node`.
    #[inline]
    pub(crate) fn signature_key_for(&self, local_node: &CallingNode, node: &NodeId) -> [u8; 8] {
        match self.key {
            Some(key) if self.shorter_keys().next().is_none() => key,
            ours => self.find_signature_key(local_node, node, ours),
        }
    }

    /// Returns the caller's signature key if `node` serves the method under that key, otherwise the
    /// node's first compatible signature key.
    fn find_signature_key(
        &self,
        local_node: &CallingNode,
        node: &NodeId,
        ours: Option<[u8; 8]>,
    ) -> [u8; 8] {
        if let Some(provider) = self.via.provider(node) {
            return provider.signature;
        }

        let view = local_node.mesh.view();
        let keys = || served_keys(&view, self.wire_id(), node);
        let served = ours.filter(|ours| keys().any(|key| key == *ours));
        let served = served.or_else(|| keys().find(|key| self.accepts_signature(*key)));

        // The node may have left the view since it became a candidate.
        served.or(ours).or_else(|| self.method.key()).unwrap_or_default()
    }

    /// Decides whether a call by name may be treated as idempotent on these `nodes`. Such a call
    /// accepts any signature, and a method with another signature may not be idempotent.
    ///
    /// - If the caller has declared the call idempotent, all nodes must serve the same signature.
    /// - If the local contract says so, all nodes must serve the contract's signature. The call is
    ///   then pinned to it, so that later candidates must serve it too.
    ///
    /// Does nothing if the call already has a signature key.
    pub(crate) fn pin_signature(&mut self, local_node: &CallingNode, nodes: &[NodeRef]) {
        if self.key.is_some() {
            return;
        }

        if self.method.is_declared_idempotent() {
            let mut keys = nodes.iter().map(|node| self.signature_key_for(local_node, &node.id));
            let is_uniform = keys.next().is_none_or(|first| keys.all(|key| key == first));
            self.idempotent &= is_uniform;
        } else {
            let contract_key = self.method.key().filter(|_| self.idempotent);
            let serves =
                |node: &NodeRef| Some(self.signature_key_for(local_node, &node.id)) == contract_key;
            self.key = contract_key.filter(|_| nodes.iter().all(serves));
            self.idempotent = self.key.is_some();
        }
    }

    /// Whether the call waits until a node accepts it. A keyed call does, because all nodes reject
    /// it while its actor is moving.
    pub(crate) fn waits_until_accepted(&self) -> bool {
        self.wait == ProviderWaitLimit::UntilDeadline || self.policy.is_pinned()
    }

    /// The time until the deadline.
    pub(crate) fn remaining(&self) -> Duration {
        self.time_budget.deadline().saturating_duration_since(Instant::now())
    }
}

/// The signature keys under which `node` serves a method.
pub(crate) fn served_keys(
    view: &View,
    method: u64,
    node: &NodeId,
) -> impl Iterator<Item = [u8; 8]> {
    // The providers are sorted by node.
    let providers = view.providers(method);
    let first = providers.partition_point(|provider| provider.node < *node);
    let on_node = providers[first..].iter().take_while(|provider| provider.node == *node);
    on_node.map(|provider| provider.key)
}
