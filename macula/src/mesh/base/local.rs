//! What every component knows about the node that it belongs to.

use std::sync::Arc;
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use super::tasks::Tasks;
use crate::join::local::peers::LocalRealms;
use crate::limits::Limits;
use crate::membership::{Member, MembershipHandle};
use crate::reports::ControlTrafficCounters;
use crate::rpc::server::RpcServer;
use crate::transport::endpoint::Endpoint;
use crate::trust::store::TrustStore;

/// How a node takes part in its cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NodeKind {
    /// Other nodes list the node, and can call it.
    Member,
    /// The node observes and calls the cluster, as a tool does. No node lists it, calls it, or logs
    /// its arrival and departure.
    ///
    /// It exposes no services, and creates neither a cluster secret nor a key file. It accepts no
    /// connections, and dials from the wildcard address, wherever its seeds are.
    Hidden,
    /// A hidden node that calls and serves through one member, its *hub*, instead of following the
    /// cluster. This needs the Cargo feature `fleets`.
    Leaf,
}

/// The node's fixed settings, its identity, and its handles to the layers below the mesh.
pub(crate) struct LocalNode {
    pub(crate) name: String,
    pub(crate) kind: NodeKind,
    pub(crate) is_hub: bool,
    pub(crate) is_confined: bool,
    /// The node connects only to its neighbours: see [`crate::Settings::partial_mesh`].
    pub(crate) is_partial: bool,
    pub(crate) realm_tag: [u8; 8],
    /// `None` without local discovery.
    pub(crate) local_realms: Option<LocalRealms>,
    pub(crate) limits: Limits,
    /// The node's id, address and generation. Only the membership task changes them.
    pub(crate) identity: Mutex<Member>,
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) tasks: Tasks,
    pub(crate) endpoint: Endpoint,
    pub(crate) membership: MembershipHandle,
    /// Serves incoming calls.
    pub(crate) server: Arc<RpcServer>,
    pub(crate) traffic: ControlTrafficCounters,
}

impl LocalNode {
    /// Whether the node is no member. That includes a leaf.
    pub(crate) fn is_hidden(&self) -> bool {
        self.kind != NodeKind::Member
    }

    pub(crate) fn is_via_hub(&self) -> bool {
        self.kind == NodeKind::Leaf
    }

    /// The handshakes that may outlast the admission timeout. Only a hub expects slow links.
    pub(crate) fn max_slow_admissions(&self) -> usize {
        if self.is_hub { self.limits.max_admissions } else { 0 }
    }

    /// Whether periodic work may be rare. A leaf may run on a battery, but one with a policy must
    /// follow it as promptly as a member.
    pub(crate) fn saves_power(&self) -> bool {
        self.is_via_hub() && self.trust.policy.load().access.is_none()
    }

    /// When periodic work is next due on an idle node.
    pub(crate) fn next_idle_tick(&self) -> Instant {
        self.tasks.next_tick(Duration::from_secs(if self.saves_power() { 5 } else { 1 }))
    }

    pub(crate) fn me(&self) -> Member {
        *self.identity.lock()
    }
}
