//! A leaf's connection to its hub: heartbeats, changes of its services, and moves.
//!
//! A move is make-before-break. Both hubs list the leaf for a while, so that a caller which asks
//! them one after the other cannot miss it.

mod keep_alive;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::heartbeat::Arrivals;
use super::{MUST_MOVE, notify};
use crate::directory::{NodeRecord, NodeStatus, OptionalFields};
use crate::identity::NodeId;
use crate::mesh::HUB;
use crate::mesh::Mesh;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::local::LocalNode;
use crate::mesh::dial::redial::answers_within;
use crate::mesh::own_record::RecordPublisher;
use crate::mesh::peers::upkeep::ConnectionSupervisor;
use crate::mesh::trust::TrustEnforcer;
use crate::rpc::channel::{Channel, ControlMessageHandler};
use crate::transport::DialError;
use crate::transport::authentication::AdmissionError;
use crate::transport::link::{LaneStream, PeerLink};
use crate::wire::fleet_message::{CurrentHub, HubAddr, HubList, MAX_KNOWN_HUBS, Offer, Rejection};
use crate::wire::{FleetMessage, Message, TrustMessage};

/// How long the former hub still lists the leaf.
const MOVE_OVERLAP: Duration = Duration::from_secs(2);
/// How long a former hub may stall before the replies that it has yet to read are given up.
const FORMER_HUB_TIMEOUT: Duration = Duration::from_secs(10);
/// The leaves of a lost hub reconnect at random times within this period.
const RECONNECT_SPREAD: Duration = Duration::from_millis(500);

impl Mesh {
    /// Waits until this leaf is attached. Returns the hub, and a future for the end of that
    /// attachment. This method is cancel safe.
    pub async fn attachment(&self) -> (NodeId, impl Future<Output = ()> + Send + '_) {
        let mut states = self.fleet().attachment.state.subscribe();
        // The sender lives as long as `self`, so waiting cannot fail.
        let channel = loop {
            if let Some(channel) = states.borrow_and_update().channel.clone() {
                break channel;
            }
            states.changed().await.discard("the sender outlives this wait");
        };
        (channel.link.peer.id, async move {
            states
                .wait_for(|state| {
                    state.channel.as_ref().is_none_or(|current| !Arc::ptr_eq(current, &channel))
                })
                .await
                .discard("the sender outlives this wait");
        })
    }

    /// Returns how many calls of its hub's quota this leaf has spent on other requests than events,
    /// unless the hub has refilled them, and resets that count. `hub_quota` is in calls per second.
    pub fn take_unpaced_calls(&self, hub_quota: Option<u32>) -> u64 {
        let channel = self.fleet().attachment.state.borrow().channel.clone();
        channel.map_or(0, |channel| channel.take_unpaced_calls(hub_quota))
    }
}

#[derive(Debug, Default)]
pub(super) struct AttachmentState {
    pub(super) channel: Option<Arc<Channel>>,
    pub(super) known_hubs: Vec<HubAddr>,
    /// The hubs that are no longer named, latest first. They may be across a partition.
    pub(super) former_hubs: Vec<HubAddr>,
    /// When to look for a hub, because the last one is lost or draining.
    pub(super) move_at: Option<Instant>,
    pub(super) is_unresponsive: bool,
    /// The hub's last answer: its time, its number of leaves, and its idle timeout.
    confirmed: Option<(Instant, u32, Duration)>,
    /// The hub that was lost, until the leaf has another.
    lost: Option<CurrentHub>,
}

