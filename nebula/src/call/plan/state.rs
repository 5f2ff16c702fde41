//! State shared by all calls of a client: its node or service, and each method's merged options.

use std::sync::{Arc, OnceLock};

use macula::rpc::Headers;

use crate::call::method::{CalledMethod, MethodContract};
use crate::call::options::Options;
use crate::call::options::headers;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::history::MethodHistory;
use crate::cluster::Selector;
use crate::contract::context::Context;
use crate::contract::context::header_reads::record_inherited;
use crate::contract::info::limits::{CallTimeLimits, EXTENSIONS_DEFAULT, TIMEOUT_DEFAULT};
use crate::contract::info::policy::Policy;
use crate::contract::info::{MethodInfo, ProviderWaitLimit, ServiceInfo};
use crate::contract::payload::types::TypesKey;
use crate::serve::served::ServedService;
use crate::serve::slot::ServiceSlot;

/// The state that all calls of a handle share.
#[derive(Clone, Debug)]
pub(crate) struct ClientState {
    pub(crate) backend: ClientBackend,
    pub(crate) options: Options,
    /// The renamed contract, if the called service's name differs from the contract's own name.
    pub(crate) renamed: Option<&'static ServiceInfo>,
    /// The context of the handler that makes the calls, if it makes them from a separate task.
    pub(crate) handler_context: Option<Context>,
    /// The defaults of each method, by [`CalledMethod::index`].
    methods: Arc<[MethodDefaults]>,
}

/// The node or the service to which a handle belongs.
#[derive(Clone, Debug)]
pub(crate) enum ClientBackend {
    /// A service in this process, without a node.
    InProcess(Arc<ServedService>),
    /// A node, and the service's slot on that node, which is filled if the node serves it locally.
    Node { local_node: Arc<CallingNode>, local: Arc<ServiceSlot> },
}

impl ClientBackend {
    /// The node, if there is one.
    pub(crate) fn node(&self) -> Option<&Arc<CallingNode>> {
        match self {
            Self::InProcess(_) => None,
            Self::Node { local_node, .. } => Some(local_node),
        }
    }
}

impl ClientState {
    /// Creates the state of a client with default options. `renamed` is set if the service has a
    /// different name than the contract `info`.
    pub(crate) fn new(
        info: &'static ServiceInfo,
        backend: ClientBackend,
        renamed: Option<&'static ServiceInfo>,
    ) -> Self {
        let options = Options::default();
        let methods = method_defaults(renamed.unwrap_or(info), &backend, &options);
        Self { backend, options, renamed, handler_context: None, methods }
    }

    /// Returns a copy with different options.
    pub(crate) fn with_options(&self, info: &'static ServiceInfo, options: Options) -> Self {
        let methods = method_defaults(self.renamed.unwrap_or(info), &self.backend, &options);
        Self { options, methods, ..self.clone() }
    }

    /// Returns a copy for calls on behalf of the handler with this context.
    pub(crate) fn within(&self, cx: Context) -> Self {
        Self { handler_context: Some(cx), ..self.clone() }
    }

    /// Creates the state for calling one method by name through `local_node`.
    pub(crate) fn by_name(local_node: &Arc<CallingNode>, method: &CalledMethod) -> Self {
        let local = local_node.slots.get(method.names().0).unwrap_or_default();
        let backend = ClientBackend::Node { local_node: Arc::clone(local_node), local };
        let options = Options::default();
        let mut defaults = MethodDefaults::new(&backend, &options, method.contract());
        defaults.history.get_or_insert_with(|| local_node.histories.unregistered(method.names()));
        Self { backend, options, renamed: None, handler_context: None, methods: [defaults].into() }
    }

    /// Merges the headers of the client and the `call` with those inherited from `outer`, the
    /// headers of the enclosing handler. The second result is the reason if they cannot be sent.
    pub(crate) fn merge_headers(
        &self,
        call: &Options,
        outer: &Headers,
    ) -> (Headers, Option<String>) {
        let listed_keys = self.backend.node().map_or(&[][..], |node| &node.inherited_headers);
        // Forwarding a header counts as reading it, because the handler's reply may then depend on
        // it. A reply cache needs to know that.
        for key in listed_keys {
            match &self.handler_context {
                Some(cx) => cx.record_header_read(Some(key)),
                None => record_inherited(key),
            }
        }

        headers::merge(self.options.headers(), call.headers(), outer, listed_keys)
    }

