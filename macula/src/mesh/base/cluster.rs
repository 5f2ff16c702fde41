//! What this node knows about the cluster, and the lock-free [`View`] that is published from it.
//!
//! [`ClusterState`] holds three kinds of knowledge, which arrive independently:
//!
//! - *Members* are the nodes that the failure detector considers alive.
//! - A *record* is a node's signed directory entry, with its name, addresses and services. A member
//!   may have no record yet, and a record outlives its member for a while.
//! - A *fact* is a small blob per node, such as its load: see `directory/facts.rs`.
//!
//! Other components change that state under its lock, which marks the affected nodes as
//! unpublished. [`Cluster::publish`] then builds one new view from all marked nodes. After a change
//! of another node's record, a background task calls it. After other changes, the caller must.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use nebula_util::collect::CollectMap as _;
use nebula_util::discard::Discard as _;
use nebula_util::sync::{Mutex, MutexGuard};
use nebula_util::text::Safe;
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::Instant;

use super::local::LocalNode;
use crate::directory::facts::LoadReportTable;
use crate::directory::record::SignedRecord;
use crate::directory::replica::{DirectoryReplica, RecordInsertResult};
use crate::directory::{Changes, NodeRecord, NodeView, View};
use crate::identity::NodeId;
use crate::membership::Member;
use crate::reports::{MemberChange, MemberEvent};
use crate::trust::access::Principal;
use crate::trust::access::denied::{DeniedServices, filter_record};
use crate::trust::policy::TrustPolicy;
use crate::trust::{Certificate, CertificateError};

/// Maximum size of a broadcast fact, in bytes.
const MAX_BROADCAST_BYTES: usize = 768;
/// The membership events that are buffered for a slow receiver.
const EVENT_CAPACITY: usize = 1024;
/// Time for a changed record to reach all nodes.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Owns the cluster state, and publishes views and membership events.
pub(crate) struct Cluster {
    local: Arc<LocalNode>,
    state: Mutex<ClusterState>,
    view: ArcSwap<View>,
    /// Locked while a view is built and published, so that the latest view is published last.
    publish_lock: Mutex<()>,
    /// Notified when there are changes to publish.
    has_changes: Notify,
    /// The number of published views.
    version: watch::Sender<u64>,
    /// The time at which the current view was built.
    changed_at: Mutex<Instant>,
    events: broadcast::Sender<MemberEvent>,
    /// The same events with records. Created by the first receiver.
    changes: OnceLock<broadcast::Sender<MemberChange>>,
}

