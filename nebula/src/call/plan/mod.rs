//! What a call is made of, and the state of the calling node that it refers to.
//!
//! A [`CallPlan`] merges the options of the call, those of its client and the method's attributes.
//! It is immutable. An [`OutgoingCall`](outgoing::OutgoingCall) adds what changes while the call runs,
//! and is the one object that unicast, multicast and forwarded calls pass to their attempts.
//!
//! The other modules hold the unsent call ([`spec`]), what it inherits ([`start`]), its client
//! ([`state`]), its node ([`calling_node`]), the members that should serve it ([`roster`]), the
//! [`proxy`] for providers outside the view, and its [`recorder`].

pub(crate) mod calling_node;
pub(crate) mod credits;
pub(crate) mod history;
pub(crate) mod no_candidates;
pub(crate) mod observe;
pub(crate) mod outgoing;
pub(crate) mod proxy;
pub(crate) mod recorder;
pub(crate) mod roster;
pub(crate) mod routing;
pub(crate) mod spec;
pub(crate) mod start;
pub(crate) mod state;
pub(crate) mod tracked;

use std::sync::Arc;
use std::time::Duration;

use macula::rpc::STREAMING_CALLS;
use tokio_util::sync::CancellationToken;

use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::{CalledMethod, StoredSignature};
use crate::call::options::filter::NodeFilter;
use crate::call::options::replicas::FailoverPredicate;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::history::MethodHistory;
use crate::call::plan::proxy::Via;
use crate::call::plan::routing::CallRouting;
use crate::call::plan::spec::{CallSpec, CallTarget};
use crate::call::plan::start::CallStart;
use crate::call::reply::{NodeRef, ReplyMetadataSlot};
use crate::call::routing::router::Router;
use crate::cluster::VersionRequirement;
use crate::cluster::topology_cell::DeclaredTopology;
use crate::contract::context::{Context, current_service};
use crate::contract::info::policy::Policy;
use crate::contract::info::{MethodInfo, ProviderWaitLimit};
use crate::contract::payload::types::TypesKey;
use crate::serve::admission::admitted::AdmittedWork;

/// The merged options of a call, and what it inherits from its caller.
#[derive(Clone)]
pub(crate) struct CallPlan {
    /// `None` for a client without a node, which holds its service directly.
    pub(crate) local_node: Option<Arc<CallingNode>>,
    pub(crate) method: CalledMethod,
    /// The fingerprint of the method's types.
    pub(crate) types_key: TypesKey,
    /// What earlier calls of the method have learned. `None` without a node.
    pub(crate) history: Option<Arc<MethodHistory>>,
    pub(crate) delivery: Delivery,

    /// The load-balancing policy.
    pub(crate) policy: Policy,
    /// Whether the order of the replica set replaces the policy.
    pub(crate) uses_replica_order: bool,
    /// The preference, share and score, if the call has any.
    pub(crate) routing: Option<Arc<CallRouting>>,
    pub(crate) filter: Option<NodeFilter>,
    /// See [`CallSpec::may_decline`].
    pub(crate) may_decline: bool,
    /// The version that the service must have.
    pub(crate) version: Option<VersionRequirement>,
    /// Checks the selector, and defines a majority.
    pub(crate) topology: Option<Arc<DeclaredTopology>>,
    /// The proxy through which the call can reach nodes outside this node's view.
    pub(crate) via: Via,
    /// Whether the call could go to any node, so that its result can be compared across nodes. The
    /// others address a node for its data, on which an error may depend.
    pub(crate) counts_for_error_rate: bool,

    /// How long the call waits while no provider is known.
    pub(crate) wait: ProviderWaitLimit,
    pub(crate) waits_for_capacity: bool,
    /// Set if a second node may be tried while the first is slow.
    pub(crate) hedge: Option<HedgeDelay>,
    /// Recognises the replies after which the call tries another node.
    pub(crate) failover_if: Option<Arc<FailoverPredicate>>,
    /// The slot for the reply headers, if they were requested.
    pub(crate) metadata: Option<ReplyMetadataSlot>,
    /// Set if the method takes or returns a stream.
    pub(crate) streams: Option<Box<StreamOptions>>,

    /// The cancellation that a spawned task inherits from the parent request.
    pub(crate) cancellation: Option<CancellationToken>,
    /// The service whose handler makes the call.
    pub(crate) origin: Option<&'static str>,
    /// Whether a handler or other admitted work makes the call.
    pub(crate) is_nested: bool,
}

/// Whose call it is, and how many nodes get it.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Delivery {
    Unicast,
    Multicast,
    /// A multicast call with a target for each remote cluster. Several of those may be behind one
    /// bridge, so nothing is learned about the nodes.
    ToClusters,
    /// The call of another node, which a hub or a bridge forwards without decoding it.
    #[cfg_attr(not(any(feature = "bridges", feature = "fleets")), allow(dead_code))]
    Forwarded,
}

/// When an attempt counts as slow.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HedgeDelay {
    /// After a delay that is derived from the method's recent latencies.
    Measured,
    Fixed(Duration),
}

/// The options of a call with streams.
#[derive(Clone, Copy, Debug, Default)]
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

