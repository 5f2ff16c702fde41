//! Partial mesh: a member that connects only to its *neighbours*, so that its idle traffic does
//! not depend on the size of the realm. See [`crate::Settings::partial_mesh`].
//!
//! SWIM needs a path between any two members, so such a node sends no probes of its own, although
//! it answers those of others. It uses two other mechanisms:
//!
//! - **Heartbeats** for neighbours: a quiet neighbour is pinged, and an unresponsive one is
//!   declared dead and redialled with backoff.
//! - **Anti-entropy** for all other members, because gossip reaches only a few spokes of a hub: a
//!   node is a member from the arrival of its record until a neighbour's directory lacks it.
//!
//! A node that fails together with all of its neighbours stays listed until some node dials it.

// Control flow: this file replaces SWIM's probes with heartbeats on a node that connects only to
// its neighbours; `partial/neighbours.rs` decides whom to dial. For a bridge, `peering.rs` in
// `nebula-federation` names the importers.

mod neighbours;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval};

use self::neighbours::{Action, ConnectionState, Neighbours};
use crate::directory::NodeStatus;
use crate::directory::replica::NodeRecordVersion;
use crate::identity::NodeId;
use crate::membership::{Member, MembershipInput};
use crate::mesh::Mesh;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::{Cluster, SETTLE_TIME};
use crate::mesh::base::connections::Connections;
use crate::mesh::base::local::LocalNode;
use crate::mesh::dial::Dialler;
use crate::transport::link::PeerLink;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A neighbour is pinged when nothing has arrived from it for this long.
const PING_AFTER_IDLE: Duration = Duration::from_secs(2);

impl Mesh {
    /// Sets the members to which a node in a [partial mesh](crate::Settings::partial_mesh)
    /// connects even without calls, typically because they want to call it and cannot dial it. Has
    /// no effect in a full mesh. Replaces the previous sets; open connections stay open.
    ///
    /// A `required` member that cannot be reached is declared dead. An `optional` member is
    /// redialled after 30 s at first, and hourly in the end.
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh, caller: macula::identity::NodeId) {
    /// mesh.keep_connected([caller], []);
    /// # }
    /// ```
    pub fn keep_connected(
        &self,
        required: impl IntoIterator<Item = NodeId>,
        optional: impl IntoIterator<Item = NodeId>,
    ) {
        let required = required.into_iter().collect();
        let optional = optional.into_iter().collect();
        if let Some(neighbours) = &self.0.partial_mesh.neighbours {
            neighbours.lock().set_wanted(required, optional);
        }
    }
}

/// Monitors the neighbours of a node in a partial mesh.
pub(crate) struct PartialMesh {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    /// `None` in a full mesh.
    neighbours: Option<Mutex<Neighbours>>,
}

impl PartialMesh {
    pub(crate) fn new(core: &Core, dialler: &Arc<Dialler>) -> Arc<Self> {
        let paused_rounds = core.local.limits.acceptable_pause.div_duration_f64(HEARTBEAT_INTERVAL);
        let neighbours = || Mutex::new(Neighbours::new(paused_rounds.ceil() as u32));
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            neighbours: core.local.is_partial.then(neighbours),
        })
    }

    /// Monitors and redials the neighbours while the node runs.
    pub(crate) async fn monitor_neighbours(self: Arc<Self>) {
        let Some(neighbours) = &self.neighbours else { return };
        let mut rounds = interval(HEARTBEAT_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut generation = self.local.me().generation;
        loop {
            rounds.tick().await;
            for channel in self.connections.channels() {
                if channel.link.time_since_received() >= PING_AFTER_IDLE {
                    channel.check_peer();
                }
            }
            if std::mem::replace(&mut generation, self.local.me().generation) != generation {
                self.redial_outgoing();
            }
            let members = Vec::from_iter(self.cluster.state().members().values().copied());
            let members = Vec::from_iter(
                members.into_iter().map(|member| (member, self.connection_state(&member))),
            );
            let has_left = |node: &NodeId| {
                let state = self.cluster.state();
                state
                    .replica()
                    .get(node)
                    .is_some_and(|signed| signed.record().status != NodeStatus::Serving)
            };
            let actions = neighbours.lock().round(&members, has_left, Instant::now());
            for action in actions {
                self.perform(action).await;
            }
        }
    }

    fn connection_state(&self, member: &Member) -> ConnectionState {
        let pool = self.connections.pool();
        match pool.channel(&member.id) {
            Some(channel) if !channel.is_unresponsive() => ConnectionState::Responsive,
            // The member has restarted, so this connection will never recover.
            Some(channel) if channel.link.peer.generation < member.generation => {
                ConnectionState::Failed
            }
            Some(_) => ConnectionState::Unresponsive,
            None if pool.is_failing(&member.id) => ConnectionState::Failed,
            None => ConnectionState::None,
        }
    }

    async fn perform(self: &Arc<Self>, action: Action) {
        match action {
            Action::Dial(member) => self.redial(member),
            Action::TryDial(member) => {
                let this = Arc::clone(self);
                // Bypasses the pool, where a failure would count against the member.
                self.local.tasks.spawn(async move {
                    if let Err(error) = this.dialler.dial(member.addr, Some(member.id)).await {
                        tracing::debug!(
                            target: "macula::mesh::connections",
                            peer = %member.id,
                            %error,
                            "optional neighbour is unreachable"
                        );
                    }
                });
            }
            Action::Lost(member) => self.local.membership.send(MembershipInput::Lost(member)).await,
            Action::Unreachable(member) => {
                self.local.membership.send(MembershipInput::Dead(member)).await;
            }
        }
    }

    fn redial(self: &Arc<Self>, member: Member) {
        let mut pool = self.connections.pool();
        if pool.may_dial(&member.id, Instant::now()) {
            self.dialler.begin_dial(&mut pool, member.id, member.addr);
        }
    }

    /// Replaces the connections that this node dialled in an earlier generation. A peer in a full
    /// mesh stops using them, and cannot dial back through a NAT.
    fn redial_outgoing(self: &Arc<Self>) {
        for channel in self.connections.channels().iter().filter(|channel| channel.link.dialled) {
            let member = self.cluster.member(&channel.link.peer.id);
            member.into_iter().for_each(|member| self.redial(member));
        }
    }

    /// Removes the members that a neighbour's directory lacks, unless they are neighbours too.
    pub(crate) fn remove_members_missing_in(
        &self,
        link: &PeerLink,
        remote_digest: &[NodeRecordVersion],
    ) {
        let Some(neighbours) = &self.neighbours else { return };
        // A peer that has just connected may still be catching up.
        if link.since.elapsed() < SETTLE_TIME {
            return;
        }
        let listed = BTreeSet::from_iter(remote_digest.iter().map(|entry| entry.node));
        let mut missing = Vec::from_iter(self.cluster.state().members().values().copied());
        missing.retain(|member| {
            !listed.contains(&member.id)
                && self.connections.channel(&member.id).is_none()
                && !neighbours.lock().is_monitored(&member.id)
        });
        for member in missing {
            self.local.membership.send_detached(MembershipInput::Dead(member));
        }
    }
}
