//! The public node handle and the tasks behind it: startup and shutdown, connections, joining, and
//! the published view. Only this module depends on all the others.

mod builder;
mod calls;
mod causes;
pub(crate) mod connections;
mod directory_sync;
pub(crate) mod fact_broadcast;
mod hidden;
mod hole_punching;
mod join;
mod links;
mod missed_failures;
mod nat_traversal;
mod over_tcp;
mod own_record;
mod own_relays;
mod partial;
mod peer_log;
mod publish;
mod reach;
mod refresh;
mod seed_dial;
mod shared_key;
mod shutdown;
mod stalls;
mod start;
mod troubles;
mod trust;
pub(crate) mod verify;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::fs::File;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::{Notify, Semaphore, broadcast, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::builder::MeshBuilder;
pub use self::calls::MethodCalls;
use self::connections::pool::ConnectionPool;
pub use self::own_record::HeldServices;
use self::partial::Neighbours;
use self::reach::Reachability;
pub use self::reach::{PeerPath, Reach, RelayLimits};
use self::refresh::RefreshRounds;
use self::shared_key::SharedKeyDetector;
use crate::directory::facts::LoadReportTable;
use crate::directory::record::SignedRecord;
use crate::directory::replica::DirectoryReplica;
use crate::directory::{NodeRecord, RecordError, View};
use crate::identity::{NodeId, SecretKey};
use crate::incidents::{IncidentCause, IncidentLog};
use crate::io::IoThread;
use crate::join::Joining;
use crate::join::local_peers::OwnAddressFiles;
use crate::limits::Limits;
use crate::membership::{Member, MembershipHandle};
use crate::reports::{ControlTrafficCounters, MemberEvent, Refusal, Traffic};
use crate::rpc::channel::Channel;
use crate::rpc::server::RpcServer;
use crate::sync::{Mutex, MutexGuard};
use crate::transport::endpoint::Endpoint;
use crate::transport::link::PeerLink;
use crate::transport::socket::handshake::SocketConfig;
use crate::trust::Certificate;
use crate::trust::store::TrustStore;
use crate::util::log_throttle::{LogSubject, LogThrottle, LogTopic};

/// A handle to a node of the mesh. It is cheap to clone, and all clones refer to the same node.
///
/// The node runs until [`shutdown`](Self::shutdown) or process exit. Dropping the handles does not
/// stop it.
#[derive(Clone)]
pub struct Mesh(pub(crate) Arc<MeshInner>);

pub(crate) struct MeshInner {
    pub(crate) name: String,
    pub(crate) key: SecretKey,
    /// The node is not a cluster member: see [`MeshBuilder::hidden`].
    pub(crate) is_hidden: bool,
    /// `None` in a full mesh: see [`MeshBuilder::partial_mesh`].
    neighbours: Option<Mutex<Neighbours>>,
    /// Permits for hidden nodes that connect to this node.
    hidden_peers: Arc<Semaphore>,
    /// Separate permits for leaves, so that they cannot lock out the CLI.
    leaf_peers: Arc<Semaphore>,
    /// The connections of each hidden node that has a certificate, oldest first.
    hidden_links: Mutex<BTreeMap<NodeId, Vec<Weak<PeerLink>>>>,
    /// The key file lock, held while the node runs.
    key_lock: Mutex<Option<File>>,
    realm_tag: [u8; 8],
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) limits: Limits,
    /// None if the I/O runs on the caller's runtime.
    pub(crate) io: Option<IoThread>,
    pub(crate) endpoint: Endpoint,
    sockets: SocketConfig,
    /// Locked during an offer of a socket, because all offers listen on the same TCP port.
    socket_port: tokio::sync::Mutex<()>,
    /// The node listens on the wildcard address, and did not know at startup which of its addresses
    /// peers can reach.
    is_addr_guess: AtomicBool,
    /// Locked while the advertised address is being determined.
    settling_addr: tokio::sync::Mutex<()>,
    pub(crate) reach: Reachability,
    shared_key: Mutex<SharedKeyDetector>,
    /// Set when the node learns that it was declared dead, and cleared when it looks for the cause.
    was_declared_dead: AtomicBool,
    pub(crate) admissions: Arc<Semaphore>,
    pub(crate) membership: MembershipHandle,
    /// Serves incoming calls.
    pub(crate) server: Arc<RpcServer>,
    /// Held across each read-modify-write of the service table.
    changing_services: Mutex<()>,
    /// While nonzero, service changes are not published to other nodes.
    service_holds: AtomicUsize,
    me: Mutex<Member>,
    pub(crate) pool: Mutex<ConnectionPool>,
    state: Mutex<ClusterState>,
    pub(crate) view: ArcSwap<View>,
    /// Locked while a view is built and published, so that the latest view is published last.
    pub(crate) publishing: Mutex<()>,
    /// Notified when there are changes to publish.
    pub(crate) stale: Notify,
    /// The number of published views.
    pub(crate) changed: watch::Sender<u64>,
    /// The time at which the current view was built.
    pub(crate) changed_at: Mutex<Instant>,
    pub(crate) events: broadcast::Sender<MemberEvent>,
    pub(crate) joining: watch::Sender<Joining>,
    /// Caches the `joined` field of `joining` for lock-free reads. It never becomes false again.
    joined: AtomicBool,
    /// True once a peer has sent its member table.
    pub(crate) introduced: watch::Sender<bool>,
    refreshes: RefreshRounds,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
    refusals: Mutex<VecDeque<(Instant, Refusal, IncidentCause)>>,
    incidents: Mutex<IncidentLog>,
    /// Rate-limits log lines about peers.
    log: Arc<LogThrottle>,
    pub(crate) traffic: ControlTrafficCounters,
    /// The entry of this node in the runtime directory.
    pub(crate) published: Arc<OwnAddressFiles>,
}

