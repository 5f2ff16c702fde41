//! The hidden service of a lease, such as `nebula.keys.Cart`.
//!
//! It is a mesh-level service without a lifecycle, because it must answer while the application's
//! service is paused, or its node shuts down. Requests and replies are encoded with postcard.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::future::ready;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::admission::Gate;
use macula::rpc::{self, DeadlineBudget, HandlerError, HandlerFuture, Headers, Incoming, RpcError};
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::handle::Participant;
use super::logic::peers::Heartbeat;
use super::logic::view::MAX_HOLDERS;
use super::registry::MAX_DURATION;

/// The protocol version, sent in place of the signature hash.
const PROTOCOL_VERSION: [u8; 8] = *b"lease\0\0\x01";
/// The limit of concurrent requests, and of queued ones. Each method has its own, so that a flood of
/// messages delays no heartbeat.
const MAX_CONCURRENT: usize = 4096;
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum Method {
    /// A [`Heartbeat`], to which the receiver replies with its own.
    Heartbeat,
    /// Empty. The reply lists the nodes of the receiver's view, which it reads unless it holds the lease.
    Holders,
    /// For the feature that uses the lease.
    Message,
}

impl Method {
    const ALL: [Self; 3] = [Self::Heartbeat, Self::Holders, Self::Message];

    fn name(self) -> &'static str {
        match self {
            Self::Heartbeat => "heartbeat",
            Self::Holders => "holders",
            Self::Message => "message",
        }
    }

    fn id(self, lease: &str) -> u64 {
        let parts = [lease, "/", self.name()];
        parts.iter().fold(FNV_OFFSET, |hash, part| fnv1a(hash, part.as_bytes()))
    }
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    // The receiver rejects an empty message, but no message of a lease can fail to encode.
    postcard::to_vec(message).unwrap_or_default().into()
}

pub(crate) fn decode_reply<T: DeserializeOwned>(reply: &[u8]) -> Result<T, RpcError> {
    postcard::from_bytes(reply).map_err(|error| RpcError::Malformed(error.to_string()))
}

/// Rejects a heartbeat that speaks for another node, or whose lease would hardly ever expire.
pub(crate) fn decode_heartbeat(body: &[u8], from: NodeId) -> Option<Heartbeat> {
    let heartbeat: Heartbeat = postcard::from_bytes(body).ok()?;
    (heartbeat.id.node == from && heartbeat.duration <= MAX_DURATION).then_some(heartbeat)
}

/// The other nodes that the directory lists for this lease.
pub(super) fn participants(mesh: &Mesh, lease: &str) -> Vec<NodeId> {
    let view = mesh.view();
    let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    let listed =
        records.filter(|record| record.services.iter().any(|service| service.name == lease));
    listed.map(|record| record.node).filter(|node| *node != mesh.id()).collect()
}

pub(super) async fn call(
    mesh: &Mesh,
    lease: &str,
    to: NodeId,
    method: Method,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, RpcError> {
    let request = rpc::Request {
        method: method.id(lease),
        key: PROTOCOL_VERSION,
        body,
        headers: Headers::new(),
        term: DeadlineBudget::fixed(Instant::now() + timeout),
        moved: None,
        sent: None,
        leave_if_silent: false,
        is_paced: false,
    };
    mesh.call_to(to, request).await.result
}

/// Sends a heartbeat, and gives the reply to the machine, which notices a missing one by itself.
pub(super) async fn exchange_heartbeats(participant: &Participant, to: NodeId, heartbeat: Bytes) {
    let Participant { mesh, name, .. } = participant;
    let reply = call(mesh, name, to, Method::Heartbeat, heartbeat, HEARTBEAT_TIMEOUT).await;
    if let Some(heartbeat) = reply.ok().and_then(|reply| decode_heartbeat(&reply, to)) {
        participant.input(|machine, now| machine.on_heartbeat(heartbeat, now));
    }
}

/// Asks a node for the holders of a lease.
pub(super) async fn ask_for_holders(
    mesh: &Mesh,
    lease: &str,
    to: NodeId,
    timeout: Duration,
) -> Result<Vec<NodeId>, RpcError> {
    let reply = call(mesh, lease, to, Method::Holders, Bytes::new(), timeout).await?;
    if reply.len() > (MAX_HOLDERS + 1) * (size_of::<NodeId>() + 1) {
        return Err(RpcError::Malformed("too many holders".to_owned()));
    }
    decode_reply(&reply)
}

pub(super) fn service(participant: &Arc<Participant>) -> rpc::Service {
    let name = &participant.name;
    let methods = Method::ALL.map(|method| {
        let gate = Gate::new(MAX_CONCURRENT, MAX_CONCURRENT);
        rpc::Method::new(method.name(), method.id(name), PROTOCOL_VERSION, gate)
    });
    rpc::Service::new(name, methods, Arc::new(Handler(Arc::downgrade(participant))))
}

struct Handler(Weak<Participant>);

impl rpc::Handler for Handler {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        let Some(participant) = self.0.upgrade() else {
            return ready(Err(HandlerError::Draining)).boxed();
        };

        let is_from_leaf = || participant.mesh.is_leaf_peer(&call.caller.node);
        let reply = match (Method::ALL.get(call.method), &participant.handler) {
            (Some(Method::Holders), _) => {
                return async move { Ok(encode(&participant.holders().await).into()) }.boxed();
            }
            _ if self.is_open_to_leaves() && is_from_leaf() => {
                Err(HandlerError::Denied(Bytes::new()))
            }
            (Some(Method::Heartbeat), _) => answer_heartbeat(&participant, &call),
            (Some(Method::Message), Some(handler)) => {
                return handler(call.body).map(|reply| reply.map(Into::into)).boxed();
            }
            _ => Err(HandlerError::Malformed("this lease has no messages".to_owned())),
        };
        ready(reply.map(Into::into)).boxed()
    }

    fn is_open_to_leaves(&self) -> bool {
        self.0.upgrade().is_some_and(|participant| participant.is_open_to_leaves.load(Relaxed))
    }

    fn is_internal(&self) -> bool {
        true
    }

    fn outlasts_drain(&self) -> bool {
        true
    }
}

fn answer_heartbeat(participant: &Participant, call: &Incoming) -> Result<Bytes, HandlerError> {
    let heartbeat = decode_heartbeat(&call.body, call.caller.node);
    let heartbeat = heartbeat.ok_or_else(|| HandlerError::Malformed("invalid heartbeat".into()))?;
    Ok(encode(&participant.input(|machine, now| {
        machine.on_heartbeat(heartbeat, now);
        machine.heartbeat(now)
    })))
}
