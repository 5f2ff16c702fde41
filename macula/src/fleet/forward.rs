//! Decides whether a hub forwards a signed call, and where.
//!
//! The hub applies its own access policy to the caller and to a serving leaf, because devices may
//! have no policy, or an outdated one.

use bytes::Bytes;

use super::FORWARD;
use super::table::Leaf;
use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::mesh::{HUB, Mesh, is_hub};
use crate::rpc::signed::{DELIVER, denied, malformed};
use crate::rpc::{HandlerError, LEAF_DENIAL};
use crate::trust::access::Permission;
use crate::wire::signed_call::{Claims, Destination, Seal, split};

/// The request with which a hub forwards a call.
#[derive(Debug)]
pub struct NextHop {
    /// The recipient, or its hub.
    pub node: NodeId,
    /// The wire id of the request.
    pub method: u64,
    /// The key of the request.
    pub key: [u8; 8],
    /// The body of the request.
    pub body: Bytes,
}

impl Mesh {
    /// Routes the body of a request from `sender` to the method `forward`.
    ///
    /// # Errors
    ///
    /// `Draining` if the recipient is not here or does not serve the method, and `Denied`.
    pub fn next_hop(&self, sender: NodeId, body: &Bytes) -> Result<NextHop, HandlerError> {
        let (Destination { node, hub }, delivery) = split(body).map_err(malformed)?;
        let (_, payload) = split::<Seal>(&delivery).map_err(malformed)?;
        let (claims, _) = Claims::read(&payload).map_err(malformed)?;
        self.check_sender(sender, &claims)?;
        let key = claims.method_id.to_le_bytes();
        if hub == self.id() {
            self.check_leaf(&node, &claims)?;
            return Ok(NextHop { node, method: DELIVER, key, body: delivery });
        }
        // Only a caller's own hub forwards to another member, so no call can loop.
        let record = self.0.core.cluster.record(&hub).filter(|_| claims.caller == sender);
        let record = record.ok_or(HandlerError::Draining)?;
        if node != hub && is_hub(&record) {
            return Ok(NextHop { node: hub, method: FORWARD, key, body: body.clone() });
        }
        self.check_provider(&record, &claims)?;
        Ok(NextHop { node: hub, method: DELIVER, key, body: delivery })
    }

    pub(super) fn check_sender(
        &self,
        sender: NodeId,
        claims: &Claims<'_>,
    ) -> Result<(), HandlerError> {
        if claims.caller != sender {
            self.require_record(&sender)?;
            // That hub has checked its leaf.
            let is_from_hub =
                self.0.core.cluster.record(&sender).is_some_and(|record| record.tags.contains(HUB));
            let is_permitted = is_from_hub && claims.is_leaf;
            return is_permitted
                .then_some(())
                .ok_or_else(|| denied("only a hub may forward calls, and only those of leaves"));
        }
        if !claims.is_leaf && self.is_leaf_peer(&sender) {
            return Err(denied("a leaf cannot call as a member"));
        }
        self.require(sender, self.permission_to_call(claims.service, claims.method))
    }

    pub(super) fn check_leaf(
        &self,
        node: &NodeId,
        claims: &Claims<'_>,
    ) -> Result<Leaf, HandlerError> {
        let leaf = self.leaf(node).ok_or(HandlerError::Draining)?;
        self.check_provider(leaf.record(), claims)?;
        if claims.is_leaf && !leaf.is_open(claims.method_id) {
            return Err(HandlerError::Denied(Bytes::from_static(LEAF_DENIAL)));
        }
        Ok(leaf)
    }

    /// Also checks that the names by which the call was authorized belong to its wire id.
    fn check_provider(&self, record: &NodeRecord, claims: &Claims<'_>) -> Result<(), HandlerError> {
        let services = record.services.iter().filter(|service| service.name == claims.service);
        let mut methods = services.flat_map(|service| &service.methods);
        if !methods.any(|method| method.id == claims.method_id && method.name == claims.method) {
            return Err(HandlerError::Draining);
        }
        self.require(record.node, Permission::to_serve(claims.service, |_| None))
    }
}
