//! Starts services on a running node, and gives plugins access to the node.

use std::sync::Arc;

use nebula_util::cancel::SpawnOnDrop;

use crate::bootstrap::builder::NodeBuilder;
use crate::node::Node;
use crate::node::feature::{BeginElection, Feature};
use crate::serve::dispatch::Serve;
use crate::serve::instance::{Service, ServiceError, ServiceHandle};
use crate::serve::plugin::Host;

/// What a node can serve: a value that implements a `#[service]` trait (see [`Serve`]), or a
/// [`Service`], which gives such a value a name, plugins and a configuration. `S` is inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement a service",
    label = "no `#[service]` trait is implemented for this type",
    note = "write `impl YourService for {Self} {{ … }}` for a trait annotated with `#[service]`",
    note = "if the trait is `keyed`, serve `Service::keyed(|key: String| async {{ … }})`, which activates the actors"
)]
pub trait Servable<S> {
    /// Wraps the value in a [`Service`], unless it is one.
    fn into_service(self) -> Service;

    /// Implements [`NodeBuilder::serve`].
    fn add_to(self, node: NodeBuilder) -> NodeBuilder;
}

#[diagnostic::do_not_recommend]
impl<S, T: Serve<S>> Servable<S> for T {
    fn into_service(self) -> Service {
        Service::new(self)
    }

    fn add_to(self, node: NodeBuilder) -> NodeBuilder {
        node.serve_erased(self.erase())
    }
}

#[diagnostic::do_not_recommend]
impl Servable<Self> for Service {
    fn into_service(self) -> Service {
        self
    }

    fn add_to(self, node: NodeBuilder) -> NodeBuilder {
        node.serve_after_start(self)
    }
}

impl Node {
    /// Starts another service on this node, and returns once it is running (or paused, if so
    /// configured).
    ///
    /// The service then accepts calls, unless a plugin is not [ready](crate::plugin::Plugin::ready)
    /// yet, or its first attempt to [resync](crate::plugin::Plugin::resync) has failed, which are not
    /// errors.
    ///
    /// Each call announces all services of the node again. If you have many, pass them to the
    /// builder, which announces them once.
    ///
    /// # Errors
    ///
    /// Returns an error if the node already serves a service with this name or has stopped, if the
    /// settings are invalid, or if the start failed. The service is removed then.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the start continues even if the future is dropped, and
    /// [`Node::service`] returns the service.
    pub async fn serve<S>(&self, service: impl Servable<S>) -> Result<ServiceHandle, ServiceError> {
        self.start_service(service.into_service()).await
    }

    fn start_service(&self, service: Service) -> SpawnOnDrop<Result<ServiceHandle, ServiceError>> {
        let node = self.clone();
        SpawnOnDrop::new(self.runtime(), async move {
            let (election, service) = service.prepare_election(&node)?;
            let handle = service.start(node.server()).await?;
            if let Some(begin) = election {
                begin(&node, &handle);
            }
            Ok(handle)
        })
    }
}

impl Service {
    /// Starts the service on this node in the background. A failed start is retried with backoff (1
    /// s, 2 s and so on up to 60 s) until the service is stopped.
    ///
    /// # Errors
    ///
    /// Returns an error if the settings are invalid, or if it is called outside of a Tokio runtime.
    /// The service is removed then.
    #[cfg(feature = "testing")]
    pub fn launch_on(self, node: &Node) -> Result<ServiceHandle, ServiceError> {
        let (election, service) = self.prepare_election(node)?;
        let handle = service.launch(node.server())?;
        if let Some(begin) = election {
            begin(node, &handle);
        }
        Ok(handle)
    }

    /// Prepares a singleton, which runs only on an elected node. Returns the function that begins
    /// its election once the service has started, and the service to start. Any other service is
    /// returned with `None`.
    fn prepare_election(
        mut self,
        node: &Node,
    ) -> Result<(Option<BeginElection>, Self), ServiceError> {
        if !self.take_singleton()? {
            return Ok((None, self));
        }
        let prepare = node.features().find_map(Feature::election);
        let prepare = prepare.ok_or(ServiceError::LocksDisabled)?;
        let (service, begin) = prepare(self);
        Ok((Some(begin), service))
    }
}

impl Host {
    /// The node that hosts the service, while the service is running on it.
    pub fn node(&self) -> Option<Node> {
        let shared = self.node_state()?;
        Arc::downcast(shared).ok().map(|shared| Node { shared })
    }
}
