//! Signs the calls from and to leaves.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::rpc::signed::{DELIVER, FORWARD, MAX_VALIDITY, NodeClock};
use crate::rpc::{DeadlineBudget, Request, RpcError};
use crate::wire::signed_call::{Claims, Destination, Seal, Ticket, encode};
use crate::wire::total_len;

/// A caller's estimate of a clock is behind by the time that its reading was in transit.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(10);
/// How long a request may take to arrive, plus a second for each [`MIN_BYTES_PER_SECOND`]. The
/// recipient must remember it for as long.
const MAX_TRANSIT_TIME: Duration = Duration::from_secs(30);
const MIN_BYTES_PER_SECOND: usize = 4 << 10;

/// A node as a hub has listed it.
#[derive(Clone, Debug)]
pub struct Recipient {
    /// The node's id.
    pub node: NodeId,
    /// The node's name.
    pub name: Arc<str>,
    /// The hub of a leaf; for a member, that member.
    pub hub: NodeId,
    /// The node's clock.
    pub clock: NodeClock,
}

/// What a call is addressed to.
#[derive(Clone, Debug)]
pub struct Address {
    /// The name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The selector that each recipient must match, or nothing.
    pub selector: String,
}

impl Mesh {
    /// Wraps a request in a signed call, and returns the node to which it must be sent.
    pub fn sign_call(
        &self,
        to: &Recipient,
        address: &Address,
        request: &mut Request,
        tail: &mut Vec<Bytes>,
    ) -> NodeId {
        let hash = self.wrap(address, request, tail);
        let transfer = Duration::from_secs((total_len(tail) / MIN_BYTES_PER_SECOND) as u64);
        let expires = request.term.deadline().min(Instant::now() + MAX_TRANSIT_TIME + transfer);
        let seal = self.seal(&hash, [to], expires);
        let next_hop = if to.hub == self.id() { to.node } else { self.hub().unwrap_or(to.hub) };
        request.key = request.method.to_le_bytes();
        (request.method, request.body) = if next_hop == to.node {
            (DELIVER, encode(&seal))
        } else {
            (FORWARD, encode(&(Destination { node: to.node, hub: to.hub }, seal)))
        };
        next_hop
    }

    /// Reads the clock of a member.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Those of a call; `UnknownMethod` if the member's release accepts no signed calls.
    pub async fn read_clock(
        &self,
        member: NodeId,
        deadline: Instant,
    ) -> Result<NodeClock, RpcError> {
        if member == self.id() {
            return Ok(NodeClock::new(self.0.core.local.server.verifier.clock.at(Instant::now())));
        }
        let request = Request {
            leave_if_silent: true,
            ..hub_request(DELIVER, Bytes::new(), DeadlineBudget::fixed(deadline))
        };
        let reply = self.call_to(member, request).await.result?;
        let reading = reply.first_chunk().ok_or(RpcError::UnknownMethod)?;
        Ok(NodeClock::new(u64::from_le_bytes(*reading)))
    }

    /// Moves the request's content into `tail`, which becomes the payload. Returns its hash.
    pub(super) fn wrap(
        &self,
        address: &Address,
        request: &mut Request,
        tail: &mut Vec<Bytes>,
    ) -> blake3::Hash {
        let local = &self.0.core.local;
        let policy = local.trust.policy.load();
        let is_certified = policy.requires_certificates();
        let claims = encode(&Claims {
            caller: self.id(),
            name: &local.name,
            tags: if is_certified {
                Default::default()
            } else {
                local.server.verifier.tags(&local.trust)
            },
            is_leaf: local.is_via_hub()
                || policy.certs.as_ref().is_some_and(|certs| certs.certificate.is_leaf()),
            credential: &policy.credential,
            service: &address.service,
            method: &address.method,
            method_id: request.method,
            key: std::mem::take(&mut request.key),
            selector: &address.selector,
            headers: &std::mem::take(&mut request.headers).to_block(),
            nonce: rand::random(),
        });
        tail.splice(..0, [claims, std::mem::take(&mut request.body)]);
        tail.iter().fold(&mut blake3::Hasher::new(), |hash, chunk| hash.update(chunk)).finalize()
    }

    pub(super) fn seal<'a>(
        &self,
        payload: &blake3::Hash,
        recipients: impl IntoIterator<Item = &'a Recipient>,
        expires: Instant,
    ) -> Seal {
        let expires = expires.min(Instant::now() + MAX_VALIDITY) + CLOCK_TOLERANCE;
        let ticket = |to: &Recipient| Ticket {
            recipient: Ticket::recipient(&to.node, &to.name),
            expires: to.clock.at(expires),
        };
        let tickets = recipients.into_iter().map(ticket).collect();
        Seal::new(self.0.core.local.realm_tag, payload, tickets, |bytes| {
            self.0.publisher.sign(bytes)
        })
    }
}

/// Creates a request to a method of the hub's service.
pub fn hub_request(method: u64, body: Bytes, term: DeadlineBudget) -> Request {
    Request::new(method, [0; 8], body, term)
}
