//! A member's side of the connections of [hidden nodes](super::hidden).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use nebula_util::sync::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::fleet_hook::{FleetHook, FleetSlot};
use super::hidden::hash_members;
use super::referral::Referrer;
use super::upkeep::ConnectionSupervisor;
use crate::directory::facts::{MAX_BATCH_ENTRIES, MAX_LOAD_REPORT_BYTES, encode_batch};
use crate::identity::NodeId;
use crate::limits::{MAX_HIDDEN_PEERS, MAX_LEAF_PEERS};
use crate::membership::MembershipInput;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reporter::Reporter;
use crate::mesh::directory_sync::DirectorySync;
use crate::mesh::directory_sync::labels::Sender;
use crate::mesh::trust::TrustEnforcer;
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::transport::link::{LaneStream, PeerLink};
use crate::trust::Certificate;
use crate::wire::fleet_message::Rejection;
use crate::wire::{FleetMessage, Message};

/// Maximum total size of the load reports sent to a hidden node.
const MAX_REPORTS_BYTES: usize = MAX_BATCH_ENTRIES * (MAX_LOAD_REPORT_BYTES + 64);

/// Limits and serves the hidden nodes that connect to this node.
pub(crate) struct HiddenPeers {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    reporter: Arc<Reporter>,
    connections: Arc<Connections>,
    enforcer: Arc<TrustEnforcer>,
    directory: Arc<DirectorySync>,
    supervisor: Arc<ConnectionSupervisor>,
    referrer: Arc<Referrer>,
    fleet: FleetSlot,
    hidden_permits: Arc<Semaphore>,
    /// Separate permits for leaves, so that they cannot lock out the CLI.
    leaf_permits: Arc<Semaphore>,
    /// The connections of each hidden node, oldest first. Empty if this node has no certificate.
    links: Mutex<BTreeMap<NodeId, Vec<Weak<PeerLink>>>>,
}

impl HiddenPeers {
    pub(crate) fn new(
        core: &Core,
        enforcer: &Arc<TrustEnforcer>,
        directory: &Arc<DirectorySync>,
        supervisor: &Arc<ConnectionSupervisor>,
        referrer: &Arc<Referrer>,
        fleet: &FleetSlot,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            reporter: core.reporter.clone(),
            connections: core.connections.clone(),
            enforcer: enforcer.clone(),
            directory: directory.clone(),
            supervisor: supervisor.clone(),
            referrer: referrer.clone(),
            fleet: fleet.clone(),
            hidden_permits: Arc::new(Semaphore::new(MAX_HIDDEN_PEERS)),
            leaf_permits: Arc::new(Semaphore::new(MAX_LEAF_PEERS)),
            links: Mutex::default(),
        })
    }

    /// Serves the connection of a hidden node, if a permit is available.
    pub(crate) fn serve_hidden_node(self: &Arc<Self>, link: Arc<PeerLink>, stream: LaneStream) {
        let (permits, kind) = if link.is_leaf {
            (&self.leaf_permits, "leaves")
        } else {
            (&self.hidden_permits, "hidden nodes")
        };
        let Ok(permit) = Arc::clone(permits).try_acquire_owned() else {
            self.reporter
                .reject_at_limit(link.remote_addr(), format!("too many {kind} are connected"));
            self.supervisor.unlink(&link);
            return link.close();
        };
        // A peer that is admitted by its secret may prove a certificate later.
        if self.local.trust.policy.load().certs.is_some() {
            let mut links = self.links.lock();
            links.entry(link.peer.id).or_default().push(Arc::downgrade(&link));
        }
        let handler = HiddenPeerHandler {
            hidden_peers: Arc::clone(self),
            has_left: false.into(),
            has_asked_to_attach: false.into(),
            permit: Mutex::new(Some(permit)),
        };
        let channel = Channel::start(link, stream, self.local.server.clone(), Box::new(handler));
        tracing::debug!(
            target: "macula::mesh::hidden",
            peer = %channel.link.peer.id,
            "hidden node connected"
        );
        let is_same_peer = |other: &&Arc<Channel>| {
            other.link.has_hidden_node && other.link.peer.id == channel.link.peer.id
        };
        let previous = self.connections.pool().all().filter(is_same_peer).last().cloned();
        if let Some(previous) = previous {
            let successor = channel.clone();
            self.connections
                .close_if_dead(previous, move || successor.is_open().then(|| successor.clone()));
        }
        // No outgoing call uses the channel, and it closes gracefully when this node stops.
        self.connections.pool().retire(channel);
    }

    /// Returns `None` unless this node is a hub.
    fn hub(&self) -> Option<&dyn FleetHook> {
        self.fleet.get().filter(|_| self.local.is_hub).map(|hook| &**hook)
    }

    /// Handles a leaf's request to attach, offer or heartbeat, and returns whether that has
    /// attached the leaf.
    fn on_leaf_message(&self, channel: &Arc<Channel>, message: FleetMessage) -> bool {
        if let Some(hub) = self.hub() {
            return hub.on_leaf_message(channel, message);
        }

        if let FleetMessage::Attach { offer, current, .. } = message {
            if let Some(hub) = current {
                self.referrer.report_revoked_hub(channel, &hub);
            }
            self.referrer.reject(channel, offer.name(), Rejection::NotHub);
        }
        false
    }

    fn detach(&self, channel: &Arc<Channel>) {
        if let Some(hub) = self.hub() {
            hub.detach(channel);
        }
    }

    /// Sends the member table and the load reports of all nodes.
    fn send_members(self: &Arc<Self>, link: &Arc<PeerLink>) {
        // Ignore a repeated request while the previous response is still being sent.
        let Ok(transfer) = link.transfers.clone().try_acquire_owned() else { return };
        let this = Arc::clone(self);
        let link = Arc::clone(link);
        self.local.tasks.spawn(async move {
            let Some(table) = this.local.membership.ask(MembershipInput::GetTable).await else {
                return;
            };
            this.local.traffic.membership.add(table.len());
            link.send_if_open(Message::Members(table));
            this.send_metrics(&link);
            drop(transfer);
        });
    }

    fn send_metrics(&self, link: &Arc<PeerLink>) {
        let now = Instant::now().into_std();
        let reports =
            self.cluster.state().load_reports.batch(MAX_REPORTS_BYTES, now, &mut rand::rng());
        let reports = encode_batch(&reports).unwrap_or_default();
        // Send the broadcast facts first, so that they usually arrive before the load reports.
        self.directory.send_broadcasts(link);
        link.send_if_open(Message::LoadReports(reports.into()));
    }

    /// Returns the verified certificate on the newest connection of a hidden node.
    pub(crate) fn peer_certificate(&self, node: &NodeId) -> Option<Arc<Certificate>> {
        let link = self.links.lock().get(node)?.last()?.upgrade()?;
        let (trust, proofs) = (&self.local.trust, &link.trust.lock().proofs);
        let is_valid = |certificate: &Certificate| {
            trust.policy.load().recheck(certificate, &trust.revocations.lock(), trust.now()).is_ok()
        };
        // The secret keeps a peer connected after its certificate has expired or lost its CA. A
        // leaf's certificate also restricts it.
        let may_be_outdated = proofs.cookie_index.is_some() && !link.is_leaf;
        proofs.certificate.clone().filter(|certificate| !may_be_outdated || is_valid(certificate))
    }

    /// Returns the [certificates](Self::peer_certificate) of all hidden nodes.
    pub(crate) fn peer_certificates(&self) -> Vec<(NodeId, Arc<Certificate>)> {
        let nodes = Vec::from_iter(self.links.lock().keys().copied());
        nodes.into_iter().filter_map(|node| Some((node, self.peer_certificate(&node)?))).collect()
    }
}

