//! The data that all calls of a client share: its node or service, and the defaults of its methods.

use std::sync::Arc;

use crate::client::defaults::MethodDefaults;
use crate::client::method::CalledMethod;
use crate::client::options::Options;
use crate::client::runtime::CallingNode;
use crate::context::Context;
use crate::service::info::ServiceInfo;
use crate::service::served::ServedService;
use crate::service::slot::ServiceSlot;

/// The data that all calls of a handle share.
#[derive(Clone, Debug)]
pub(crate) struct ClientState {
    pub(crate) place: ClientHome,
    pub(crate) options: Options,
    /// The contract under the name of the called service, if that differs from the contract's own
    /// name.
    pub(crate) renamed: Option<&'static ServiceInfo>,
    /// The context of the handler that makes the calls, if they are made in a task of its own.
    pub(crate) within: Option<Context>,
    /// The defaults of each method, by [`CalledMethod::index`].
    methods: Arc<[MethodDefaults]>,
}

/// The node or the service to which a handle belongs.
#[derive(Clone, Debug)]
pub(crate) enum ClientHome {
    /// A service in this process, without a node.
    Alone(Arc<ServedService>),
    /// A node, and the slot of the service on it, if the node serves it itself.
    Node { own_node: Arc<CallingNode>, local: Arc<ServiceSlot> },
}

impl ClientHome {
    /// The node, if there is one.
    pub(crate) fn node(&self) -> Option<&Arc<CallingNode>> {
        match self {
            Self::Alone(_) => None,
            Self::Node { own_node, .. } => Some(own_node),
        }
    }
}

impl ClientState {
    /// Creates the data of a client without options for a service with this contract, which may be
    /// renamed.
    pub(crate) fn new(
        info: &'static ServiceInfo,
        place: ClientHome,
        renamed: Option<&'static ServiceInfo>,
    ) -> Self {
        let options = Options::default();
        let methods = methods(renamed.unwrap_or(info), &place, &options);
        Self { place, options, renamed, within: None, methods }
    }

    /// Returns the same data with other options.
    pub(crate) fn with_options(&self, info: &'static ServiceInfo, options: Options) -> Self {
        let methods = methods(self.renamed.unwrap_or(info), &self.place, &options);
        Self { options, methods, ..self.clone() }
    }

    /// Returns the same data for calls on behalf of the handler with this context.
    pub(crate) fn within(&self, cx: Context) -> Self {
        Self { within: Some(cx), ..self.clone() }
    }

    /// Creates the data for calls of one method by name, through a node.
    pub(crate) fn by_name(own_node: &Arc<CallingNode>, method: &CalledMethod) -> Self {
        let local = own_node.slots.known(method.names().0).unwrap_or_default();
        let place = ClientHome::Node { own_node: Arc::clone(own_node), local };
        let options = Options::default();
        let defaults = MethodDefaults::new(&place, &options, method.contract());
        Self { place, options, renamed: None, within: None, methods: [defaults].into() }
    }

    /// The defaults of the method, for options that a call does not set.
    #[inline]
    pub(crate) fn defaults(&self, method: &CalledMethod) -> &MethodDefaults {
        match self.methods.get(method.index()) {
            Some(defaults) => defaults,
            None => MethodDefaults::usual(),
        }
    }
}

/// Returns the defaults of each method of the service.
fn methods(
    info: &'static ServiceInfo,
    place: &ClientHome,
    options: &Options,
) -> Arc<[MethodDefaults]> {
    let methods =
        info.by_index(|method| Some(MethodDefaults::new(place, options, Some((info, method)))));
    methods
        .into_iter()
        .map(|known| known.unwrap_or_else(|| MethodDefaults::usual().clone()))
        .collect()
}