    /// The defaults of the method, for options that a call does not set.
    #[inline]
    pub(crate) fn defaults(&self, method: &CalledMethod) -> &MethodDefaults {
        self.methods.get(method.index()).unwrap_or(&UNSET_DEFAULTS)
    }
}

/// Returns the defaults of each method of the service.
fn method_defaults(
    info: &'static ServiceInfo,
    backend: &ClientBackend,
    options: &Options,
) -> Arc<[MethodDefaults]> {
    let methods =
        info.by_index(|method| Some(MethodDefaults::new(backend, options, Some((info, method)))));
    methods.into_iter().map(|defaults| defaults.unwrap_or_else(|| UNSET_DEFAULTS.clone())).collect()
}

/// The options of the client, the attributes and the node for one method, merged once for all its
/// calls.
#[derive(Clone, Debug)]
pub(crate) struct MethodDefaults {
    pub(crate) limits: CallTimeLimits,
    /// Whether the client or an attribute sets the timeout.
    pub(crate) has_explicit_timeout: bool,
    /// The policy by which a node is chosen.
    pub(crate) policy: Policy,
    pub(crate) selector: Option<Selector>,
    /// How long a call waits while no provider is known.
    pub(crate) wait: ProviderWaitLimit,
    /// Whether the local service is tried first, regardless of its version, name and tags.
    pub(crate) prefers_local: bool,
    /// `None` without a node.
    pub(crate) history: Option<Arc<MethodHistory>>,
    /// The method's types key, if it has one. Computed when the first call leaves this process.
    pub(crate) types_key: OnceLock<TypesKey>,
}

/// The defaults where no option is set.
static UNSET_DEFAULTS: MethodDefaults = MethodDefaults {
    limits: CallTimeLimits::DEFAULT,
    has_explicit_timeout: false,
    policy: Policy::LocalFirst,
    selector: None,
    wait: ProviderWaitLimit::WhileLikely,
    prefers_local: true,
    history: None,
    types_key: OnceLock::new(),
};

impl MethodDefaults {
    /// Merges the options for a method with this contract, if one is known.
    pub(crate) fn new(
        backend: &ClientBackend,
        options: &Options,
        contract: Option<MethodContract>,
    ) -> Self {
        let node = backend.node();
        let rare = options.rare();
        let (service, method) = contract.unzip();
        let defaults = node.map(|node| node.defaults).unwrap_or_default();

        // Precedence: the client, the method's attribute, the service's attribute, the node.
        let timeout = options
            .timeout
            .or(method.and_then(MethodInfo::default_timeout))
            .or(service.and_then(ServiceInfo::default_timeout));
        let extensions = options
            .max_extensions
            .or(method.and_then(MethodInfo::extensions))
            .or(service.and_then(ServiceInfo::extensions))
            .or(defaults.max_extensions);
        let policy = options
            .policy_option()
            .or(method.and_then(MethodInfo::chosen_by))
            .or(service.and_then(ServiceInfo::chosen_by))
            .or(defaults.policy);
        let wait = rare
            .and_then(|rare| rare.provider_wait)
            .or(method.and_then(MethodInfo::provider_wait))
            .or(service.and_then(ServiceInfo::provider_wait));
        let selector_from_attributes =
            || contract.and_then(|(service, method)| service.default_selector(method));
        let selector = options.selector().cloned().or_else(selector_from_attributes);

        let policy = policy.unwrap_or_default();
        let is_restricted = selector.is_some()
            || rare.is_some_and(|rare| rare.version.is_some() || rare.filter.is_some())
            || options.routing().is_some();
        let fallback_timeout = service.map_or(TIMEOUT_DEFAULT, ServiceInfo::fallback_timeout);
        let history = node.zip(method).map(|(node, method)| node.histories.get(method));
        Self {
            limits: CallTimeLimits::new(
                timeout.or(defaults.timeout).unwrap_or(fallback_timeout),
                extensions.unwrap_or(EXTENSIONS_DEFAULT),
            ),
            has_explicit_timeout: timeout.is_some(),
            policy,
            selector,
            wait: wait.unwrap_or_default(),
            prefers_local: policy.prefers_local() && !is_restricted,
            history,
            types_key: OnceLock::new(),
        }
    }
}