/// Answers a hidden node's requests, and ignores its claims about itself or other nodes.
struct HiddenPeerHandler {
    hidden_peers: Arc<HiddenPeers>,
    has_left: AtomicBool,
    has_asked_to_attach: AtomicBool,
    /// `None` while the peer is attached, and so counts towards the hub's limit instead.
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl HiddenPeerHandler {
    fn on_fleet_message(&self, channel: &Arc<Channel>, message: FleetMessage) {
        let HiddenPeers { local, cluster, leaf_permits, .. } = &*self.hidden_peers;
        match message {
            FleetMessage::Attach { .. } => {
                let is_first = !self.has_asked_to_attach.swap(true, Ordering::Relaxed);
                if is_first && self.hidden_peers.on_leaf_message(channel, message) {
                    *self.permit.lock() = None;
                }
            }
            FleetMessage::Offer(_) | FleetMessage::Heartbeat { .. } => {
                self.hidden_peers.on_leaf_message(channel, message);
            }
            FleetMessage::Detach => {
                self.hidden_peers.detach(channel);
                match Arc::clone(leaf_permits).try_acquire_owned() {
                    Ok(permit) => *self.permit.lock() = Some(permit),
                    Err(_) => self.on_goodbye(channel),
                }
            }
            FleetMessage::Poll { members, wants_metrics } => {
                let me = local.me();
                let is_current =
                    hash_members(cluster.state().members().values().chain([&me])) == members;
                if !is_current {
                    self.hidden_peers.send_members(&channel.link);
                } else if wants_metrics {
                    self.hidden_peers.send_metrics(&channel.link);
                } else {
                    // Any message shows that the contact is alive.
                    channel.link.send_if_open(Message::Pong(0));
                }
            }
            FleetMessage::Attached { .. }
            | FleetMessage::Rejected { .. }
            | FleetMessage::Redirect { .. }
            | FleetMessage::Unknown => {}
        }
    }

    /// A repeated goodbye has no effect.
    fn on_goodbye(&self, channel: &Arc<Channel>) {
        if !self.has_left.swap(true, Ordering::Relaxed) {
            self.hidden_peers.detach(channel);
            self.hidden_peers.connections.close_after_replies(channel.clone());
        }
    }
}

impl ControlMessageHandler for HiddenPeerHandler {
    fn limits_leaves(&self) -> bool {
        self.hidden_peers.local.is_hub
    }

    fn message(&self, channel: &Arc<Channel>, message: Message) {
        let hidden_peers = &self.hidden_peers;
        let link = &channel.link;
        match message {
            Message::GetMembers => hidden_peers.send_members(link),
            Message::Summary(summary) => hidden_peers.directory.on_summary(link, summary),
            Message::Pull(nodes) => hidden_peers.directory.on_pull(link, &nodes),
            Message::Labels(bytes) => {
                hidden_peers.directory.on_labels(link, &bytes, Sender::Hidden)
            }
            Message::Goodbye => self.on_goodbye(channel),
            Message::Fleet(message) => self.on_fleet_message(channel, *message),
            Message::Trust(message) => hidden_peers.enforcer.on_trust_message(link, message),
            _ => {}
        }
    }

    fn datagram(&self, _: &Arc<Channel>, _: Bytes) {}

    fn closed(&self, channel: &Arc<Channel>) {
        let link = &channel.link;
        if let Entry::Occupied(mut links) = self.hidden_peers.links.lock().entry(link.peer.id) {
            links.get_mut().retain(|other| other.as_ptr() != Arc::as_ptr(link));
            if links.get().is_empty() {
                links.remove();
            }
        }
        self.hidden_peers.detach(channel);
        self.hidden_peers.supervisor.remove_channel(channel);
    }
}
