//! The public node handle, and the components behind it.
//!
//! The fields of a component are private, and list the components that it uses and then its own
//! state. A component reaches nothing except through these fields, which `components.rs` wires.
//! Most methods of [`Mesh`] are next to the component that they call, so this file has mainly
//! accessors.
//!
//! A module imports only those that are listed before it:
//!
//! 1. `base`: the shared state, and `settings`.
//! 2. `dial`, `own_record`, `own_relays` and `shutdown`: actions of this node.
//! 3. `gossip`, `join`, `trust` and `directory_sync`: the protocols.
//! 4. `peers`: the handlers of connections.
//! 5. `components` and `calls`.
//!
//! Two traits lead upwards. Through `ChannelOpener`, the `Dialler` hands a new connection to the
//! `Dispatcher`. Through `FleetHook`, the handlers reach the optional module `fleet`.
//!
//! # Lock order
//!
//! A lock on the left is taken before a lock on its right:
//!
//! - `RecordPublisher::services_lock`, `Cluster::publish_lock`, `Cluster::state`
//! - `PartialMesh::neighbours`, `Cluster::state`
//! - `Cluster::state`, then the revocations or `LocalNode::identity`

pub(crate) mod base;
mod calls;
pub(crate) mod components;
pub(crate) mod dial;
pub(crate) mod directory_sync;
pub(crate) mod gossip;
#[cfg(feature = "testing")]
mod inspect;
pub(crate) mod join;
pub(crate) mod own_record;
pub(crate) mod own_relays;
pub(crate) mod peers;
mod race;
pub(crate) mod settings;
mod shutdown;
pub(crate) mod trust;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use bytes::Bytes;
use nebula_util::opaque::Opaque;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use self::base::Core;
pub use self::base::local::NodeKind;
pub use self::base::reach::{Reach, RelayLimits};
pub use self::calls::MethodCalls;
use self::components::MeshInner;
#[cfg(feature = "testing")]
pub use self::inspect::PeerPath;
pub use self::own_record::HeldServices;
pub use self::peers::referral::{HUB, is_hub};
pub use self::settings::{KeySource, Settings};
use crate::directory::{NodeRecord, RecordError, View};
use crate::identity::NodeId;
use crate::join::Joining;
use crate::reports::{MemberChange, MemberEvent, Traffic};

/// A handle to a node of the mesh. It is cheap to clone, and all clones refer to the same node.
///
/// The node runs until [`shutdown`](Self::shutdown) or process exit. Dropping the handles does not
/// stop it.
#[derive(Clone)]
pub struct Mesh(pub(crate) Arc<Opaque<MeshInner>>);