impl CallPlan {
    /// Merges the options of a call that begins at `start`.
    #[inline(always)]
    fn new(
        spec: &CallSpec<'_>,
        start: &CallStart,
        types_key: TypesKey,
        mut delivery: Delivery,
    ) -> Self {
        let CallSpec { client_state, method, options, target, .. } = spec;
        let merged = spec.merged_options();
        let local_node = client_state.backend.node();
        let policy = spec.policy();
        let is_unicast = delivery == Delivery::Unicast;
        let has_replicas = matches!(target, CallTarget::Among(_));
        let names_node = matches!(target, CallTarget::Node(_));

        // Unless it names a cluster (`Cart@hq`), a pinned call stays in the local one, or its key
        // would get a second owner. So does a multicast call, because a bridge is not a replica.
        let mut via = local_node.map(|node| Via::new(node, method)).unwrap_or_default();
        let needs_members = policy.is_pinned() || !is_unicast;
        let names_cluster = needs_members && via.has_fallback() && method.names().0.contains('@');
        // A closure sees only the nodes of this cluster.
        let filter = spec.filter();
        let has_closure = filter.is_some() || spec.picker.is_some();
        if (needs_members && !names_cluster)
            || has_replicas
            || has_closure
            || merged.is_local_cluster_only
        {
            via.disable_fallback();
        }
        if !is_unicast && !names_node && via.has_fallback() {
            delivery = Delivery::ToClusters;
        }

        // The topology also lists the members that `failover_if` must try. It does not apply to the
        // providers behind an exclusive proxy.
        let has_selector = !names_node && !has_replicas && spec.selector().is_some();
        let needs_topology = has_selector || merged.failover_if.is_some() || !is_unicast;
        let topology = local_node
            .filter(|_| needs_topology && !via.is_exclusive())
            .and_then(|node| node.current_topology());

        let is_for_data = names_node
            || has_replicas
            || merged.failover_if.is_some()
            || matches!(policy, Policy::Sticky(_) | Policy::Pinned(_));
        let has_streams =
            spec.wants_stream || method.contract().is_some_and(|(_, info)| info.has_streams());
        let hedge_delay = || merged.hedge_delay.map_or(HedgeDelay::Measured, HedgeDelay::Fixed);
        let parent = client_state.handler_context.as_ref();
        let origin = current_service();

        Self {
            local_node: local_node.cloned(),
            method: method.clone(),
            types_key,
            history: spec.defaults().history.clone(),
            delivery,
            policy,
            uses_replica_order: has_replicas && options.policy_option().is_none(),
            routing: CallRouting::new(spec),
            filter,
            may_decline: spec.may_decline,
            version: merged.version.cloned(),
            topology,
            via,
            counts_for_error_rate: is_unicast && !is_for_data,
            wait: merged.provider_wait.unwrap_or(spec.defaults().wait),
            waits_for_capacity: merged.waits_for_capacity,
            hedge: spec.hedge.then(hedge_delay),
            failover_if: merged.failover_if.cloned(),
            metadata: options.metadata().filter(|_| !spec.is_cast).cloned(),
            streams: has_streams
                .then(|| Box::new(StreamOptions::new(spec, merged.idle_timeout, start))),
            cancellation: parent.map(Context::token),
            origin,
            is_nested: origin.is_some() || parent.is_some() || AdmittedWork::is_current(),
        }
    }

    /// The plan of a forwarded call, whose options have been applied by its caller.
    #[cfg(any(feature = "bridges", feature = "fleets"))]
    pub(crate) fn forwarded(local_node: &Arc<CallingNode>, method: CalledMethod) -> Self {
        Self {
            local_node: Some(Arc::clone(local_node)),
            history: Some(local_node.histories.with_statistics(method.names(), None)),
            method,
            types_key: TypesKey::Opaque,
            delivery: Delivery::Forwarded,
            policy: Policy::LeastLoaded,
            uses_replica_order: false,
            routing: None,
            filter: None,
            may_decline: false,
            version: None,
            topology: None,
            via: Via::default(),
            counts_for_error_rate: false,
            wait: ProviderWaitLimit::NoWait,
            waits_for_capacity: false,
            hedge: None,
            failover_if: None,
            metadata: None,
            streams: None,
            cancellation: None,
            origin: None,
            is_nested: true,
        }
    }

    #[inline]
    pub(crate) fn is_multicast(&self) -> bool {
        matches!(self.delivery, Delivery::Multicast | Delivery::ToClusters)
    }

    #[inline]
    pub(crate) fn is_forwarded(&self) -> bool {
        self.delivery == Delivery::Forwarded
    }

    /// The history to which the attempts of the call add.
    #[inline]
    pub(crate) fn attempt_history(&self) -> Option<&Arc<MethodHistory>> {
        self.history.as_ref().filter(|_| self.delivery != Delivery::ToClusters)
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

    /// The router of the called method. `None` for a client without a node.
    #[inline]
    pub(crate) fn router(&self) -> Option<&Arc<Router>> {
        self.history.as_ref().map(|history| &history.router)
    }

    /// Starts a report of why no node is eligible.
    pub(crate) fn empty_report(&self) -> CandidateReport {
        let (service, method) = self.method.names();
        CandidateReport::new(service, method)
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
        self.method.info().is_some()
            || self.method.stored_signature().and_then(StoredSignature::key).is_some()
    }

    /// Whether the call waits until a node accepts it. A keyed call does, because all nodes reject
    /// it while its actor is moving.
    pub(crate) fn waits_until_accepted(&self) -> bool {
        self.wait == ProviderWaitLimit::UntilDeadline
            || (self.policy.is_pinned() && !self.is_forwarded())
    }
}