impl Mesh {
    /// Returns a builder for a node with this name. Operators and selectors refer to the node as
    /// `name` or `name@host`. The name need not be unique, but ambiguous names are of little use.
    pub fn builder(name: impl Into<String>) -> MeshBuilder {
        MeshBuilder::new(name.into())
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.0.me().id
    }

    /// Returns the name of this node.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Whether the node is hidden: see [`MeshBuilder::hidden`].
    pub fn is_hidden(&self) -> bool {
        self.0.is_hidden
    }

    /// Whether `other`, a node in this process, has the same realm name or cluster secret.
    pub fn shares_realm_or_cookie(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|mesh| mesh.0.trust.policy.load_full());
        ours.realm == theirs.realm
            || ours
                .cookies
                .iter()
                .any(|it| theirs.cookies.iter().any(|other| it.has_same_cookie(other)))
    }

    /// Returns the address at which other nodes reach this node.
    pub fn addr(&self) -> SocketAddr {
        self.0.me().addr
    }

    /// Returns the known live nodes and their services, including this node unless it is
    /// [hidden](MeshBuilder::hidden). Lock-free.
    pub fn view(&self) -> Arc<View> {
        self.0.view.load_full()
    }

    /// Calls `look` with the current [`view`](Self::view), without a lock and without incrementing
    /// its reference count.
    pub fn with_view<T>(&self, look: impl FnOnce(&Arc<View>) -> T) -> T {
        look(&self.0.view.load())
    }

    /// Returns the last known record of a node. The record is kept for half a minute after the node
    /// is gone.
    pub fn record(&self, node: &NodeId) -> Option<Arc<NodeRecord>> {
        self.0.state().replica.get(node).map(|sealed| sealed.record().clone())
    }

    /// Returns a receiver that is notified of each new [`view`](Self::view).
    pub fn watch_view(&self) -> watch::Receiver<u64> {
        self.0.changed.subscribe()
    }

    /// Returns the time of the last change of the [`view`](Self::view): a node joined, left, or
    /// changed its record.
    pub fn view_changed_at(&self) -> Instant {
        *self.0.changed_at.lock()
    }

    /// Subscribes to membership events. A receiver that lags 1024 events behind gets an error with
    /// the number of missed events.
    pub fn watch_members(&self) -> broadcast::Receiver<MemberEvent> {
        self.0.events.subscribe()
    }

    /// Subscribes to the join status: whether the node is part of a cluster, and which join
    /// attempts have failed.
    pub fn joining(&self) -> watch::Receiver<Joining> {
        self.0.joining.subscribe()
    }

    /// Whether this node has joined its cluster.
    pub fn has_joined(&self) -> bool {
        // A node joins only once, so the watch channel is read only until then.
        let joined = &self.0.joined;
        joined.load(Ordering::Acquire) || {
            let now = self.0.joining.borrow().joined;
            joined.fetch_or(now, Ordering::Release);
            now
        }
    }

    /// Returns the control traffic that this node has sent so far.
    pub fn traffic(&self) -> Traffic {
        let mut traffic = self.0.traffic.read();
        if let Some(socket) = &self.0.endpoint.relays {
            (traffic.relayed, traffic.not_relayed) = socket.traffic();
        }
        traffic
    }

    /// Returns the number of connections of this node, including those that are being closed.
    pub fn connections(&self) -> usize {
        self.0.pool().all().count()
    }

    /// Gossips a small fact about this node, such as its load, to all other nodes. The fact is at
    /// most 192 bytes, reaches them within seconds, and replaces the previous fact.
    ///
    /// # Errors
    ///
    /// Returns the bytes if they exceed the limit.
    pub fn share_fact(&self, fact: Bytes) -> Result<(), Bytes> {
        let now = Instant::now().into_std();
        self.0.state().facts.set_own(fact, now)
    }

    /// Returns the latest fact received about a node, and its age.
    pub fn fact(&self, node: &NodeId) -> Option<(Bytes, Duration)> {
        let fact = self.0.state().facts.get(node, Instant::now().into_std())?;
        Some((fact.bytes, fact.age))
    }

    /// Returns the latest facts about these nodes, with their ages.
    pub fn facts(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<Option<(Bytes, Duration)>> {
        let state = self.0.state();
        let now = Instant::now().into_std();
        let get = |node| state.facts.get(&node, now).map(|fact| (fact.bytes, fact.age));
        nodes.into_iter().map(get).collect()
    }

    /// Changes the hash that [`MeshBuilder::topology`] sets, and publishes it in a new version of
    /// the node's record. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// The record would exceed its size limit. Nothing is changed.
    pub fn set_topology(&self, hash: Option<[u8; 8]>) -> Result<(), RecordError> {
        if self.0.state().own.record().topology == hash {
            return Ok(());
        }
        self.0.try_update_record(|record| record.topology = hash)
    }
}

