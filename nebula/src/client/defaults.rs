//! The options of a method, for calls that do not set their own.

use std::sync::{Arc, OnceLock};

use crate::client::history::MethodHistory;
use crate::client::method::MethodContract;
use crate::client::options::Options;
use crate::client::shared::ClientHome;
use crate::cluster::{Policy, Selector};
use crate::context::limits::{CallTimeLimits, EXTENSIONS_DEFAULT, TIMEOUT_DEFAULT};
use crate::service::info::{MethodInfo, ProviderWaitLimit, ServiceInfo};
use crate::service::types::TypesKey;

/// The options of the client, the attributes and the node for one method, merged once for all its
/// calls.
#[derive(Clone, Debug)]
pub(crate) struct MethodDefaults {
    pub(crate) limits: CallTimeLimits,
    /// The policy by which a node is chosen.
    pub(crate) policy: Policy,
    pub(crate) selector: Option<Selector>,
    /// The time that a call waits while no node is known to serve the method.
    pub(crate) wait: ProviderWaitLimit,
    /// Whether the service of this node is asked first, whatever its version, name and tags.
    pub(crate) prefers_local: bool,
    /// None without a node, and for a method whose contract this node does not know.
    pub(crate) history: Option<Arc<MethodHistory>>,
    /// Whether its types have a key; found when the first call leaves this process.
    pub(crate) types: OnceLock<TypesKey>,
}

impl MethodDefaults {
    /// Returns the defaults where no option is set.
    pub(crate) fn usual() -> &'static Self {
        static USUAL: MethodDefaults = MethodDefaults {
            limits: CallTimeLimits::DEFAULT,
            policy: Policy::LocalFirst,
            selector: None,
            wait: ProviderWaitLimit::Briefly,
            prefers_local: true,
            history: None,
            types: OnceLock::new(),
        };
        &USUAL
    }

    /// Merges the options for a method with this contract, if one is known.
    pub(crate) fn new(
        place: &ClientHome,
        options: &Options,
        contract: Option<MethodContract>,
    ) -> Self {
        let (node, (service, method)) = (place.node(), contract.unzip());
        let defaults = node.map(|node| node.defaults).unwrap_or_default();
        let timeout = options
            .timeout
            .or(method.and_then(MethodInfo::default_timeout))
            .or(service.and_then(ServiceInfo::default_timeout))
            .or(defaults.timeout);
        let extensions = options
            .max_extensions
            .or(method.and_then(MethodInfo::extensions))
            .or(service.and_then(ServiceInfo::extensions))
            .or(defaults.max_extensions);
        let policy = options
            .chosen_by()
            .or(method.and_then(MethodInfo::chosen_by))
            .or(service.and_then(ServiceInfo::chosen_by))
            .or(defaults.policy);
        let wait = options
            .provider_wait()
            .or(method.and_then(MethodInfo::provider_wait))
            .or(service.and_then(ServiceInfo::provider_wait));
        let attributes = || contract.and_then(|(service, method)| service.default_selector(method));
        let selector = options.selector().cloned().or_else(attributes);
        let policy = policy.unwrap_or_default();
        let is_restricted = selector.is_some() || options.requirement().is_some();
        let history = node.zip(method).map(|(node, method)| node.histories.get(method.wire_id()));
        Self {
            limits: CallTimeLimits::new(
                timeout.unwrap_or(TIMEOUT_DEFAULT),
                extensions.unwrap_or(EXTENSIONS_DEFAULT),
            ),
            policy,
            selector,
            wait: wait.unwrap_or_default(),
            prefers_local: policy.prefers_local() && !is_restricted,
            history,
            types: OnceLock::new(),
        }
    }
}