impl Mesh {
    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.0.core.local.me().id
    }

    /// Returns the name of this node.
    pub fn name(&self) -> &str {
        &self.0.core.local.name
    }

    /// Whether the node is hidden: see [`NodeKind::Hidden`].
    pub fn is_hidden(&self) -> bool {
        self.0.core.local.is_hidden()
    }

    /// Whether this node is a [leaf](NodeKind::Leaf), which attaches to a hub.
    #[inline]
    pub fn is_via_hub(&self) -> bool {
        self.0.core.local.is_via_hub()
    }

    /// Returns the hub to which this leaf is attached now.
    pub fn hub(&self) -> Option<NodeId> {
        self.0.fleet.get()?.hub()
    }

    /// Whether the peer is a leaf of this hub, or the hub of this leaf.
    pub fn is_attached(&self, peer: &NodeId) -> bool {
        self.0.core.connections.pool().attached_channel(peer).is_some()
    }

    /// The name of this node's realm.
    pub fn realm(&self) -> String {
        self.0.core.local.trust.policy.load().realm.clone()
    }

    /// The other realms with live nodes on this machine, if this node uses local discovery. It
    /// reads the runtime directory at most once a second.
    pub fn other_local_realms(&self) -> Vec<String> {
        let mut realms =
            self.0.core.local.local_realms.as_ref().map_or_else(Vec::new, |realms| realms.get());
        let own = self.realm();
        realms.retain(|realm| *realm != own);
        realms
    }

    /// Whether `other`, a node in this process, has the same realm name or cluster secret.
    pub fn shares_realm_or_cookie(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|mesh| mesh.0.core.local.trust.policy.load_full());
        if ours.realm == theirs.realm {
            return true;
        }
        ours.cookies.iter().any(|our| theirs.cookies.iter().any(|their| our.has_same_cookie(their)))
    }

    /// Whether only nodes on this machine can reach this one, because it listens on loopback and
    /// advertises that address.
    pub fn is_confined(&self) -> bool {
        self.0.core.local.is_confined
    }

    /// Returns the address at which other nodes reach this node.
    pub fn addr(&self) -> SocketAddr {
        self.0.core.local.me().addr
    }

    /// Returns the next tick of this node's once-a-second tasks. Another periodic task can sleep
    /// until then, so that the process wakes up only once.
    pub fn next_second(&self) -> Instant {
        self.0.core.local.tasks.next_tick(Duration::from_secs(1))
    }

    /// Like [`next_second`](Self::next_second), but every fifth second on a leaf without an access
    /// policy, which saves power.
    pub fn next_idle_tick(&self) -> Instant {
        self.0.core.local.next_idle_tick()
    }

    /// Returns the known live nodes and their services, including this node unless it is
    /// [hidden](NodeKind::Hidden). Lock-free.
    pub fn view(&self) -> Arc<View> {
        Guard::into_inner(self.0.core.cluster.view())
    }

    /// Calls `look` with the current [`view`](Self::view), without a lock and without incrementing
    /// its reference count.
    pub fn with_view<T>(&self, look: impl FnOnce(&Arc<View>) -> T) -> T {
        look(&self.0.core.cluster.view())
    }

    /// Returns the last known record of a node. The record is kept for half a minute after the node
    /// is gone.
    pub fn record(&self, node: &NodeId) -> Option<Arc<NodeRecord>> {
        let state = self.0.core.cluster.state();
        state.replica().get(node).map(|signed_record| signed_record.record().clone())
    }

    /// Returns a receiver that is notified of each new [`view`](Self::view).
    pub fn watch_view(&self) -> watch::Receiver<u64> {
        self.0.core.cluster.watch_view()
    }

    /// Returns the time of the last change of the [`view`](Self::view): a node joined, left, or
    /// changed its record.
    pub fn view_changed_at(&self) -> Instant {
        self.0.core.cluster.view_changed_at()
    }

    /// Subscribes to membership events. A receiver that lags 1024 events behind gets an error with
    /// the number of missed events.
    pub fn watch_members(&self) -> broadcast::Receiver<MemberEvent> {
        self.0.core.cluster.watch_members()
    }

    /// Like [`watch_members`](Self::watch_members), with the record that a node had when it went
    /// down.
    pub fn watch_member_changes(&self) -> broadcast::Receiver<MemberChange> {
        self.0.core.cluster.watch_member_changes()
    }

    /// Subscribes to the join status: whether the node is part of a cluster, and which join
    /// attempts have failed.
    pub fn joining(&self) -> watch::Receiver<Joining> {
        self.0.core.join_status.watch_joining()
    }

    /// Whether this node has joined its cluster, or runs [standalone](Self::is_standalone).
    pub fn has_joined(&self) -> bool {
        self.0.core.join_status.has_joined()
    }

    /// Whether `view` has the records of all members of the cluster that this node has joined.
    /// [`View::is_complete`] alone is not enough: a view from before the join misses no record, but
    /// only because it does not list the members yet.
    pub fn is_synced(&self, view: &View) -> bool {
        view.is_complete() && self.0.core.join_status.has_joined_as_of(view)
    }

    /// Whether this node has [stopped waiting](Settings::bootstrap_timeout) for its other seeds,
    /// and has found no peer since. Those seeds may be running behind a partition, so the view says
    /// nothing about the size of the cluster. [`joining`](Self::joining) signals each change.
    pub fn is_standalone(&self) -> bool {
        self.0.core.join_status.is_standalone()
    }

    /// Whether this node is [standalone](Self::is_standalone), or belongs to a cluster that has
    /// grown from a standalone node. The other seeds may then be a second cluster behind a
    /// partition, so the view says nothing about the total number of nodes.
    ///
    /// A cluster stops being provisional, permanently, when it
    /// - has members at more than half of the addresses of its seeds, or at half of them including
    ///   the first in sort order;
    /// - meets a cluster that is not provisional; or
    /// - has had several members for two minutes, and so assumes that the other seeds are retired.
    ///
    /// On a member, [`joining`](Self::joining) signals that change.
    pub fn is_provisional(&self) -> bool {
        let Core { local, join_status, .. } = &self.0.core;
        if !local.is_hidden() {
            return join_status.is_provisional();
        }

        // A provisional member lists a pseudo-address in its record. A hidden node joins before it
        // has received any record, so it checks the current view instead of its join status.
        self.with_view(|view| {
            let mut records = view.nodes().iter().filter_map(|node| node.record.as_ref());
            records.any(|record| record.optional.is_provisional)
        })
    }

    /// Whether this node has had no evidence of its cluster since its start: most of its seeds have
    /// neither responded nor refused the connection, and it has met only peers that are isolated
    /// too. The cluster may then be running behind a partition or a firewall.
    ///
    /// Isolation ends permanently, so it says nothing about a later partition. A node without seeds
    /// is never isolated, and a hidden node is isolated while all members that it knows are. On a
    /// member, [`joining`](Self::joining) signals the change.
    ///
    /// An isolated node does not join, unless it has a
    /// [`bootstrap_timeout`](Settings::bootstrap_timeout).
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh) {
    /// let is_ready = mesh.has_joined() && !mesh.is_isolated();
    /// # }
    /// ```
    pub fn is_isolated(&self) -> bool {
        let Core { local, join_status, .. } = &self.0.core;
        if !local.is_hidden() {
            return join_status.is_isolated();
        }

        self.with_view(|view| {
            let records = || view.nodes().iter().filter_map(|node| node.record.as_ref());
            records().next().is_some() && records().all(|record| record.optional.is_searching)
        })
    }

    /// Returns the control traffic that this node has sent so far.
    pub fn traffic(&self) -> Traffic {
        let mut traffic = self.0.core.local.traffic.read();
        if let Some(socket) = &self.0.core.local.endpoint.relays {
            traffic.relayed = socket.traffic();
        }
        traffic
    }

    /// Returns the number of connections of this node, including those that are being closed.
    pub fn connections(&self) -> usize {
        let pool = self.0.core.connections.pool();
        pool.all().count() + pool.attached().len()
    }

    /// Gossips a small fact about this node, such as its load, to all other nodes. The fact is at
    /// most 192 bytes, reaches them within seconds, and replaces the previous fact.
    ///
    /// # Errors
    ///
    /// Returns the bytes if they exceed the limit.
    pub fn share_fact(&self, fact: Bytes) -> Result<(), Bytes> {
        let now = Instant::now().into_std();
        self.0.core.cluster.state().load_reports.set_local(fact, now)
    }

    /// Returns the latest facts about these nodes, with their ages.
    pub fn facts(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<Option<(Bytes, Duration)>> {
        let state = self.0.core.cluster.state();
        let now = Instant::now().into_std();
        let get = |node| state.load_reports.get(&node, now).map(|fact| (fact.bytes, fact.age));
        nodes.into_iter().map(get).collect()
    }

    /// Changes the hash that [`Settings::topology`] sets, and publishes it in a new version of
    /// the node's record. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// The record would exceed its size limit. Nothing is changed.
    pub fn set_topology(&self, hash: Option<[u8; 8]>) -> Result<(), RecordError> {
        if self.0.core.cluster.state().local_record().record().topology == hash {
            return Ok(());
        }
        self.0.publisher.try_update_record(|record| record.topology = hash)
    }
}

impl fmt::Debug for Mesh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mesh")
            .field("name", &self.0.core.local.name)
            .field("me", &self.0.core.local.me())
            .finish()
    }
}
