//! Events from and to leaves.
//!
//! A *leaf* is not a member of the cluster, and reaches it only through the *hub* to which it is
//! attached. Hubs need no event types, because the members at the other end opt in.
//!
//! **To leaves.** A publisher sends each event once to every hub, which appends it to a log
//! (`logs.rs`). One task per subscription pushes pages of that log (`push.rs`) to the leaf
//! (`subscription.rs`), which resumes at its position when it attaches to another hub. Publishers and
//! hubs fill the gaps in each hub's logs (`replicate.rs`).
//!
//! **From leaves.** A leaf uploads its queue (`upload.rs`). The hub publishes the events in a topic
//! of its own (`../relay/`), and replies once the subscribers have them, so that the leaf repeats
//! what a crashed hub had. If a subscriber is behind, the leaf's next hub waits for the previous one
//! (`session.rs`). Subscribers drop duplicates and count gaps (`receive.rs`).
//!
//! **Queue groups.** Until a worker has a leaf's event, one node holds it for that group: the hub that
//! has queued it, or else the leaf (`held.rs`). A hub that stops forwards its queues.
//! After an interrupted upload, the leaf asks whether the hub has queued it (`session.rs`).
//!
//! Without the feature `fleets`, only the side of members is used, and the tasks of leaves and of
//! hubs are not compiled.
//!
//! The decisions of a leaf are in `logic/uploader.rs` and `logic/follower.rs`.

#[cfg(feature = "fleets")]
pub(crate) mod held;
pub(crate) mod logic;
pub(crate) mod logs;
#[cfg(feature = "fleets")]
pub(crate) mod push;
pub(crate) mod receive;
mod relay_topic;
pub(crate) mod replicate;
pub(crate) mod session;
#[cfg(feature = "fleets")]
pub(crate) mod subscription;
pub(crate) mod upkeep;
#[cfg(feature = "fleets")]
pub(crate) mod upload;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use macula::HUB;
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, DeadlineBudget, Handler, HandlerError, HandlerFuture, Incoming, Method, Request,
    RpcError, Service,
};
use nebula_util::fnv::method_id;
use nebula_util::wait::deadline_after;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::wire::batch::MAX_EVENT_BYTES;
use super::wire::leaf_protocol::Millis;
use crate::node::Node;
use logic::retry::BACKOFF;
pub(crate) use logic::retry::permanent_error;
#[cfg(feature = "fleets")]
pub(crate) use push::report_positions;

pub(crate) const APPEND: u64 = method_id(HUB, "append");
pub(crate) const SUBSCRIBE: u64 = method_id(HUB, "subscribe");
pub(crate) const UPLOAD: u64 = method_id(HUB, "upload");
pub(crate) const CONFIRM: u64 = method_id(HUB, "confirm");
pub(crate) const OPEN: u64 = method_id(HUB, "open");
pub(crate) const CLOSE: u64 = method_id(HUB, "close");
pub(crate) const ENQUEUE: u64 = method_id(HUB, "enqueue");
pub(crate) const REPLICATE: u64 = method_id(HUB, "replicate");
pub(crate) const UNSUBSCRIBE: u64 = method_id(HUB, "unsubscribe");
pub(crate) const SUBSCRIBERS: u64 = method_id(HUB, "subscribers");
/// The unadvertised service of a leaf with subscriptions, and of a member that keeps sessions.
const LEAF_SERVICE: &str = "nebula.leaf";
const PUSH: u64 = method_id(LEAF_SERVICE, "push");
/// The unadvertised service of a leaf that publishes.
const PUBLISHER_SERVICE: &str = "nebula.leaf.publisher";
pub(super) const HOLD: u64 = method_id(PUBLISHER_SERVICE, "hold");

pub(super) const MAX_SUBSCRIBE_BYTES: usize = 32 << 10;
pub(super) const MAX_UPLOAD_BYTES: usize = MAX_EVENT_BYTES + 1024;
pub(super) const MAX_BACKLOG_BYTES: usize = MAX_UPLOAD_BYTES + 1024;
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
/// The slowest rate for which `call` allows: its timeout grows by a second per this many bytes. A
/// retry starts from the first byte, so a slower transfer never completes.
const MIN_BYTES_PER_SECOND: usize = 4 << 10;
/// A device's link may have 2 kB/s, which its event types, calls and streams share.
const MIN_LEAF_BYTES_PER_SECOND: usize = 256;

type AnswerFn = fn(&Node, &Incoming) -> Result<Answer, HandlerError>;

/// An unadvertised service that answers without waiting, until its node has stopped.
struct InternalService {
    /// Upgrades a weak reference to the node.
    node: Box<dyn Fn() -> Option<Node> + Send + Sync>,
    answer: AnswerFn,
}

impl InternalService {
    fn export(node: &Node, name: &str, methods: &[&str], answer: AnswerFn) -> Service {
        let gate = || Gate::new(1024, 1024);
        let methods = methods.iter().map(|m| Method::new(*m, method_id(name, m), [0; 8], gate()));
        let mut service =
            Service::new(name, methods, Arc::new(Self { node: node.downgrade(), answer }));
        service.advertised = false;
        service
    }
}

impl Handler for InternalService {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        let node = (self.node)().ok_or(HandlerError::Draining);
        std::future::ready(node.and_then(|node| (self.answer)(&node, &call))).boxed()
    }

    fn is_internal(&self) -> bool {
        true
    }

    fn outlasts_drain(&self) -> bool {
        true
    }
}

/// The time since this node started. The logs and their messages use this clock.
pub(super) fn clock(node: &Node) -> Millis {
    node.live().started_at.elapsed().as_millis() as Millis
}

/// Converts the error of a handler that this node has called directly, instead of through `call`.
fn to_rpc_error(error: HandlerError) -> RpcError {
    match error {
        HandlerError::Denied(reason) => RpcError::Denied(reason),
        _ => RpcError::Draining,
    }
}

pub(super) fn decode<T: DeserializeOwned>(body: &[u8], limit: usize) -> Result<T, HandlerError> {
    if body.len() > limit {
        return Err(HandlerError::Malformed(format!("the request exceeds {limit} bytes")));
    }
    postcard::from_bytes(body).map_err(|error| HandlerError::Malformed(error.to_string()))
}

pub(super) fn reply(value: &impl Serialize) -> Result<Answer, HandlerError> {
    let body = postcard::to_vec(value).map_err(|e| HandlerError::Unwritable(e.to_string()))?;
    Ok(Bytes::from(body).into())
}

/// Calls one of the methods above on the node `to`, with postcard and without retries.
pub(crate) async fn call<R: DeserializeOwned>(
    mesh: &Mesh,
    to: NodeId,
    method: u64,
    request: &impl Serialize,
) -> Result<R, RpcError> {
    let body = postcard::to_vec(request).map_err(|e| RpcError::Malformed(e.to_string()))?;
    let is_leaf_link = mesh.is_via_hub() || mesh.is_attached(&to);
    let min_rate = if is_leaf_link { MIN_LEAF_BYTES_PER_SECOND } else { MIN_BYTES_PER_SECOND };
    let timeout = CALL_TIMEOUT + Duration::from_secs((body.len() / min_rate) as u64);
    let mut request =
        Request::new(method, [0; 8], body.into(), DeadlineBudget::fixed(deadline_after(timeout)));
    // The pacer has charged these before they are sent.
    request.is_paced = matches!(method, UPLOAD | CONFIRM | ENQUEUE);
    let reply = Box::pin(mesh.call_to(to, request)).await.result?;
    postcard::from_bytes(&reply).map_err(|error| RpcError::ReplyUnwritable(error.to_string()))
}