impl Cluster {
    pub(crate) fn new(local: &Arc<LocalNode>, local_record: SignedRecord) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            state: Mutex::new(ClusterState::new(local_record, local.is_hidden())),
            view: ArcSwap::default(),
            publish_lock: Mutex::default(),
            has_changes: Notify::default(),
            version: watch::Sender::new(0),
            changed_at: Mutex::new(Instant::now()),
            events: broadcast::Sender::new(EVENT_CAPACITY),
            changes: OnceLock::new(),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.state.lock()
    }

    pub(crate) fn view(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    pub(crate) fn watch_view(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    pub(crate) fn view_changed_at(&self) -> Instant {
        *self.changed_at.lock()
    }

    pub(crate) fn watch_members(&self) -> broadcast::Receiver<MemberEvent> {
        self.events.subscribe()
    }

    pub(crate) fn watch_member_changes(&self) -> broadcast::Receiver<MemberChange> {
        self.changes.get_or_init(|| broadcast::Sender::new(EVENT_CAPACITY)).subscribe()
    }

    /// Returns a live member other than this node.
    pub(crate) fn member(&self, node: &NodeId) -> Option<Member> {
        self.state().members.get(node).copied()
    }

    pub(crate) fn is_member(&self, node: &NodeId) -> bool {
        self.state().members.contains_key(node)
    }

    /// Returns a node's name, or a prefix of its id if its record is unknown.
    pub(crate) fn name_of(&self, node: &NodeId) -> String {
        let state = self.state();
        let name = state
            .replica()
            .get(node)
            .map(|signed_record| Safe(&signed_record.record().name).to_string());
        name.unwrap_or_else(|| format!("{node:?}"))
    }

    /// Returns the record of a live node.
    pub(crate) fn record(&self, node: &NodeId) -> Option<Arc<NodeRecord>> {
        self.view().node(node)?.record.clone()
    }

    pub(crate) fn is_relay(&self, node: &NodeId) -> bool {
        self.record(node).is_some_and(|record| record.is_relay())
    }

    /// The relays among the live nodes.
    pub(crate) fn known_relays(&self) -> BTreeMap<NodeId, SocketAddr> {
        let view = self.view();
        let me = self.local.me().id;
        let nodes = view.nodes().iter().filter(|node| node.id != me);
        let relays = nodes.filter(|node| node.record.as_deref().is_some_and(NodeRecord::is_relay));
        relays.map(|node| (node.id, node.addr)).collect_map()
    }

    /// Adds or updates a member. Returns true if the member is new and its record is known. The
    /// caller must [`publish`](Self::publish) the change.
    pub(crate) fn add_member(&self, member: Member) -> bool {
        let mut state = self.state();
        state.replica.readmit(&member.id);
        let is_new = state.members.insert(member.id, member).is_none();
        state.unpublished.insert(member.id);
        if is_new {
            state.events.push((MemberEvent::Up(member.id), None));
        }
        is_new && state.replica.get(&member.id).is_some()
    }

    /// Removes a member. Returns false if it is unknown or has a later generation. The caller must
    /// [`publish`](Self::publish) the change.
    pub(crate) fn remove_member(&self, member: &Member) -> bool {
        let mut state = self.state();
        if state.members.get(&member.id).is_none_or(|known| known.generation > member.generation) {
            return false;
        }

        state.members.remove(&member.id);
        state.unpublished.insert(member.id);
        let record = state.replica.get(&member.id).map(|signed| signed.record().clone());
        state.events.push((MemberEvent::Down(member.id), record));
        true
    }

    /// Stores the verified record of another node. Also returns whether that node is a member.
    pub(crate) fn insert_record(
        &self,
        signed_record: SignedRecord,
        certificate: Option<Arc<Certificate>>,
    ) -> (RecordInsertResult, bool) {
        let NodeRecord { node, incarnation, version, .. } = **signed_record.record();
        let mut state = self.state();
        let now = Instant::now().into_std();
        let previous = state.replica.get(&node).map(|signed| signed.record().full_version());
        let inserted = state.replica.insert(signed_record, now);

        if matches!(inserted, RecordInsertResult::New | RecordInsertResult::Updated) {
            // The facts of a previous run are void. A running node that refutes its death takes the
            // next incarnation, and its record's version continues.
            let may_have_restarted = previous.is_some_and(|(old_incarnation, old_version)| {
                let has_refuted =
                    incarnation.checked_sub(old_incarnation) == Some(1) && version > old_version;
                incarnation > old_incarnation && !has_refuted
            });
            if may_have_restarted {
                state.load_reports.supersede(node, incarnation, now);
                state.broadcasts.supersede(node, incarnation, now);
            }
            match certificate {
                Some(certificate) => state.certificates.insert(node, certificate),
                None => state.certificates.remove(&node),
            };
            state.revoked.remove(&node);
            state.omitted.remove(&node);
            state.record_changed_at = Instant::now();
            self.mark_changed(&mut state, node);
        }
        (inserted, state.members.contains_key(&node))
    }

    /// Marks a record as rejected, so that it is not pulled from peers again. Returns whether an
    /// earlier record of the same node is still stored.
    pub(crate) fn mark_rejected(&self, record: &NodeRecord) -> bool {
        let mut state = self.state();
        state.replica.reject(record, Instant::now().into_std());
        state.replica.get(&record.node).is_some()
    }

    pub(crate) fn forget_rejections(&self) {
        self.state().replica.forget_rejections();
    }

    /// Removes and rejects a record that has lost its certificate, unless a record with a renewed
    /// certificate has arrived in the meantime.
    pub(crate) fn remove_uncertified(&self, record: &NodeRecord) {
        let mut state = self.state();
        if !state.certificates.contains_key(&record.node) {
            let now = Instant::now().into_std();
            state.replica.remove(&record.node, now);
            state.replica.reject(record, now);
            self.mark_changed(&mut state, record.node);
        }
    }

    /// Expires the records and facts of nodes that are no longer members.
    pub(crate) fn expire_departed(&self) {
        let me = self.local.me().id;
        let ClusterState { replica, load_reports, broadcasts, members, .. } = &mut *self.state();
        let is_alive = |node: &NodeId| *node == me || members.contains_key(node);
        replica.expire(is_alive, Instant::now().into_std());
        load_reports.retain(is_alive);
        broadcasts.retain(is_alive);
    }

    /// Marks a node as changed. The next view includes all changes made until it is published.
    fn mark_changed(&self, state: &mut ClusterState, node: NodeId) {
        state.unpublished.insert(node);
        self.has_changes.notify_one();
    }

    /// Publishes a view with all changes, and then sends the membership events.
    pub(crate) fn publish(&self) {
        let guard = self.publish_lock.lock();
        let trust = self.local.trust.policy.load();

        let (changes, events) = {
            let me = self.local.me();
            let mut state = self.state();
            let unpublished = std::mem::take(&mut state.unpublished);
            // The new entry of a node, or `None` to remove the node from the view.
            let node_view = |id: NodeId| {
                // A hidden node does not appear in its own view.
                let is_visible_self = id == me.id && !self.local.is_hidden();
                let member = if is_visible_self { Some(&me) } else { state.members.get(&id) };
                let addr = member.map(|member| member.addr);
                // `permitted_record` adds the entry again if services are still denied.
                state.denied.remove(&id);
                let node = addr.map(|addr| NodeView {
                    id,
                    addr,
                    record: state.permitted_record(id, &trust),
                });
                (id, node)
            };
            let changes: Changes = unpublished.into_iter().map(node_view).collect_map();
            (changes, std::mem::take(&mut state.events))
        };

        if !changes.is_empty() {
            let mut next = self.view.load().after(changes);
            next.set_enforced_policy(
                trust.access.as_ref().is_some_and(|policy| policy.is_enforced()),
            );
            *self.changed_at.lock() = Instant::now();
            self.view.store(Arc::new(next));
            self.version.send_modify(|version| *version += 1);
        }
        drop(guard);

        for (event, record) in events {
            self.events.send(event).discard("there may be no receiver");
            if let Some(changes) = self.changes.get() {
                changes.send((event, record)).discard("there may be no receiver");
            }
        }
    }

    /// Publishes all records again, because the access policy has changed.
    pub(crate) fn republish(&self) {
        {
            let ClusterState { unpublished, members, local_record, .. } = &mut *self.state();
            unpublished.extend(members.keys().chain([&local_record.record().node]));
        }
        self.publish();
    }

    pub(crate) fn denied_services(&self) -> BTreeMap<NodeId, Arc<DeniedServices>> {
        self.state().denied.clone()
    }

    /// The background task that publishes the changes noted by `mark_changed`.
    pub(crate) async fn publish_changes(self: Arc<Self>) {
        loop {
            self.has_changes.notified().await;
            self.publish();
        }
    }
}

/// Node state behind a single lock: the local record, and the known state of other nodes.
pub(crate) struct ClusterState {
    local_record: SignedRecord,
    replica: DirectoryReplica,
    /// The certificates that prove the records of other nodes.
    certificates: BTreeMap<NodeId, Arc<Certificate>>,
    /// The services that nodes in the view offer although the access policy forbids it.
    denied: BTreeMap<NodeId, Arc<DeniedServices>>,
    /// The nodes whose records were removed because of a revocation, until they are readmitted.
    revoked: BTreeSet<NodeId>,
    /// Only on a hidden node: the members whose certificates it rejects, although the member that
    /// it polls still lists them. Each has its unproved name and the reason.
    pub(crate) omitted: BTreeMap<NodeId, (String, CertificateError)>,
    /// The facts that spread by gossip.
    pub(crate) load_reports: LoadReportTable,
    /// The facts that their nodes send directly to every member.
    pub(crate) broadcasts: LoadReportTable,
    /// The live members other than this node.
    members: BTreeMap<NodeId, Member>,
    /// The nodes whose changes are not in the view yet.
    unpublished: BTreeSet<NodeId>,
    /// The events to send once those changes are published.
    events: Vec<MemberChange>,
    /// The time of the last change of a record.
    record_changed_at: Instant,
}

impl ClusterState {
    /// Creates the initial state, with no peers. A hidden node is not listed in any directory.
    fn new(local_record: SignedRecord, is_hidden: bool) -> Self {
        let me = local_record.record().node;
        let now = Instant::now();
        let mut replica = DirectoryReplica::default();
        if !is_hidden {
            replica.insert(local_record.clone(), now.into_std());
        }
        let load_reports = LoadReportTable::new(me, local_record.record().incarnation);
        let broadcasts = LoadReportTable::new(me, local_record.record().incarnation)
            .with_max_bytes(MAX_BROADCAST_BYTES);

        Self {
            local_record,
            replica,
            certificates: BTreeMap::new(),
            denied: BTreeMap::new(),
            revoked: BTreeSet::new(),
            omitted: BTreeMap::new(),
            load_reports,
            broadcasts,
            members: BTreeMap::new(),
            unpublished: BTreeSet::from([me]),
            events: Vec::new(),
            record_changed_at: now,
        }
    }

    /// The live members other than this node.
    pub(crate) fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    pub(crate) fn replica(&self) -> &DirectoryReplica {
        &self.replica
    }

    pub(crate) fn local_record(&self) -> &SignedRecord {
        &self.local_record
    }

    /// Replaces this node's record. The caller must [`publish`](Cluster::publish) the change.
    pub(crate) fn set_local_record(&mut self, signed_record: SignedRecord) {
        self.local_record = signed_record.clone();
        self.load_reports.set_incarnation(signed_record.record().incarnation);
        self.broadcasts.set_incarnation(signed_record.record().incarnation);
        self.unpublished.insert(signed_record.record().node);
        self.replica.insert(signed_record, Instant::now().into_std());
        self.record_changed_at = Instant::now();
    }

    /// Returns whether the last record change is old enough to have reached all nodes.
    pub(crate) fn has_settled(&self) -> bool {
        self.record_changed_at.elapsed() >= SETTLE_TIME
    }

    pub(crate) fn certificate(&self, node: &NodeId) -> Option<Arc<Certificate>> {
        self.certificates.get(node).cloned()
    }

    /// Sets the certificate of a record, unless that record has been replaced or removed. The
    /// caller must [`publish`](Cluster::publish) the change.
    pub(crate) fn set_certificate(&mut self, record: &NodeRecord, certificate: Arc<Certificate>) {
        let current = self.replica.get(&record.node).map(|signed| signed.record().full_version());
        if current == Some(record.full_version()) {
            self.certificates.insert(record.node, certificate);
            self.unpublished.insert(record.node);
        }
    }

    /// Remembers that a node was removed as revoked. A full set forgets its lowest id.
    pub(crate) fn mark_revoked(&mut self, node: NodeId) {
        const MAX_REVOKED_MEMBERS: usize = 1024;
        if self.revoked.len() >= MAX_REVOKED_MEMBERS {
            self.revoked.pop_first();
        }
        self.revoked.insert(node);
    }

    pub(crate) fn revoked_members(&self) -> Vec<NodeId> {
        self.revoked.iter().copied().collect()
    }

    /// Returns a node's record without the services that the access policy denies it, and stores
    /// those services in `denied`.
    fn permitted_record(&mut self, node: NodeId, trust: &TrustPolicy) -> Option<Arc<NodeRecord>> {
        let record = self.replica.get(&node)?.record();
        let Some(policy) = &trust.access else { return Some(Arc::clone(record)) };

        // This node's own certificate is in the trust policy, and not in `certificates`.
        let own = trust.certs.as_ref().filter(|_| node == self.local_record.record().node);
        let certificate =
            own.map(|certs| Arc::clone(&certs.certificate)).or(self.certificate(&node));
        let (record, denied) = filter_record(record, &Principal { node, certificate }, policy);
        if !denied.denials.is_empty() {
            self.denied.insert(node, Arc::new(denied));
        }
        Some(record)
    }

    /// Keeps the certificates that still have a record, and that `keep` accepts. `keep` may also
    /// replace a certificate. The caller must [`publish`](Cluster::publish) the change.
    pub(crate) fn retain_certificates(
        &mut self,
        mut keep: impl FnMut(&Arc<NodeRecord>, &mut Arc<Certificate>) -> bool,
    ) {
        self.certificates.retain(|node, certificate| {
            let Some(signed_record) = self.replica.get(node) else { return false };
            let previous = Arc::clone(certificate);
            let is_kept = keep(signed_record.record(), certificate);

            // The permitted services depend on the certificate, so the node is published again. It
            // can remain a member without a certificate if it knows the cluster secret.
            let has_changed = !is_kept || !Arc::ptr_eq(&previous, certificate);
            if has_changed {
                self.unpublished.insert(*node);
            }
            is_kept
        });
    }
}
