//! A member's side of attachments: accepts or rejects leaves, and hands them over.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nebula_util::sync::Mutex;
use tokio::sync::Semaphore;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};

use super::shedding::{Shedding, Verdict};
use super::table::{Leaf, LeafTable};
use super::{MUST_MOVE, notify};
use crate::dht::{DhtError, Record};
use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::local::LocalNode;
use crate::mesh::peers::referral::{Referrer, sample};
use crate::rpc::CallControl;
use crate::rpc::channel::Channel;
use crate::rpc::signed::NodeClock;
use crate::wire::fleet_message::{CurrentHub, EncodedOffer, HubList, Offer, Rejection};
use crate::wire::{FleetMessage, Message};

/// A device that has rebooted with a new key must not be locked out by its dead connection.
const MAX_LEAVES_PER_NAME: usize = 2;
/// Connections that leaves have replaced by newer ones, and that may finish their calls.
const MAX_REPLACED: usize = 1024;
/// The leaves of a draining hub are spread over this time each, to pace their handshakes.
const HANDOVER_TIME_PER_LEAF: Duration = Duration::from_millis(1);
impl Mesh {
    /// Starts or resumes attaching leaves, if this node has the hub's tag.
    pub fn accept_leaves(&self) {
        // Callers ask all hubs for a leaf that is not in the DHT.
        let log = |error: &DhtError| tracing::debug!(target: "macula::fleet", %error, "cannot publish leaves in the DHT");
        if let Ok(publish) = self.dht().publisher().inspect_err(log) {
            self.fleet().hub.table.lock().publish =
                Some(Box::new(move |key| publish(Record::new(key)).inspect_err(log).ok()));
        }
        self.fleet().hub.is_accepting.store(true, SeqCst);
    }

    /// Whether this hub attaches further leaves, if it has the capacity.
    pub fn accepts_leaves(&self) -> bool {
        self.fleet().hub.is_accepting.load(SeqCst)
    }

    /// Stops attaching leaves, and asks those that are attached to move `within` this time. Returns
    /// whether there is another hub.
    pub fn redirect_leaves(&self, within: Duration) -> bool {
        let hub = &self.fleet().hub;
        hub.is_accepting.store(false, SeqCst);
        self.ask_leaves_to_move(within)
    }

    /// While `on`, this hub keeps only the leaves that find no other. Each call with `on` makes the
    /// attached leaves search again.
    pub fn shed_leaves(&self, on: bool) {
        let table = self.fleet().hub.table.lock();
        let attached = || table.all().into_iter().map(|leaf| leaf.record().node);
        *self.fleet().hub.shedding.lock() = on.then(|| Shedding::new(attached(), Instant::now()));
        drop(table);
        if on {
            self.ask_leaves_to_move(Duration::MAX);
        }
    }

    fn ask_leaves_to_move(&self, within: Duration) -> bool {
        let hub = &self.fleet().hub;
        let others = hub.referrer.other_hubs();
        let within = within.min(HANDOVER_TIME_PER_LEAF * hub.leaf_count());
        let within_ms = within.as_millis().try_into().unwrap_or(u16::MAX);
        for leaf in self.leaves() {
            notify(&leaf.channel, FleetMessage::Redirect { within_ms, hubs: sample(&others) });
            leaf.channel.check_peer();
        }
        !others.is_empty()
    }

    /// The number of leaves that are attached to this node, and its capacity.
    pub fn leaf_count(&self) -> (usize, usize) {
        (self.fleet().hub.table.lock().len(), self.0.core.local.limits.max_leaves)
    }

    /// The leaves that are attached to this node, sorted by id.
    pub fn leaves(&self) -> Vec<Leaf> {
        self.fleet().hub.table.lock().all()
    }

    /// The attached leaves whose names equal this one up to the `@`.
    pub fn leaves_with_short_name(&self, name: &str) -> Vec<Leaf> {
        self.fleet().hub.table.lock().with_short_name(name).cloned().collect()
    }

    /// The version of the table of leaves, and the leaves that have changed since an earlier one,
    /// unless that is too old or from another run.
    pub fn leaf_changes(&self, since: Option<u64>) -> (u64, Option<BTreeSet<NodeId>>) {
        let table = self.fleet().hub.table.lock();
        (table.version(), since.and_then(|version| table.changed_since(version)))
    }

    /// The first lost hub that this node has heard of only from its leaves. That may be this node
    /// before a restart.
    pub fn hub_lost_by_leaves(&self) -> Option<NodeId> {
        self.fleet().hub.lost_by_leaves.get().copied()
    }

    /// The leaf that has made this call, if it is attached by the call's connection. Otherwise a
    /// clone may have replaced the caller, which is asked to attach again.
    pub fn calling_leaf(&self, call: &CallControl) -> Option<Leaf> {
        let link = call.link()?;
        let leaf = self.leaf(&link.peer.id)?;
        if Arc::ptr_eq(&leaf.channel.link, &link) {
            return Some(leaf);
        }
        link.send_if_open(Message::Fleet(Box::new(immediate_redirect())));
        None
    }

