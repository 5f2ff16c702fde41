//! The call object: a plan, and what changes while the call runs.
//!
//! A *signature key* is a hash of a method's signature, which each provider announces. A provider
//! is compatible if it serves the caller's key, or a *shorter key*: that of the same method without
//! some trailing optional arguments. A call by name has no key of its own, and uses the provider's.

use crate::call::plan::proxy::RouteRef;
use crate::call::plan::{CallPlan, Delivery};
use crate::contract::info::limits::TIMEOUT_MAX;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::View;
use macula::identity::NodeId;
use macula::rpc::{CastTerms, DeadlineBudget, Headers};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::call::error::attempt::{Attempt, Outcome};
use crate::call::method::StoredSignature;
use crate::call::options::replicas::ReplicaSet;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::recorder::CallRecorder;
use crate::call::plan::spec::{CallSpec, CallTarget};
use crate::call::plan::start::CallStart;
use crate::call::reply::NodeRef;
use crate::cluster::Selector;
use crate::contract::info::{MethodInfo, ProviderWaitLimit};
use crate::contract::payload::types::TypesKey;
use crate::serve::served::ServedService;

/// A call from its start to its end. It dereferences to its [`CallPlan`], which it only lends.
#[derive(Clone)]
pub(crate) struct OutgoingCall {
    plan: CallPlan,
    pub(crate) started: Instant,
    /// The deadline, with the extensions of earlier attempts, and how far a handler may extend it.
    pub(crate) time_budget: DeadlineBudget,
    /// The headers and fields that are sent with the arguments.
    pub(crate) headers: Headers,
    pub(crate) targets: TargetFilter,
    pub(crate) choice: Choice,
    /// The signature key that a provider must serve. With `None`, each node is called with the
    /// signature key that it announces.
    pub(crate) key: Option<[u8; 8]>,
    /// Whether several nodes may run the method. For a call by name, the candidates decide.
    pub(crate) idempotent: bool,
    /// The local service, if it served the method at the last lookup.
    pub(crate) local: Option<Arc<ServedService>>,
    /// See [`CallSpec::spawns_local`].
    pub(crate) spawns_local: bool,
    /// A node was lost, so a proxy should ping the providers that it lists.
    pub(crate) needs_ping: bool,
    pub(crate) cast: Option<CastStep>,
}

impl Deref for OutgoingCall {
    type Target = CallPlan;

    #[inline(always)]
    fn deref(&self) -> &CallPlan {
        &self.plan
    }
}

/// What the attempts of a cast do.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum CastStep {
    /// They ask for a window, and run nothing.
    Ask,
    /// They deliver the cast, which has its credit.
    Send,
}

/// The nodes that a call targets, once call, client and attributes are merged.
#[derive(Clone, Debug)]
pub(crate) enum TargetFilter {
    /// Any node that serves the method.
    AnyNode,
    Selector(Selector),
    Node(NodeId),
    Among(Arc<ReplicaSet>),
}

/// What a call has chosen among its targets.
#[derive(Clone, Debug)]
pub(crate) enum Choice {
    None,
    /// A `pick` closure has yet to run.
    Pending,
    /// The nodes that the closure has picked, and no others.
    Picked(Arc<[NodeId]>),
    /// The earlier targets of a multicast call. They stay targets, because the call itself may have
    /// changed the labels or metrics for which they were chosen.
    Kept(Arc<[NodeId]>),
}

impl TargetFilter {
    #[inline]
    fn new(spec: &CallSpec<'_>) -> Self {
        match &spec.target {
            CallTarget::Node(id) => Self::Node(*id),
            CallTarget::Among(replicas) => Self::Among(Arc::clone(replicas)),
            CallTarget::Unset => spec.selector().cloned().map_or(Self::AnyNode, Self::Selector),
        }
    }

    /// The selector that candidates must match.
    #[inline]
    pub(crate) fn selector(&self) -> Option<&Selector> {
        match self {
            Self::Selector(selector) => Some(selector),
            _ => None,
        }
    }
}

impl OutgoingCall {
    #[inline(always)]
    pub(crate) fn new(
        spec: &CallSpec<'_>,
        start: CallStart,
        types_key: TypesKey,
        delivery: Delivery,
    ) -> Self {
        // A call by name needs no signature key: the provider decodes the arguments into its own
        // types.
        let stored_key = spec.method.stored_signature().and_then(StoredSignature::key);
        Self {
            targets: TargetFilter::new(spec),
            choice: if spec.picker.is_some() { Choice::Pending } else { Choice::None },
            key: stored_key.or_else(|| spec.method.info().map(MethodInfo::key)),
            idempotent: spec.method.is_idempotent(),
            spawns_local: spec.spawns_local,
            ..Self::from_plan(CallPlan::new(spec, &start, types_key, delivery), start)
        }
    }

    /// Creates a call to any provider, of a method that is not idempotent.
    #[inline(always)]
    pub(crate) fn from_plan(plan: CallPlan, start: CallStart) -> Self {
        let CallStart { started, time_budget, headers } = start;
        Self {
            plan,
            started,
            time_budget,
            headers,
            targets: TargetFilter::AnyNode,
            choice: Choice::None,
            key: None,
            idempotent: false,
            local: None,
            spawns_local: false,
            needs_ping: false,
            cast: None,
        }
    }