impl AttachmentState {
    pub(super) fn needs_hub(&self) -> bool {
        self.channel.is_none() || self.is_unresponsive || self.move_at.is_some()
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum AttachError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("the node did not answer the request to attach")]
    Unanswered,
    #[error("{0}")]
    Lookup(String),
    #[error(transparent)]
    Dial(#[from] DialError),
}

impl AttachError {
    pub(super) fn is_busy(&self) -> bool {
        matches!(self, Self::Dial(DialError::Refused(AdmissionError::PeerNotAccepting)))
    }
}

type PendingAttach = (Arc<Channel>, oneshot::Sender<Result<(), Rejection>>);

pub(crate) struct Attachment {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    connections: Arc<Connections>,
    publisher: Arc<RecordPublisher>,
    enforcer: Arc<TrustEnforcer>,
    supervisor: Arc<ConnectionSupervisor>,
    pub(super) state: watch::Sender<AttachmentState>,
    pending: Mutex<Option<PendingAttach>>,
    arrivals: Mutex<Arrivals>,
}

impl Attachment {
    pub(crate) fn new(
        core: &Core,
        publisher: &Arc<RecordPublisher>,
        enforcer: &Arc<TrustEnforcer>,
        supervisor: &Arc<ConnectionSupervisor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            connections: core.connections.clone(),
            publisher: publisher.clone(),
            enforcer: enforcer.clone(),
            supervisor: supervisor.clone(),
            state: watch::Sender::default(),
            pending: Mutex::default(),
            arrivals: Mutex::default(),
        })
    }

    /// Sets up a dialled connection. Unless the leaf attaches by it, it reaches its idle timeout.
    pub(crate) fn open_channel(
        self: &Arc<Self>,
        link: Arc<PeerLink>,
        stream: LaneStream,
    ) -> Arc<Channel> {
        let channel =
            Channel::start(link, stream, self.local.server.clone(), Box::new(Arc::clone(self)));
        channel.count_unpaced_calls();
        self.connections.pool().retire(channel.clone());
        channel
    }

    /// Asks the peer to become this leaf's hub, only if it is better unless the leaf needs one.
    pub(super) async fn request(
        &self,
        channel: &Arc<Channel>,
        timeout_factor: u32,
    ) -> Result<(), AttachError> {
        let (sender, answer) = oneshot::channel();
        *self.pending.lock() = Some((channel.clone(), sender));
        let current = self.describe_hub(channel);
        let offer = self.offer();
        notify(
            channel,
            FleetMessage::Attach { offer: offer.encode(), clock: self.clock(), current },
        );
        let answer = channel.link.closed.run_until_cancelled(answer);
        let max_wait = self.local.limits.admission_timeout * timeout_factor;
        let answer = timeout(max_wait + 2 * channel.link.round_trip(), answer).await;
        *self.pending.lock() = None;
        let result = match answer {
            Ok(Some(Ok(answer))) => answer.map_err(AttachError::from),
            _ => Err(AttachError::Unanswered),
        };
        match result {
            Ok(()) if self.offer() != offer => self.publisher.leaf_changed.notify_one(),
            Ok(()) => self.supervisor.hub_in_use.notify_one(),
            Err(_) => channel.link.close(),
        }
        result
    }

    /// Also names a hub that the leaf must leave, so that the peer can report its revocation.
    /// Otherwise a revoked hub could evade every cross-check by dropping or redirecting the leaf.
    fn describe_hub(&self, alternative: &Channel) -> Option<CurrentHub> {
        let state = self.state.borrow();
        let Some(channel) = &state.channel else { return state.lost.clone() };
        let link = &channel.link;
        let leaves = match (link.is_tunnelled, alternative.link.is_tunnelled) {
            _ if state.needs_hub() => MUST_MOVE,
            // UDP is worth a move, whatever the load.
            (true, false) => MUST_MOVE,
            (false, true) => 0,
            _ => state.confirmed?.1,
        };
        Some(describe(link, leaves))
    }

    fn clock(&self) -> u64 {
        self.local.server.verifier.clock.at(Instant::now())
    }

    fn offer(&self) -> Offer {
        let server = &self.local.server;
        let table = server.services.load_full();
        let mut record = NodeRecord::clone(self.cluster.state().local_record().record());
        // The hub has verified the credential at admission, and a leaf is no member.
        record.optional = OptionalFields::default();
        table.declare_in(&mut record);
        record.addrs.clear();
        if server.is_draining() {
            record.status = NodeStatus::Draining;
        }
        let mut offer =
            Offer { record, types: Default::default(), open_methods: Default::default() };
        for service in table.services().iter().filter(|service| service.advertised) {
            for (index, method) in service.methods.iter().enumerate() {
                offer.types.extend(
                    crate::rpc::server::types_key(service, index).map(|key| (method.id, key)),
                );
                offer.open_methods.extend(service.handler.is_open_to_leaves().then_some(method.id));
            }
        }
        offer
    }

    /// `change` returns whether the search for a hub must be woken.
    fn change_if_current(
        &self,
        channel: &Arc<Channel>,
        change: impl FnOnce(&mut AttachmentState) -> bool,
    ) {
        self.state.send_if_modified(|state| {
            state.channel.as_ref().is_some_and(|current| Arc::ptr_eq(current, channel))
                && change(state)
        });
    }

    fn on_fleet_message(&self, channel: &Arc<Channel>, message: FleetMessage) {
        let pending =
            || Some(self.pending.lock().take_if(|request| Arc::ptr_eq(&request.0, channel))?.1);
        match message {
            FleetMessage::Attached { leaves, idle_timeout, hubs } => {
                self.learn(hubs);
                let answer = pending().map(|sender| (sender, self.adopt(channel)));
                self.change_if_current(channel, |state| {
                    state.confirmed = Some((Instant::now(), leaves, idle_timeout));
                    std::mem::take(&mut state.is_unresponsive)
                });
                // A request that has timed out closes the connection.
                let _ = answer.map(|(sender, answer)| sender.send(answer));
            }
            FleetMessage::Rejected { reason, hubs } => {
                self.learn(hubs);
                match pending() {
                    Some(sender) => drop(sender.send(Err(reason))),
                    None => channel.link.close(),
                }
            }
            FleetMessage::Redirect { within_ms, hubs } => {
                self.learn(hubs);
                self.change_if_current(channel, |state| {
                    state.move_at =
                        Some(random_time_within(Duration::from_millis(within_ms.into())));
                    true
                });
            }
            _ => {}
        }
    }

    fn learn(&self, HubList(hubs): HubList) {
        if !hubs.is_empty() {
            self.state.send_modify(|state| {
                let mut former = std::mem::replace(&mut state.known_hubs, hubs);
                former.append(&mut state.former_hubs);
                former.retain(|hub| !state.known_hubs.contains(hub));
                former.truncate(MAX_KNOWN_HUBS);
                state.former_hubs = former;
            });
        }
    }

    /// Makes the peer this leaf's hub, and leaves the former one.
    fn adopt(&self, channel: &Arc<Channel>) -> Result<(), Rejection> {
        if channel
            .link
            .trust
            .lock()
            .proofs
            .certificate
            .as_ref()
            .is_some_and(|certificate| !certificate.id.tags.contains(HUB))
        {
            return Err(Rejection::NotHub);
        }
        self.connections.attach(channel);
        let mut former = None;
        self.state.send_modify(|state| {
            former = state.channel.replace(channel.clone());
            state.lost = None;
            state.move_at = None;
            state.is_unresponsive = false;
        });
        if let Some(former) = former {
            // The leaf's own calls can be retried through the new hub once they have failed.
            if former.calls().len() > 0 {
                let successor = channel.clone();
                self.connections.close_if_dead(former.clone(), move || Some(successor.clone()));
            }
            let leave = leave(
                Arc::clone(&self.connections),
                former.clone(),
                self.local.limits.acceptable_pause,
            );
            self.local.tasks.spawn(async move {
                former.link.closed.run_until_cancelled(leave).await;
            });
        }
        Ok(())
    }

    fn on_lost(&self, channel: &Arc<Channel>) {
        let lost = describe(&channel.link, MUST_MOVE);
        self.change_if_current(channel, |state| {
            state.channel = None;
            state.lost = Some(lost);
            state.move_at = Some(random_time_within(RECONNECT_SPREAD));
            true
        });
    }
}

