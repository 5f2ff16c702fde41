//! Helpers that several optional parts share: spawning on the node's runtime, finding providers,
//! stop hooks and error conversions.

pub(crate) mod key;

use std::borrow::Cow;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use macula_macros::plugin;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::call::reply::NodeRef;
use crate::node::Node;
use crate::serve::discovery::{DiscoveryWatch, ServiceInstance};
use crate::serve::instance::ServiceError;
use crate::serve::plugin::{Host, Plugin};

/// How long a node waits for its peers' current records, to learn which peers participate.
pub(crate) const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(1);

/// Spawns a task on the node's runtime. The future is boxed to avoid monomorphizing tokio for it.
pub(crate) fn spawn<T: Send + 'static>(
    node: &Node,
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    node.runtime().spawn(node.calling_node().process.own(task).boxed())
}

/// Runs `work` in a task on the node's runtime, so it always runs to completion and can be awaited
/// from outside that runtime.
pub(crate) fn run_in_task<T: Send + 'static, E: From<ServiceError> + Send + 'static>(
    node: &Node,
    work: impl Future<Output = Result<T, E>> + Send + 'static,
) -> impl Future<Output = Result<T, E>> {
    spawn(node, work).map(|result| result.unwrap_or_else(|_| Err(ServiceError::NodeStopped.into())))
}

/// Runs `work`, entering the node's runtime whenever it is polled outside a runtime (by another
/// executor, for example), so that its timers still work.
pub(crate) async fn in_runtime<T>(node: &Node, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| {
        let _entered = Handle::try_current().is_err().then(|| node.runtime().enter());
        work.as_mut().poll(cx)
    })
    .await
}

/// Watches which nodes serve a service.
pub(crate) fn watch_providers(node: &Node, service: String) -> DiscoveryWatch<Vec<NodeRef>> {
    node.cluster()
        .watch(move |cluster| cluster.instances(&service).into_iter().map(node_of).collect())
}

/// The node on which an instance runs.
pub(crate) fn node_of(instance: ServiceInstance) -> NodeRef {
    NodeRef { id: instance.node, name: instance.node_name.into() }
}

/// The other nodes that serve a service.
pub(crate) fn others_serving(node: &Node, service: &str) -> Vec<NodeRef> {
    node.cluster()
        .instances(service)
        .into_iter()
        .filter(|instance| !instance.local)
        .map(node_of)
        .collect()
}

/// The time since the Unix epoch, or zero if `time` is earlier.
pub(crate) fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// A plugin that calls a function when its service stops.
pub(crate) struct StopHook<T, F> {
    name: &'static str,
    state: Arc<T>,
    /// The callback. Also receives the node, unless the node has been dropped.
    stop: fn(Arc<T>, Option<Node>) -> F,
}

impl<T, F> StopHook<T, F> {
    pub(crate) fn new(
        name: &'static str,
        state: &Arc<T>,
        stop: fn(Arc<T>, Option<Node>) -> F,
    ) -> Self {
        Self { name, state: Arc::clone(state), stop }
    }
}

#[plugin]
impl<T: Send + Sync + 'static, F> Plugin for StopHook<T, F>
where
    F: Future<Output = crate::contract::error::Result<()>> + Send + 'static,
{
    fn name(&self) -> Cow<'static, str> {
        self.name.into()
    }

    async fn stop(&self, host: &Host) -> crate::contract::error::Result<()> {
        (self.stop)(Arc::clone(&self.state), host.node()).await
    }
}

/// Lets `?` turn an error that has a status into a [`Status`](nebula::Status) or an [`Error`](nebula::Error).
macro_rules! impl_into_status_and_error {
    ($error:ty) => {
        impl From<$error> for crate::contract::status::Status {
            fn from(error: $error) -> Self {
                crate::contract::status::IntoStatus::status(&error)
            }
        }

        crate::contract::error::impl_into_error!($error);
    };
}
pub(crate) use impl_into_status_and_error;

/// Lets `?` turn a [`ServiceError`] into an error with the variants `NodeStopped` and `Service`.
macro_rules! impl_from_service_error {
    ($error:ty) => {
        impl From<crate::serve::instance::ServiceError> for $error {
            fn from(error: crate::serve::instance::ServiceError) -> Self {
                match error {
                    crate::serve::instance::ServiceError::NodeStopped => Self::NodeStopped,
                    error => Self::Service(error.to_string().into()),
                }
            }
        }
    };
}
pub(crate) use impl_from_service_error;
