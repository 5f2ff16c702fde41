//! The handle inside a generated client: its node or service, and the default options.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use crate::call::builder::Call;
use crate::call::options::Options;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::state::{ClientBackend, ClientState};
use crate::cluster::BadVersion;
use crate::contract::context::Context;
use crate::contract::info::ServiceInfo;
use crate::contract::payload::method::{Method, Service};
use crate::contract::payload::streams::input::MethodInput as _;
use crate::serve::dispatch::{Dispatch, IntoService};
use crate::serve::served::ServedService;

/// The handle inside the generated client of the service `S`. Cloning it increments one reference
/// count.
///
/// A handle made by [`local`](Self::local) has no nodes to choose from: selectors, versions, `to`
/// and `pick` always match its one service.
pub struct Handle<S> {
    state: Arc<ClientState>,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Handle<S> {
    /// Creates a handle that calls `service` in this process.
    pub fn local<Form>(service: impl IntoService<S, Form>) -> Self {
        Self::without_node(service.erase())
    }

    pub(crate) fn without_node(service: Arc<dyn Dispatch>) -> Self {
        let backend = ClientBackend::InProcess(ServedService::new(service));
        Self::from_state(ClientState::new(S::INFO, backend, None))
    }

    /// Creates a handle that calls the service `info` through `local_node`.
    pub(crate) fn with_contract(local_node: &Arc<CallingNode>, info: &'static ServiceInfo) -> Self {
        local_node.topology.check_client(info);
        local_node.contracts.add_client_contract(info);

        let renamed = (info.service_name() != S::INFO.service_name()).then_some(info);
        let local = local_node.slots.slot(info.service_name());
        let backend = ClientBackend::Node { local_node: Arc::clone(local_node), local };
        Self::from_state(ClientState::new(S::INFO, backend, renamed))
    }

    /// Returns a handle that calls only services whose version matches `requirement`.
    pub fn version(&self, requirement: &str) -> Result<Self, BadVersion> {
        let requirement = requirement.parse()?;
        Ok(self.with(|options| options.version(requirement)))
    }

    /// Returns a handle with other default options.
    pub fn with(&self, set: impl FnOnce(Options) -> Options) -> Self {
        Self::from_state(self.state.with_options(S::INFO, set(self.state.options.clone())))
    }
}

impl<S> Handle<S> {
    /// Returns a handle for calls on behalf of the handler with the context `cx`: they inherit its
    /// deadline, and are cancelled if it is dropped. An open stream then fails at its next read.
    pub fn within(&self, cx: &Context) -> Self {
        Self::from_state(self.state.within(cx.clone()))
    }

    /// Creates a call of the method `M`. Nothing happens before it is awaited.
    pub fn call<M: Method<Api = S, Input = ()>>(&self, args: M::Args) -> Call<'_, M> {
        Call::new(&self.state, args, ())
    }

    /// Creates a call of the method `M`, which takes a stream.
    pub fn call_with_input<M: Method<Api = S>>(
        &self,
        args: M::Args,
        mut input: M::Input,
    ) -> Call<'_, M> {
        if let Some(parent) = &self.state.handler_context {
            input = input.within(parent);
        }
        Call::new(&self.state, args, input)
    }

    fn from_state(state: ClientState) -> Self {
        Self { state: Arc::new(state), service: PhantomData }
    }
}

impl<S> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Self { state: Arc::clone(&self.state), service: PhantomData }
    }
}

impl<S> fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle")
            .field("place", &self.state.backend)
            .field("options", &self.state.options)
            .finish_non_exhaustive()
    }
}
