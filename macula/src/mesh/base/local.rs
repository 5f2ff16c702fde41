//! What every component knows about the node that it belongs to.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::tasks::Tasks;
use crate::join::local_peers::LocalRealms;
use crate::limits::Limits;
use crate::membership::{Member, MembershipHandle};
use crate::reports::ControlTrafficCounters;
use crate::rpc::server::RpcServer;
use crate::sync::Mutex;
use crate::transport::endpoint::Endpoint;
use crate::trust::store::TrustStore;

/// The node's fixed settings, its identity, and its handles to the layers below the mesh.
pub(crate) struct LocalNode {
    pub(crate) name: String,
    /// The node is not a cluster member: see [`crate::MeshBuilder::hidden`].
    pub(crate) is_hidden: bool,
    /// The node is hidden, and [attaches](crate::fleet) to a hub instead of following the cluster.
    pub(crate) is_via_hub: bool,
    pub(crate) is_hub: bool,
    /// The node connects only to its neighbours: see [`crate::MeshBuilder::partial_mesh`].
    pub(crate) is_partial: bool,
    pub(crate) realm_tag: [u8; 8],
    /// `None` without local discovery.
    pub(crate) local_realms: Option<LocalRealms>,
    pub(crate) limits: Limits,
    pub(crate) identity: CurrentIdentity,
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) tasks: Tasks,
    pub(crate) endpoint: Endpoint,
    pub(crate) membership: MembershipHandle,
    /// Serves incoming calls.
    pub(crate) server: Arc<RpcServer>,
    pub(crate) traffic: ControlTrafficCounters,
}

impl LocalNode {
    /// The handshakes that may outlast the admission timeout. Only a hub expects slow links.
    pub(crate) fn max_slow_admissions(&self) -> usize {
        if self.is_hub { self.limits.max_admissions } else { 0 }
    }

    /// Whether periodic work may be rare. A leaf may run on a battery, but one with a policy must
    /// follow it as promptly as a member.
    pub(crate) fn saves_power(&self) -> bool {
        self.is_via_hub && self.trust.policy.load().access.is_none()
    }

    /// When periodic work is next due on an idle node.
    pub(crate) fn next_idle_tick(&self) -> Instant {
        self.tasks.next_tick(Duration::from_secs(if self.saves_power() { 5 } else { 1 }))
    }

    pub(crate) fn me(&self) -> Member {
        *self.identity.0.lock()
    }
}

/// The node's id, address and generation. Only the membership task changes them.
pub(crate) struct CurrentIdentity(Mutex<Member>);

impl CurrentIdentity {
    pub(crate) fn new(me: Member) -> Self {
        Self(Mutex::new(me))
    }

    pub(crate) fn set(&self, me: Member) {
        *self.0.lock() = me;
    }
}
