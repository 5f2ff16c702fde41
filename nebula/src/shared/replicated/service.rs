//! The service through which nodes exchange their changes.

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::directory::NodeStatus;
use macula::identity::NodeId;
use macula_macros::{api, service};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep};

use super::fetch::{OutgoingTransfers, first_piece, keep_in_step};
use super::logic::exchange::{Answer, Message, ReplicatedState};
use super::logic::replica::Replica;
use super::logic::versions::Seen;
use crate::builtin::{DIRECTORY_TIMEOUT, StopHook, other_services_stopped, since_epoch, spawn};
use crate::client::error::CallError;
use crate::client::reply::NodeRef;
use crate::context::Context;
use crate::node::Node;
use crate::service::instance::Service;
use crate::shared::SharedError;
use crate::shared::hub::{ObjectHub, PeerClient};
use crate::shared::protocol::ExchangeProtocol as _;

/// What was added to counters in this time is written together.
const WRITE_COUNTERS_EVERY: Duration = Duration::from_millis(10);

/// The values that a node has.
pub(super) struct ReplicatedHub {
    pub(super) hub: Arc<ObjectHub<ReplicatedState>>,
    /// Notified when something was added to a counter.
    pub(super) added: Notify,
    pub(super) transfers: OutgoingTransfers,
    /// Locked during a copy for another node.
    pub(super) copying: Arc<Mutex<()>>,
    /// Locked during a merge, and by those who must not see a part of one.
    pub(super) merging: Arc<Mutex<()>>,
    /// Whether there is a copy on disk. Locked while one begins.
    #[cfg(feature = "persist")]
    pub(super) is_persisted: Mutex<bool>,
}

impl ReplicatedHub {
    /// The values of a node. The first call starts the exchange with other nodes.
    pub(super) fn of(node: &Node) -> Arc<Self> {
        node.extensions().get_or_insert_with(|| HandOver(|node| hand_over_replica(node).boxed()));
        let mut is_new = false;
        let hub = node.extensions().get_or_insert_with(|| {
            is_new = true;
            let state = ReplicatedState::new(Replica::new(rand::random()));
            Self {
                hub: Arc::new(ObjectHub::new(state, node, "replicated")),
                added: Notify::new(),
                transfers: OutgoingTransfers::default(),
                copying: Arc::default(),
                merging: Arc::default(),
                #[cfg(feature = "persist")]
                is_persisted: Mutex::default(),
            }
        });
        if is_new {
            let stop = StopHook::new("CloseOnStop", &hub, finish);
            let service = Service::new(ReplicaService(Arc::clone(&hub))).plugin(stop);
            let (client, run) =
                (ReplicaContractClient::new(node), hub.with(|state| state.replica.writer()));
            spawn(node, Arc::clone(&hub.hub).take_part(node.clone(), service, run, client));
            spawn(node, keep_in_step(Arc::clone(&hub), node.clone()));
            spawn(node, Arc::clone(&hub).write_counters());
        }
        hub
    }

    async fn write_counters(self: Arc<Self>) {
        loop {
            tokio::select! {
                () = self.added.notified() => {}
                () = self.closed() => return,
            }
            self.with(ReplicatedState::write_gathered);
            // Always, since others may have written what was added.
            self.notify_changed();
            sleep(WRITE_COUNTERS_EVERY).await;
        }
    }
}

impl Deref for ReplicatedHub {
    type Target = Arc<ObjectHub<ReplicatedState>>;

    fn deref(&self) -> &Self::Target {
        &self.hub
    }
}

impl PeerClient<ReplicatedState> for ReplicaContractClient {
    async fn send(&self, peer: NodeId, message: Message) -> Result<Answer, CallError> {
        self.exchange(message).to(peer).no_wait().await
    }
}

/// The service that other nodes call.
struct ReplicaService(Arc<ReplicatedHub>);

impl ReplicaContract for ReplicaService {
    async fn exchange(&self, cx: &Context, message: Message) -> Answer {
        let Some(caller) = cx.caller() else { return Answer::Behind };
        let merging = self.0.merging.lock().await;
        let answer = self.0.with(|state| state.receive(caller.id, message));
        drop(merging);
        self.0.notify_progress();
        answer
    }

    async fn fetch(&self, cx: &Context, since: Seen) -> FirstPiece {
        let Some(caller) = cx.caller() else { return FirstPiece::default() };
        self.0.with(|state| state.fetched(caller.id, Some(&since)));
        first_piece(&self.0, caller.id, &since).await
    }

    async fn fetch_more(&self, cx: &Context, transfer: u64, position: u64) -> Option<Bytes> {
        let caller = cx.caller()?.id;
        self.0.with(|state| state.fetched(caller, None));
        self.0.transfers.next(caller, transfer, position)
    }
}

/// Its name, which the directory lists for each node that takes part.
pub(super) const SERVICE: &str = "nebula.replica";