impl fmt::Debug for Mesh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mesh").field("name", &self.0.name).field("me", &self.0.me()).finish()
    }
}

impl MeshInner {
    pub(crate) fn me(&self) -> Member {
        *self.me.lock()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.state.lock()
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, ConnectionPool> {
        self.pool.lock()
    }

    /// Returns the channel on which calls to a peer are sent, if there is one.
    pub(crate) fn channel(&self, peer: &NodeId) -> Option<Arc<Channel>> {
        self.pool().channel(peer).cloned()
    }

    pub(crate) fn channels(&self) -> Vec<Arc<Channel>> {
        self.pool().channels().cloned().collect()
    }

    /// Returns the active and the draining channels.
    pub(crate) fn all_channels(&self) -> Vec<Arc<Channel>> {
        self.pool().all().cloned().collect()
    }

    /// Rate-limits log lines about `who`. Returns `Some` with the number of suppressed lines if a
    /// line may be written now.
    pub(crate) fn may_log(&self, kind: LogTopic, who: LogSubject) -> Option<u64> {
        self.log.may_log(kind, who, Instant::now())
    }
}

/// Node state behind a single lock: the local record, and the known state of other nodes.
pub(crate) struct ClusterState {
    pub(crate) own: SignedRecord,
    pub(crate) replica: DirectoryReplica,
    /// The certificates that prove the records of other nodes.
    pub(crate) certificates: BTreeMap<NodeId, Arc<Certificate>>,
    pub(crate) facts: LoadReportTable,
    pub(crate) broadcasts: LoadReportTable,
    /// The live members other than this node.
    pub(crate) alive: BTreeMap<NodeId, Member>,
    /// Nodes whose changes are not in the view yet, and the events to send once that view is
    /// published.
    pub(crate) stale: BTreeSet<NodeId>,
    pub(crate) events: Vec<MemberEvent>,
    /// The time of the last change of a record.
    pub(crate) changed: Instant,
    /// The last digest of a peer differed, but had no record that this node accepts.
    pub(crate) is_diverged: bool,
}

impl ClusterState {
    /// Creates the initial state, with no peers. A hidden node is not listed in any directory.
    fn new(own: SignedRecord, is_hidden: bool) -> Self {
        let (me, now) = (own.record().node, Instant::now());
        let mut replica = DirectoryReplica::default();
        if !is_hidden {
            replica.insert(own.clone(), now.into_std());
        }
        let facts = LoadReportTable::new(me, own.record().incarnation);
        let broadcasts = LoadReportTable::new(me, own.record().incarnation)
            .with_max_bytes(fact_broadcast::MAX_BROADCAST_BYTES);
        Self {
            own,
            replica,
            certificates: BTreeMap::new(),
            facts,
            broadcasts,
            alive: BTreeMap::new(),
            stale: BTreeSet::from([me]),
            events: Vec::new(),
            changed: now,
            is_diverged: false,
        }
    }
}