    /// An attached leaf.
    pub fn leaf(&self, id: &NodeId) -> Option<Leaf> {
        self.fleet().hub.table.lock().get(id).cloned()
    }
}

/// The attached leaves, of which a node that is no hub has none.
pub(crate) struct Hub {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    referrer: Arc<Referrer>,
    connections: Arc<Connections>,
    /// Locked before the connection pool.
    table: Mutex<LeafTable>,
    is_accepting: AtomicBool,
    /// Locked after the table.
    shedding: Mutex<Option<Shedding>>,
    lost_by_leaves: OnceLock<NodeId>,
    replaced: Arc<Semaphore>,
}

impl Hub {
    pub(crate) fn new(core: &Core, referrer: &Arc<Referrer>) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            referrer: referrer.clone(),
            connections: core.connections.clone(),
            table: Mutex::new(LeafTable::new(core.local.server.verifier.clock.at(Instant::now()))),
            is_accepting: AtomicBool::new(false),
            shedding: Mutex::default(),
            lost_by_leaves: OnceLock::new(),
            replaced: Arc::new(Semaphore::new(MAX_REPLACED)),
        })
    }

    /// Answers a leaf's request to attach, and returns whether it was accepted.
    pub(crate) fn attach(
        &self,
        channel: &Arc<Channel>,
        offer: &EncodedOffer,
        clock: u64,
        current: Option<CurrentHub>,
    ) -> bool {
        let name = offer.name();
        let known_hubs = self.referrer.other_hubs();
        let hubs = sample(&known_hubs);
        if let Some(former) = current.as_ref().filter(|hub| hub.leaves == MUST_MOVE) {
            self.note_former_hub(&channel.link.peer.id, former.id);
        }

        let must_compare = current.filter(|hub| !self.referrer.report_revoked_hub(channel, hub));
        let inserted = if must_compare.is_some_and(|hub| !self.is_better_than(&hub)) {
            Err(Rejection::NoBetter)
        } else {
            certify(channel, name, offer).and_then(|offer| {
                self.insert(
                    Leaf {
                        offer,
                        channel: channel.clone(),
                        known_hubs,
                        clock: NodeClock::new(clock),
                        serial: 0,
                        clone_seen_at: None,
                    },
                    hubs,
                )
            })
        };
        inserted.map_err(|reason| self.reject(channel, name, reason)).is_ok()
    }

    fn is_better_than(&self, hub: &CurrentHub) -> bool {
        let is_shedding = self.shedding.lock().is_some();
        hub.leaves == MUST_MOVE || !is_shedding && is_far_busier(hub.leaves, self.leaf_count())
    }

    fn note_former_hub(&self, leaf: &NodeId, hub: NodeId) {
        let is_unknown = if hub == self.local.me().id {
            self.table.lock().is_new(leaf)
        } else {
            self.cluster.record(&hub).is_none()
        };
        if is_unknown {
            self.lost_by_leaves.get_or_init(|| hub);
        }
    }

    fn insert(&self, leaf: Leaf, hubs: HubList) -> Result<(), Rejection> {
        let is_usable = self.local.trust.check_own_certificate().is_ok();
        let NodeRecord { node, name, .. } = leaf.record();
        let mut table = self.table.lock();
        // Under the lock, so that a handover misses no leaf, and a closed channel does not leak.
        if !self.is_accepting.load(SeqCst) || !is_usable || leaf.channel.link.is_closed() {
            return Err(Rejection::NotAccepting);
        }
        let verdict = self
            .shedding
            .lock()
            .as_mut()
            .map(|shedding| shedding.on_request(*node, Instant::now()));
        if verdict == Some(Verdict::Reject) {
            return Err(Rejection::NotAccepting);
        }
        let is_namesake =
            |other: &&Leaf| other.record().name == *name && other.record().node != *node;
        let namesakes = Vec::from_iter(table.with_short_name(name).filter(is_namesake).cloned());
        let is_crowded = namesakes.len() >= MAX_LEAVES_PER_NAME;
        if let Some(evicted) =
            namesakes.iter().max_by_key(|namesake| namesake.idle_time()).filter(|_| is_crowded)
        {
            table.remove(&evicted.record().node);
            evicted.channel.link.close();
        }
        if table.len() >= self.local.limits.max_leaves && table.get(node).is_none() {
            return Err(Rejection::Full(count(&table)));
        }
        // An answer shows that a namesake is a second device, and not this one before its reboot.
        namesakes.iter().for_each(|namesake| namesake.channel.check_peer());
        table.get(node).inspect(|replaced| self.count_replaced(&replaced.channel));
        leaf.channel.mark_attached();
        self.connections.attach(&leaf.channel);
        self.confirm(&leaf.channel, count(&table) + 1, hubs);
        if verdict == Some(Verdict::AttachAndRedirect) {
            notify(&leaf.channel, immediate_redirect());
        }
        table.insert(leaf);
        Ok(())
    }

    /// Otherwise, one leaf could hold any number of connections.
    fn count_replaced(&self, channel: &Channel) {
        let Ok(permit) = Arc::clone(&self.replaced).try_acquire_owned() else {
            return channel.link.close();
        };
        let closed = channel.link.closed.clone();
        self.local.tasks.spawn(async move {
            closed.cancelled().await;
            drop(permit);
        });
    }

    fn confirm(&self, channel: &Channel, leaves: u32, hubs: HubList) {
        let idle_timeout = self.local.limits.idle_timeout;
        notify(channel, FleetMessage::Attached { leaves, idle_timeout, hubs });
    }

    fn reject(&self, channel: &Arc<Channel>, name: &str, reason: Rejection) {
        self.detach(channel);
        self.referrer.reject(channel, name, reason);
    }

    pub(crate) fn update(&self, channel: &Arc<Channel>, offer: &EncodedOffer) {
        let mut table = self.table.lock();
        let Some(leaf) = table.on_channel(channel) else { return };
        let name = leaf.record().name.clone();
        match certify(channel, &name, offer) {
            Ok(offer) => {
                leaf.offer = offer;
                table.record_change(channel.link.peer.id);
            }
            Err(reason) => {
                drop(table);
                self.reject(channel, &name, reason);
            }
        }
    }

    pub(crate) fn heartbeat(&self, channel: &Arc<Channel>, clock: u64) {
        let hubs = self.referrer.other_hubs();
        let mut table = self.table.lock();
        let Some(leaf) = table.on_channel(channel) else {
            // A leaf that gets replies to its own calls would not notice that it was replaced.
            notify(channel, immediate_redirect());
            return table.check_for_clone(&channel.link.peer.id, clock, Instant::now());
        };
        leaf.clock = NodeClock::new(clock);
        let is_known = Arc::ptr_eq(&std::mem::replace(&mut leaf.known_hubs, hubs.clone()), &hubs);
        self.confirm(channel, count(&table), sample(if is_known { &[] } else { &hubs }));
    }

    /// Stops listing and calling the leaf. Its calls in flight continue.
    pub(crate) fn detach(&self, channel: &Arc<Channel>) {
        let mut table = self.table.lock();
        if table.on_channel(channel).is_some() {
            table.remove(&channel.link.peer.id);
            self.connections.pool().detach(channel);
        }
    }

    /// Follows the renewals of the leaves' certificates, and drops all leaves if this hub is excluded.
    pub(crate) async fn check_certificates(self: Arc<Self>) {
        for round in (0..=u8::MAX).cycle() {
            sleep_until(self.local.tasks.next_tick(Duration::from_secs(2))).await;
            let Some(certs) = self.local.trust.policy.load().certs.clone() else { return };
            let is_excluded = self.local.trust.check_own_certificate().is_err();
            let leaves = if is_excluded {
                self.table.lock().all()
            } else {
                let table = self.table.lock();
                let pool = self.connections.pool();
                pool.attached_shard(round)
                    .filter_map(|channel| table.get(&channel.link.peer.id))
                    .cloned()
                    .collect()
            };
            for Leaf { offer, channel, .. } in leaves {
                let NodeRecord { name, tags, .. } = &offer.record;
                let certificate = channel.link.trust.lock().proofs.certificate.clone();
                if is_excluded {
                    self.referrer.send_revocation(&channel, &certs.certificate);
                    self.reject(&channel, name, Rejection::NotAccepting);
                } else if certificate
                    .is_some_and(|proved| !proved.id.covers(name) || proved.id.tags != *tags)
                {
                    self.update(&channel, &offer.encode());
                }
                consume_budget().await;
            }
        }
    }

    fn leaf_count(&self) -> u32 {
        count(&self.table.lock())
    }
}

/// Validates an offer, and gives it this name, and the id and tags that the connection has proved.
fn certify(channel: &Channel, name: &str, offer: &EncodedOffer) -> Result<Arc<Offer>, Rejection> {
    let mut offer = offer.decode()?;
    let record = &mut offer.record;
    name.clone_into(&mut record.name);
    record.node = channel.link.peer.id;
    record.encode().map_err(|error| Rejection::Invalid(error.to_string()))?;
    if let Some(certificate) = &channel.link.trust.lock().proofs.certificate {
        record.tags.clone_from(&certificate.id.tags);
        let checked = certificate.check_holder(&record.name, &record.tags);
        checked.map_err(|error| Rejection::Invalid(error.to_string()))?;
    }
    Ok(Arc::new(offer))
}

/// The constant keeps the leaves of small fleets where they are.
fn is_far_busier(leaves: u32, than: u32) -> bool {
    leaves > than + than / 4 + 8
}

fn immediate_redirect() -> FleetMessage {
    FleetMessage::Redirect { within_ms: 0, hubs: HubList::default() }
}

fn count(table: &LeafTable) -> u32 {
    table.len().try_into().unwrap_or(u32::MAX)
}
