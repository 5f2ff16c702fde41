//! The state of a node that its calls use.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use macula::Mesh;
use macula::identity::NodeId;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::client::background::BackgroundCalls;
use crate::client::candidates::routes::ProviderCache;
use crate::client::failed_calls::FailedCallLog;
use crate::client::history::MethodHistories;
use crate::client::intercept::InterceptorChain;
use crate::client::method::CalledMethod;
use crate::client::reply::NodeRef;
use crate::client::strategy::retry::RetryBudget;
use crate::cluster::Policy;
use crate::cluster::choices::CallRandomSource;
use crate::cluster::live::LiveCluster;
use crate::context::Caller;
use crate::service::contracts::ContractRegistry;
use crate::service::served::ServedService;
use crate::service::slot::ServiceSlots;
use crate::service::topology_cell::{DeclaredTopology, TopologyCell};

/// The state of a node that its calls share: the mesh, the known nodes, and the limits.
pub(crate) struct CallingNode {
    pub(crate) mesh: Mesh,
    pub(crate) live: Arc<LiveCluster>,
    /// The runtime on which the node was started.
    pub(crate) handle: Handle,
    /// The time at which the node started.
    pub(crate) started: Instant,
    pub(crate) name: Box<str>,
    pub(crate) tags: BTreeSet<String>,
    /// This node, as the handlers that it calls see it.
    pub(crate) caller: Arc<Caller>,
    /// Notifies of each change of the services of this node.
    pub(crate) services_here: watch::Receiver<()>,
    /// The services of this node.
    pub(crate) slots: Arc<ServiceSlots>,
    /// The contracts of its services and clients.
    pub(crate) contracts: Arc<ContractRegistry>,
    /// The topology, if the node has one.
    pub(crate) topology: TopologyCell,
    pub(crate) retries: RetryBudget,
    pub(crate) choices: CallRandomSource,
    pub(crate) routes: ProviderCache,
    pub(crate) histories: MethodHistories,
    pub(crate) interceptors: InterceptorChain,
    /// The last calls that failed.
    pub(crate) failed_calls: FailedCallLog,
    /// Calls whose results have no receiver.
    pub(crate) background: BackgroundCalls,
    pub(crate) defaults: NodeCallDefaults,
    /// Calls to this node itself encode and decode their values, like those to other nodes.
    pub(crate) encodes_local_calls: bool,
    /// The task that keeps `live` up to date, until the node has stopped.
    pub(crate) follower: AbortHandle,
    /// The node has been shut down.
    pub(crate) stopped: AtomicBool,
}

/// The defaults of a node, for options that neither the call nor its client nor the attributes set.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeCallDefaults {
    pub(crate) timeout: Option<Duration>,
    pub(crate) max_extensions: Option<u32>,
    pub(crate) policy: Option<Policy>,
}

impl NodeRef {
    /// The reference for the node that makes calls with `own_node`, or
    /// [`in_process`](Self::in_process) without one.
    pub(crate) fn own(own_node: Option<&CallingNode>) -> Self {
        own_node.map_or_else(Self::in_process, CallingNode::node_ref)
    }
}

impl CallingNode {
    pub(crate) fn id(&self) -> NodeId {
        self.mesh.id()
    }

    /// The reference to this node in replies and errors.
    pub(crate) fn node_ref(&self) -> NodeRef {
        NodeRef { id: self.id(), name: Arc::from(&*self.name) }
    }

    /// Whether the node has stopped, so that no call can be made any more.
    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst) || self.follower.is_finished()
    }

    /// The current topology of the node. Load it once where it is used twice, since it may change.
    pub(crate) fn declared(&self) -> Option<Arc<DeclaredTopology>> {
        self.topology.load()
    }

    /// The service of this node that has the method, whether or not it takes calls now.
    pub(crate) fn serving(&self, method: &CalledMethod) -> Option<Arc<ServedService>> {
        let served = self.slots.served(method.names().0)?;
        method.position_in(&served).is_some().then_some(served)
    }
}

impl fmt::Debug for CallingNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallingNode").field("name", &self.name).finish_non_exhaustive()
    }
}