impl ControlMessageHandler for Arc<Attachment> {
    fn message(&self, channel: &Arc<Channel>, message: Message) {
        match message {
            Message::Fleet(message) => self.on_fleet_message(channel, *message),
            // A leaf fetches no revocations, because their number grows with the fleet.
            Message::Trust(
                message @ (TrustMessage::Proofs { .. } | TrustMessage::Revocation(_)),
            ) => {
                self.enforcer.on_trust_message(&channel.link, message);
            }
            Message::Goodbye if self.connections.pool().detach(channel) => {
                self.on_lost(channel);
                self.connections.close_after_replies(channel.clone());
            }
            _ => {}
        }
    }

    fn note_request(&self, now: Instant) {
        self.arrivals.lock().record(now);
        self.supervisor.hub_in_use.notify_one();
    }

    fn datagram(&self, _: &Arc<Channel>, _: Bytes) {}

    fn closed(&self, channel: &Arc<Channel>) {
        self.on_lost(channel);
        self.supervisor.remove_channel(channel);
    }
}

fn describe(hub: &PeerLink, leaves: u32) -> CurrentHub {
    CurrentHub { id: hub.peer.id, credential: hub.trust.lock().proofs.credential.to_vec(), leaves }
}

/// Detaches from a former hub. It may only be overloaded, so each step waits until it has caught up.
async fn leave(connections: Arc<Connections>, hub: Arc<Channel>, pause: Duration) {
    let max_wait = FORMER_HUB_TIMEOUT + pause;
    if !answers_within(&hub, max_wait).await && hub.is_unresponsive() {
        return hub.link.close();
    }
    sleep(MOVE_OVERLAP).await;
    notify(&hub, FleetMessage::Detach);
    connections.pool().detach(&hub);
    if !answers_within(&hub, max_wait).await && hub.is_unresponsive() {
        return hub.link.close();
    }
    hub.close_gracefully(false).await;
}

fn random_time_within(period: Duration) -> Instant {
    Instant::now() + period.mul_f64(rand::random())
}