/// Served by each node that uses a counter, a register, a set or a map.
#[service(global, name = "nebula.replica")]
pub(super) trait ReplicaContract {
    /// Takes changes of the caller, or compares what both have seen. It may be repeated.
    #[api(idempotent, timeout = "10s")]
    async fn exchange(&self, cx: &Context, message: Message) -> Answer;

    /// All that this node has seen after `since`, or the first piece of it.
    #[api(idempotent, timeout = "10s")]
    async fn fetch(&self, cx: &Context, since: Seen) -> FirstPiece;

    /// The piece that begins at this position. `None` if the caller has begun to fetch something else, or has
    /// waited for too long.
    #[api(idempotent, timeout = "10s")]
    async fn fetch_more(&self, cx: &Context, transfer: u64, position: u64) -> Option<Bytes>;
}

/// The first piece of a [`Delta`](super::logic::versions::Delta), encoded with names.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct FirstPiece {
    /// Whether this node has fetched what others had when it started.
    pub(super) is_synced: bool,
    /// A number for [`fetch_more`](ReplicaContract::fetch_more).
    pub(super) transfer: u64,
    /// The length of all pieces together; 0 if there is nothing new.
    pub(super) length: u64,
    pub(super) bytes: Bytes,
}

// Gives the other nodes what must outlive a node that stops.
//
// This is done twice: first while the node still answers, so that others can fetch as much as they lack, and then
// after its application has stopped, for what was written meanwhile.

/// A node that has started so recently may be about to take part.
const START_TIME: Duration = Duration::from_secs(1);
/// How often the other nodes are checked.
const PERIOD: Duration = Duration::from_millis(5);
/// It ends when there was no progress for this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for each of the two.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Gives the other nodes what they lack, before a node refuses calls because it stops.
pub(crate) async fn hand_over(node: &Node) {
    if let Some(hand_over) = node.extensions().get::<HandOver>() {
        hand_over.0(node).await;
    }
}

/// Points to [`hand_over_replica`] once a node has a replica. A direct call would link the code of replicas into every program.
struct HandOver(fn(&Node) -> BoxFuture<'_, ()>);

async fn hand_over_replica(node: &Node) {
    if let Some(hub) = node.extensions().get::<ReplicatedHub>() {
        wait_for_others(&hub, node, false).await;
    }
}

/// Ends the exchange because the node stops. The services of the application may use the objects until they have
/// stopped too.
pub(super) async fn finish(
    hub: Arc<ReplicatedHub>,
    node: Option<Node>,
) -> crate::error::Result<()> {
    if let Some(node) = node {
        other_services_stopped(&node).await;
        wait_for_others(&hub, &node, true).await;
    }
    hub.close(SharedError::NodeStopped);
    Ok(())
}

/// Waits until all other nodes have what must outlive this one, as long as there is progress.
async fn wait_for_others(hub: &ReplicatedHub, node: &Node, only_sends: bool) {
    if hub.check_open().is_err() {
        return;
    }
    let has_values = hub.with(|state| {
        state.write_gathered();
        state.begin_hand_over(only_sends)
    });
    if !has_values && !only_sends {
        return;
    }
    let silent = match cfg!(mutant = "shutdown_trusts_the_directory") {
        true => Vec::new(),
        false => node.cluster().refresh(DIRECTORY_TIMEOUT).await,
    };
    hub.notify_changed();
    let began = Instant::now();
    let (mut before, mut last_progress) = (None, began);
    loop {
        let mut lacking = lacking(hub, node, has_values);
        lacking.retain(|peer| !silent.contains(peer));
        if lacking.is_empty() || hub.check_open().is_err() {
            return;
        }
        let now = Some((lacking.len(), hub.with(|state| state.fetches)));
        if now != before {
            (before, last_progress) = (now, Instant::now());
        }
        if last_progress.elapsed() > STALL_TIMEOUT || began.elapsed() > TIMEOUT {
            let nodes: Vec<_> = lacking.iter().map(ToString::to_string).collect();
            tracing::warn!(
                target: "nebula::shared::replicated::service",
                ?nodes,
                "these nodes have not got all shared state of this one"
            );
            return;
        }
        sleep(PERIOD).await;
    }
}

/// The other nodes that take part, or are about to, and have not got everything.
fn lacking(hub: &ReplicatedHub, node: &Node, has_values: bool) -> Vec<NodeRef> {
    let view = node.mesh().view();
    let others = view.nodes().iter().filter(|other| other.id != node.id());
    let records = others.filter_map(|other| other.record.as_deref());
    let lacking = records.filter(|record| {
        let takes_part = record.services.iter().any(|service| service.name == SERVICE);
        record.status == NodeStatus::Serving
            && match takes_part {
                true => !hub.with(|state| state.has_handed_over(record.node)),
                false => has_values && is_recent(record.incarnation),
            }
    });
    lacking.map(|record| NodeRef { id: record.node, name: record.name.as_str().into() }).collect()
}

/// Whether this time, in milliseconds since the Unix epoch, was a moment ago. The clocks of two nodes differ a little.
fn is_recent(time: u64) -> bool {
    since_epoch(SystemTime::now()).abs_diff(Duration::from_millis(time)) < START_TIME
}
