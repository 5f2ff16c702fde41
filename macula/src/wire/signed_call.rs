//! The bodies of the requests that carry a [signed call](crate::rpc::signed).
//!
//! | request | body |
//! |---|---|
//! | deliver | `Seal ‖ payload` |
//! | forward | `Destination ‖ Seal ‖ payload` |
//! | multicast | `Manifest ‖ payload` |
//!
//! The payload is `Claims ‖ arguments`. The named parts are encoded with postcard.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::WireError;
use crate::directory::encoding::{deserialize_bounded, deserialize_tags};
use crate::identity::NodeId;

/// The recipients of one signature. More would save signing time, but lengthen each delivery.
pub(crate) const MAX_TICKETS: usize = 8;
/// The signatures in one multicast request.
pub(crate) const MAX_SEALS: usize = 2048;
const MAX_CLAIMS_BYTES: usize = 40 << 10;
const SIGNATURE_CONTEXT: &[u8] = b"macula signed call v1\0";

/// Who calls what.
#[derive(Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Claims<'a> {
    pub(crate) caller: NodeId,
    pub(crate) name: &'a str,
    /// Empty if the caller has a certificate, which has its tags.
    #[serde(deserialize_with = "deserialize_tags")]
    pub(crate) tags: BTreeSet<String>,
    pub(crate) is_leaf: bool,
    pub(crate) credential: &'a [u8],
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
    pub(crate) method_id: u64,
    pub(crate) key: [u8; 8],
    /// Empty if the call has no selector.
    pub(crate) selector: &'a str,
    pub(crate) headers: &'a [u8],
    pub(crate) nonce: [u8; 12],
}

impl<'a> Claims<'a> {
    /// Returns the claims and the arguments of a payload.
    pub(crate) fn read(payload: &'a Bytes) -> Result<(Self, Bytes), WireError> {
        let head = payload.get(..MAX_CLAIMS_BYTES).unwrap_or(payload);
        let (claims, rest) = postcard::take_from_bytes(head).map_err(|_| WireError::BadField)?;
        Ok((claims, payload.slice(head.len() - rest.len()..)))
    }
}

/// Lets one node run the call once, until its own clock reaches `expires`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Ticket {
    pub(crate) recipient: [u8; 16],
    pub(crate) expires: u64,
}

impl Ticket {
    /// Covers the name, so that a hub cannot pass one leaf off as another.
    pub(crate) fn recipient(node: &NodeId, name: &str) -> [u8; 16] {
        let hash = blake3::keyed_hash(node.as_bytes(), name.as_bytes());
        hash.as_bytes().first_chunk().copied().unwrap_or_default()
    }
}

/// The caller's signature of a payload and its tickets.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Seal {
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_TICKETS>")]
    pub(crate) tickets: Vec<Ticket>,
    signature: [[u8; 32]; 2],
}

impl Seal {
    pub(crate) fn new(
        realm: [u8; 8],
        payload: &blake3::Hash,
        tickets: Vec<Ticket>,
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> Self {
        let mut seal = Self { tickets, signature: Default::default() };
        let signature = sign(&seal.signed_message(realm, payload));
        seal.signature.as_flattened_mut().copy_from_slice(&signature);
        seal
    }

    pub(crate) fn is_signed_by(
        &self,
        caller: &NodeId,
        realm: [u8; 8],
        payload: &blake3::Hash,
    ) -> bool {
        let signature = self.signature.as_flattened().first_chunk();
        signature.is_some_and(|bytes| caller.verify(&self.signed_message(realm, payload), bytes))
    }

    fn signed_message(&self, realm: [u8; 8], payload: &blake3::Hash) -> Vec<u8> {
        let mut message = [SIGNATURE_CONTEXT, &realm, payload.as_bytes()].concat();
        super::put_postcard(&mut message, &self.tickets);
        message
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Destination {
    pub(crate) node: NodeId,
    /// The hub of a leaf; for a member, that member.
    pub(crate) hub: NodeId,
}

/// The targets of a multicast request. Replies identify them by their position.
#[derive(Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Manifest(
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_SEALS>")]
    pub(crate)  Vec<SealedTargets>,
);

#[derive(Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct SealedTargets {
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_TICKETS>")]
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) seal: Seal,
}

pub(crate) fn encode(part: &impl Serialize) -> Bytes {
    let mut bytes = Vec::new();
    super::put_postcard(&mut bytes, part);
    bytes.into()
}

/// Returns the first part of a body, and the rest.
pub(crate) fn split<'a, T: Deserialize<'a>>(body: &'a Bytes) -> Result<(T, Bytes), WireError> {
    let (part, rest) = postcard::take_from_bytes(body).map_err(|_| WireError::BadField)?;
    Ok((part, body.slice(body.len() - rest.len()..)))
}
