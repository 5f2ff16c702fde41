//! An unsent call, without the `Targets` typestate.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::Instant;

use crate::call::error::CallError;
use crate::call::method::CalledMethod;
use crate::call::options::filter::NodeFilter;
use crate::call::options::picker::NodePicker;
use crate::call::options::replicas::{FailoverPredicate, ReplicaSet};
use crate::call::options::target::{FixedTarget, Target};
use crate::call::options::{Options, RareOptions};
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::recorder::CallRecorder;
use crate::call::plan::state::{ClientState, MethodDefaults};
use crate::call::quorum::fanout::FanoutKind;
use crate::cluster::{Selector, VersionRequirement};
use crate::contract::context::current_service;
use crate::contract::info::policy::Policy;
use crate::contract::info::{MethodInfo, ProviderWaitLimit, ServiceInfo, Stragglers};
use crate::contract::payload::method::Method;
use crate::contract::payload::types::TypesKey;
use crate::contract::payload::values::CallPayload;

/// An unsent call with its arguments.
pub(crate) struct UnsentCall<'a, M: Method> {
    pub(crate) spec: CallSpec<'a>,
    pub(crate) args: M::Args,
    pub(crate) input: M::Input,
}

impl<M: Method> fmt::Debug for UnsentCall<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.spec.format(M::INFO.method_name(), f)
    }
}

/// A call without its arguments.
pub(crate) struct CallSpec<'a> {
    pub(crate) client_state: &'a ClientState,
    pub(crate) method: CalledMethod,
    pub(crate) options: Options,
    pub(crate) target: CallTarget,
    /// Whether `target` is that of the call, and not that of its client.
    pub(crate) has_own_target: bool,
    /// Whether the call is a part of another, whose filters have already accepted its target.
    pub(crate) is_filtered: bool,
    /// The closure that picks among the targets, until the call takes it. Boxed, because few have one.
    pub(crate) picker: Option<Box<NodePicker<'a>>>,
    /// Whether the handler may decline the call, after which another node needs the arguments.
    pub(crate) may_decline: bool,
    pub(crate) hedge: bool,
    /// Whether the caller reads a stream, even if it does not know the method.
    pub(crate) wants_stream: bool,
    /// Whether the call is fire-and-forget.
    pub(crate) is_cast: bool,
    /// Whether a local handler that awaits should move to a task, because the caller reads a stream of
    /// results and does not poll this call between them.
    pub(crate) spawns_local: bool,
}

impl<'a> CallSpec<'a> {
    /// Records a failure before the first attempt in the node's failed-call log, for operators.
    pub(crate) fn record_failure(&self, error: &CallError) {
        let now = Instant::now();
        let mut recorder = self.recorder(now, now);

        // A call that is cancelled or expired before it begins says nothing about its method.
        recorder
            .statistics
            .take_if(|_| matches!(error, CallError::Cancelled(_) | CallError::Deadline(_)));
        recorder.failed(error);
    }