    /// Makes a cast that has its credit a new call, which starts `now`. That is admitted work without
    /// a caller, so its plan is to wait for a provider that runs it.
    #[inline]
    pub(crate) fn restart_as_cast(&mut self, now: Instant) {
        self.plan.cancellation = None;
        self.plan.wait = ProviderWaitLimit::UntilDeadline;
        self.plan.waits_for_capacity = true;
        self.plan.is_nested = true;

        self.cast = Some(CastStep::Send);
        self.started = now;
        self.time_budget = DeadlineBudget::fixed(now + TIMEOUT_MAX);
    }

    pub(crate) fn has_picker(&self) -> bool {
        matches!(self.choice, Choice::Pending | Choice::Picked(_))
    }

    /// Whether labels or a filter narrow the providers, so that the eligible nodes can change
    /// although the view does not.
    #[inline]
    pub(crate) fn is_narrowed(&self) -> bool {
        self.filter.is_some() || self.targets.selector().is_some_and(macula_selector::has_labels)
    }

    /// The nodes that the call targets by their id.
    pub(crate) fn node_ids(&self) -> &[NodeId] {
        match (&self.choice, &self.targets) {
            (Choice::Picked(ids), _) => ids,
            (_, TargetFilter::Node(id)) => std::slice::from_ref(id),
            _ => &[],
        }
    }

    /// Looks the local service up again, because it may have started or stopped during a wait.
    pub(crate) fn refresh_local(&mut self) {
        if let Some(local_node) = &self.plan.local_node {
            self.local = local_node.local_service_for(&self.plan.method);
        }
    }

    /// The method's wire id on a candidate.
    #[inline]
    pub(crate) fn wire_id(&self, node: &NodeId, route: RouteRef<'_>) -> u64 {
        route.and_then(|route| route.wire_id(node)).unwrap_or_else(|| self.method.wire_id())
    }

    #[inline]
    pub(crate) fn recorder(&self) -> CallRecorder<'_> {
        CallRecorder {
            local_node: self.local_node.as_deref(),
            method: &self.method,
            statistics: self.attempt_history().and_then(|history| history.statistics.as_deref()),
            is_per_node: !self.via.has_numerous_providers(),
            origin: self.origin,
            started: self.started,
            deadline: self.time_budget.deadline(),
        }
    }

    /// The deadline of a local attempt. That of a cast is not the call's, which bounds its waits.
    pub(crate) fn local_budget(&self) -> DeadlineBudget {
        let terms = self.headers.field::<CastTerms>();
        terms.map_or(self.time_budget, |terms| terms.budget(Instant::now()))
    }

    /// The local service, if it accepts calls.
    pub(crate) fn accepting_local(&self) -> Option<&Arc<ServedService>> {
        self.local.as_ref().filter(|served| served.accepts_local(self.is_nested))
    }

    /// The log entry of an attempt whose arguments cannot be sent.
    pub(crate) fn unsent_attempt(&self, reason: String) -> Attempt {
        let caller = NodeRef::local(self.local_node.as_deref());
        let outcome = Outcome::Unwritable(reason.into());
        Attempt::unsent(Some(&caller), self.started.elapsed(), outcome)
    }

    /// Whether a node that serves the method under this signature key is eligible.
    pub(crate) fn accepts_signature(&self, key: [u8; 8]) -> bool {
        self.key.is_none_or(|ours| ours == key || self.shorter_keys().any(|shorter| shorter == key))
    }

    /// Returns the signature key to send to `node`.
    #[inline]
    pub(crate) fn signature_key_for(
        &self,
        local_node: &CallingNode,
        node: &NodeId,
        route: RouteRef<'_>,
    ) -> [u8; 8] {
        match self.key {
            Some(key) if self.shorter_keys().next().is_none() => key,
            _ => self.find_signature_key(local_node, node, route),
        }
    }

    /// Returns the caller's signature key if `node` serves the method under that key, otherwise the
    /// node's first compatible signature key.
    fn find_signature_key(
        &self,
        local_node: &CallingNode,
        node: &NodeId,
        route: RouteRef<'_>,
    ) -> [u8; 8] {
        if let Some(provider) = route.and_then(|route| route.provider(node)) {
            return provider.signature;
        }

        let view = local_node.mesh.view();
        let keys = || served_keys(&view, self.wire_id(node, route), node);
        let ours = self.key;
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
    #[inline]
    pub(crate) fn pin_signature(&mut self, nodes: &[NodeRef], route: RouteRef<'_>) {
        let (None, Some(local_node)) = (self.key, &self.plan.local_node) else { return };

        if self.method.is_declared_idempotent() {
            let mut keys =
                nodes.iter().map(|node| self.signature_key_for(local_node, &node.id, route));
            let is_uniform = keys.next().is_none_or(|first| keys.all(|key| key == first));
            self.idempotent &= is_uniform;
        } else {
            let contract_key = self.method.key().filter(|_| self.idempotent);
            let serves = |node: &NodeRef| {
                Some(self.signature_key_for(local_node, &node.id, route)) == contract_key
            };
            self.key = contract_key.filter(|_| nodes.iter().all(serves));
            self.idempotent = self.key.is_some();
        }
    }

    /// The time until the deadline.
    pub(crate) fn remaining(&self) -> Duration {
        self.time_budget.deadline().saturating_duration_since(Instant::now())
    }

    /// Whether the handler that has made this call is cancelled.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancellation.as_ref().is_some_and(CancellationToken::is_cancelled)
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
