//! Node state shared by outgoing calls. Calls polled outside a Tokio runtime, for example by
//! another executor, use the node's runtime for their timers, tasks and local handlers.

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::Mesh;
use macula::identity::NodeId;
use nebula_util::task::{self, Process};
use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::task::coop::poll_proceed;
use tokio::time::Instant;

use crate::call::background::BackgroundCalls;
use crate::call::background::straggler_budget::StragglerBudget;
use crate::call::encoding::signature_change::SignatureChanges;
use crate::call::intercept::InterceptorChain;
use crate::call::method::CalledMethod;
use crate::call::plan::credits::Windows;
use crate::call::plan::history::MethodHistories;
use crate::call::plan::proxy::Proxies;
use crate::call::plan::routing::RoutingTable;
use crate::call::providers::provider_cache::ProviderCache;
use crate::call::reply::NodeRef;
use crate::cluster::live::LiveCluster;
use crate::cluster::topology_cell::{DeclaredTopology, TopologyCell};
use crate::contract::context::Caller;
use crate::contract::info::by_name::ContractRegistry;
use crate::contract::info::policy::Policy;
use crate::lease::registry::Leases;
use crate::observe::WorkLog;
use crate::serve::admission::sequencer::Sequencer;
use crate::serve::served::ServedService;
use crate::serve::slot::ServiceSlots;

/// The state of a node that its calls share: the mesh, the known nodes, and the limits.
pub(crate) struct CallingNode {
    pub(crate) mesh: Mesh,
    /// The latest snapshot of the cluster's nodes.
    pub(crate) live: Arc<LiveCluster>,
    pub(crate) leases: Arc<Leases>,
    /// The runtime on which the node was started.
    pub(crate) handle: Handle,
    pub(crate) process: Process,
    /// The time at which the node started.
    pub(crate) started: Instant,
    pub(crate) name: Box<str>,
    pub(crate) tags: BTreeSet<String>,
    /// This node's identity as a caller, as seen by handlers.
    pub(crate) caller: Arc<Caller>,
    /// Notifies of each change of the services of this node.
    pub(crate) local_services_changed: watch::Receiver<()>,
    /// The services of this node.
    pub(crate) slots: Arc<ServiceSlots>,
    /// The contracts of this node's services and clients.
    pub(crate) contracts: Arc<ContractRegistry>,
    /// The statistics of the node's calls and other work.
    pub(crate) work: Arc<WorkLog>,
    /// The topology, if the node has one.
    pub(crate) topology: TopologyCell,
    pub(crate) routing: RoutingTable,
    /// The eligible nodes of each method, cached until its providers change.
    pub(crate) providers: ProviderCache,
    /// The features, such as bridges, that reach providers outside this node's view.
    pub(crate) proxies: Proxies,
    /// The router, the latency estimate and the negotiated encodings of each called method.
    pub(crate) histories: MethodHistories,
    pub(crate) interceptors: InterceptorChain,
    /// The keys of the headers that a handler's calls inherit from its own call.
    pub(crate) inherited_headers: Box<[String]>,
    /// Detached calls.
    pub(crate) background: BackgroundCalls,
    /// Limits the attempts that keep running after their multicast call is decided.
    pub(crate) stragglers: Arc<StragglerBudget>,
    /// Descriptions of how other nodes' method signatures differ, for error messages.
    pub(crate) signature_changes: SignatureChanges,
    pub(crate) cast_windows: Windows,
    /// Orders the calls to each actor.
    pub(crate) sequencer: Arc<Sequencer>,
    pub(crate) defaults: NodeCallDefaults,
    /// Whether local calls encode and decode their values, as remote calls do.
    pub(crate) encodes_local_calls: bool,
    /// The task that keeps `live` up to date, until the node has stopped.
    pub(crate) refresh_task: AbortHandle,
    /// The node has been shut down.
    pub(crate) stopped: AtomicBool,
}

/// Node-wide defaults, used for options not set by the call, its client or the attributes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeCallDefaults {
    pub(crate) timeout: Option<Duration>,
    pub(crate) max_extensions: Option<u32>,
    pub(crate) policy: Option<Policy>,
}

impl NodeRef {
    /// Returns a reference to `local_node`, or [`in_process`](Self::in_process) if it is `None`.
    pub(crate) fn local(local_node: Option<&CallingNode>) -> Self {
        local_node.map_or_else(Self::in_process, CallingNode::node_ref)
    }
}

impl AsRef<BackgroundCalls> for CallingNode {
    fn as_ref(&self) -> &BackgroundCalls {
        &self.background
    }
}

impl CallingNode {
    pub(crate) fn id(&self) -> NodeId {
        self.caller.id
    }

    /// The reference to this node in replies and errors.
    pub(crate) fn node_ref(&self) -> NodeRef {
        NodeRef { id: self.id(), name: Arc::from(&*self.name) }
    }

    /// Whether the node has stopped, so that no call can be made any more.
    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst) || self.refresh_task.is_finished()
    }

    /// The node's current topology. It may change at any time, so load it once for a consistent
    /// snapshot.
    pub(crate) fn current_topology(&self) -> Option<Arc<DeclaredTopology>> {
        self.topology.load()
    }

    /// The local service that has the method, whether or not it currently accepts calls.
    pub(crate) fn local_service_for(&self, method: &CalledMethod) -> Option<Arc<ServedService>> {
        let served = self.slots.served(method.names().0)?;
        method.index_in(&served).is_some().then_some(served)
    }
}

impl fmt::Debug for CallingNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallingNode").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The fallback runtime for clients without a node. Starts when such a client is first polled
/// outside a runtime.
static FALLBACK_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("nebula-local").enable_all();
    builder.build().expect("cannot start the fallback runtime thread")
});

/// Whether this thread is in a runtime.
#[inline]
pub(crate) fn is_in_runtime() -> bool {
    // Inside a task, avoid cloning the handle: all threads would contend for its reference count.
    tokio::task::try_id().is_some() || Handle::try_current().is_ok()
}

/// Enters the node's runtime if this thread is not in a runtime.
#[inline]
pub(crate) fn enter(node: Option<&CallingNode>) -> Option<EnterGuard<'_>> {
    let handle = || node.map_or_else(|| FALLBACK_RUNTIME.handle(), |node| &node.handle);
    (!is_in_runtime()).then(|| handle().enter())
}

/// Spawns a task for a client without a node.
pub(crate) fn spawn(task: BoxFuture<'static, ()>) {
    let _entered = enter(None);
    drop(task::spawn(task));
}

/// Runs `future`, entering the node's runtime whenever `future` is polled outside a runtime.
pub(crate) fn in_runtime<F: Future>(node: Option<Arc<CallingNode>>, future: F) -> InRuntime<F> {
    InRuntime { future, node, has_started: false }
}

pin_project_lite::pin_project! {
    // An async function would have twice the size of `future`, and copy it.
    pub(crate) struct InRuntime<F> {
        #[pin]
        future: F,
        node: Option<Arc<CallingNode>>,
        has_started: bool,
    }
}

impl<F: Future> Future for InRuntime<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if !*this.has_started {
            // Calls that fail immediately may be retried in a tight loop, which must not starve
            // other tasks.
            ready!(poll_proceed(cx)).made_progress();
            *this.has_started = true;
        }

        let _entered = enter(this.node.as_deref());
        this.future.poll(cx)
    }
}