    /// Returns the recorder for a call that needs no plan.
    pub(crate) fn recorder(&self, started: Instant, deadline: Instant) -> CallRecorder<'_> {
        let history = self.defaults().history.as_ref();
        CallRecorder {
            local_node: self.client_state.backend.node().map(Arc::as_ref),
            method: &self.method,
            statistics: history.and_then(|history| history.statistics.as_deref()),
            is_per_node: true,
            origin: current_service(),
            started,
            deadline,
        }
    }

    #[inline(always)]
    pub(crate) fn new(client_state: &'a ClientState, method: CalledMethod) -> Self {
        let is_keyed = || method.contract().is_some_and(|(service, _)| service.is_keyed());
        let target = match client_state.options.rare() {
            Some(rare) if !is_keyed() => rare.target.to_call_target(),
            _ => CallTarget::Unset,
        };
        Self {
            client_state,
            target,
            has_own_target: false,
            is_filtered: false,
            picker: None,
            may_decline: false,
            method,
            options: Options::default(),
            hedge: false,
            wants_stream: false,
            is_cast: false,
            spawns_local: false,
        }
    }

    pub(crate) fn set_target(&mut self, target: CallTarget) {
        self.target = target;
        self.has_own_target = true;
    }

    /// A closure chooses among the targets of its call, and overrides those of the client.
    pub(crate) fn set_picker(&mut self, picker: NodePicker<'a>) {
        if !self.has_own_target {
            self.target = CallTarget::Unset;
        }
        self.picker = Some(Box::new(picker));
    }

    /// Sends the call to a node that its filters and its closure have chosen earlier.
    pub(crate) fn set_chosen_node(&mut self, node: NodeId) {
        self.target = CallTarget::Node(node);
        self.picker = None;
        self.is_filtered = true;
    }

    /// Returns the defaults of the method, for options that the call does not set.
    #[inline]
    pub(crate) fn defaults(&self) -> &'a MethodDefaults {
        self.client_state.defaults(&self.method)
    }

    /// Returns the rarely used options in order of precedence: the call's, then the client's.
    #[inline]
    pub(crate) fn rare_options(&self) -> impl Iterator<Item = &RareOptions> {
        [&self.options, &self.client_state.options].into_iter().filter_map(Options::rare)
    }

    #[inline]
    pub(crate) fn merged_options(&self) -> MergedOptions<'_> {
        self.rare_options().fold(MergedOptions::default(), MergedOptions::or)
    }

    /// Returns the fingerprint of the types of the method.
    pub(crate) fn types_key(&self, payload: &dyn CallPayload) -> TypesKey {
        *self.defaults().types_key.get_or_init(|| payload.types_key())
    }

    /// Returns the call's selector, falling back to the client's and then to the attributes'.
    pub(crate) fn selector(&self) -> Option<&Selector> {
        self.options.selector().or(self.defaults().selector.as_ref())
    }

    /// Returns the filters of the call and of its client. An actor's node is no choice.
    #[inline]
    pub(crate) fn filter(&self) -> Option<NodeFilter> {
        let filters = self.rare_options().filter_map(|rare| rare.filter.clone());
        filters.reduce(NodeFilter::and).filter(|_| !self.policy().is_pinned() && !self.is_filtered)
    }

    /// Returns the node that makes the call, if there is one.
    pub(crate) fn node(&self) -> Option<Arc<CallingNode>> {
        self.client_state.backend.node().cloned()
    }

    /// Returns the policy by which the call chooses a node.
    pub(crate) fn policy(&self) -> Policy {
        self.options.policy_option().unwrap_or(self.defaults().policy)
    }

    /// Returns whether stragglers are cancelled or run to completion once the result is decided.
    pub(crate) fn stragglers(&self, kind: FanoutKind) -> Stragglers {
        let is_quorum = matches!(kind, FanoutKind::Quorum(_));
        let explicit = self.rare_options().find_map(|rare| rare.stragglers);
        let (service, method) = self.method.contract().unzip();
        let attributes = method.and_then(MethodInfo::stragglers);
        let is_idempotent = method.is_some_and(MethodInfo::is_idempotent);
        // An idempotent method may be a write, which every replica of a quorum needs.
        let default =
            if is_idempotent && !is_quorum { Stragglers::Cancel } else { Stragglers::Finish };
        explicit.or(attributes).or(service.and_then(ServiceInfo::stragglers)).unwrap_or(default)
    }

    /// Formats the call for `Debug`. Its arguments belong to the application, and are not printed.
    pub(crate) fn format(&self, method: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call")
            .field("method", &method)
            .field("options", &self.options)
            .field("target", &self.target)
            .finish_non_exhaustive()
    }

    /// Takes the closure that picks the nodes.
    pub(crate) fn take_pick(&mut self) -> Option<NodePicker<'a>> {
        self.picker.take().map(|picker| *picker)
    }
}

/// The rarely used options that a call's plan takes from the call, or else from its client.
#[derive(Default)]
pub(crate) struct MergedOptions<'a> {
    pub(crate) version: Option<&'a VersionRequirement>,
    pub(crate) failover_if: Option<&'a Arc<FailoverPredicate>>,
    pub(crate) hedge_delay: Option<Duration>,
    pub(crate) provider_wait: Option<ProviderWaitLimit>,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) waits_for_capacity: bool,
    pub(crate) is_local_cluster_only: bool,
}

impl<'a> MergedOptions<'a> {
    fn or(self, fallback: &'a RareOptions) -> Self {
        let RareOptions {
            version,
            failover_if,
            hedge_delay,
            provider_wait,
            idle_timeout,
            waits_for_capacity,
            is_local_cluster_only,
            // `CallSpec` merges these with the attributes.
            selector: _,
            target: _,
            filter: _,
            policy: _,
            stragglers: _,
            // `CallRouting` merges these with the node's rules.
            routing: _,
            share_key: _,
            // `CallStart` merges these with what the call inherits.
            headers: _,
            rejection: _,
            continues_trace: _,
            // Only a call has the first, and only a client has the second.
            metadata: _,
            straggler_budget: _,
        } = fallback;
        Self {
            version: self.version.or(version.as_ref()),
            failover_if: self.failover_if.or(failover_if.as_ref()),
            hedge_delay: self.hedge_delay.or(*hedge_delay),
            provider_wait: self.provider_wait.or(*provider_wait),
            idle_timeout: self.idle_timeout.or(*idle_timeout),
            waits_for_capacity: self.waits_for_capacity || *waits_for_capacity,
            is_local_cluster_only: self.is_local_cluster_only || *is_local_cluster_only,
        }
    }
}

/// The target that the call itself sets.
pub(crate) enum CallTarget {
    /// No target is set: the selector of the options applies, or else any provider may be called.
    Unset,
    /// Exactly this node.
    Node(NodeId),
    Among(Arc<ReplicaSet>),
}

impl FixedTarget {
    pub(crate) fn to_call_target(&self) -> CallTarget {
        match &self.0 {
            Target::Unset => CallTarget::Unset,
            Target::Node(id) => CallTarget::Node(*id),
            Target::Among(replicas) => CallTarget::Among(Arc::clone(replicas)),
        }
    }
}

impl fmt::Debug for CallTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unset => f.write_str("Unset"),
            Self::Node(id) => f.debug_tuple("Node").field(id).finish(),
            Self::Among(replicas) => f.debug_tuple("Among").field(&replicas.names).finish(),
        }
    }
}
