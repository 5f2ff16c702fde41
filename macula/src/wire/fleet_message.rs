//! The messages between a member and a node that is not a member: a leaf or a hidden node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::WireError;
use crate::directory::NodeRecord;
use crate::directory::encoding::deserialize_bounded;
use crate::identity::NodeId;
use crate::limits::MAX_LANE_FRAME_BYTES;

/// Maximum number of hubs that a leaf knows.
pub(crate) const MAX_KNOWN_HUBS: usize = 16;
const MAX_OFFER_BYTES: usize = 16 << 10;

/// A message between a member and a leaf or a hidden node, encoded with postcard.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum FleetMessage {
    /// The first message of a leaf. A leaf that is content with its `current` hub is accepted only
    /// if that hub is revoked, or has far more leaves.
    Attach {
        offer: EncodedOffer,
        clock: u64,
        current: Option<CurrentHub>,
    },
    /// The leaf's services have changed.
    Offer(EncodedOffer),
    Heartbeat {
        clock: u64,
    },
    /// The leaf has moved to another hub, and only finishes its calls here.
    Detach,
    /// Answers `Attach` and `Heartbeat`. `hubs` is empty if it is unchanged.
    Attached {
        leaves: u32,
        idle_timeout: Duration,
        hubs: HubList,
    },
    Rejected {
        reason: Rejection,
        hubs: HubList,
    },
    /// The hub is draining, so the leaf should move at a random time within this period.
    Redirect {
        within_ms: u16,
        hubs: HubList,
    },
    /// A hidden node requests the member table, unless its own has this hash.
    Poll {
        members: u64,
        wants_metrics: bool,
    },
    /// A variant of a later release. It is never sent.
    #[serde(other)]
    Unknown,
}

/// What a leaf serves.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Offer {
    pub(crate) record: NodeRecord,
    /// The types key of each method, by its wire id.
    pub(crate) types: BTreeMap<u64, [u8; 8]>,
    /// The methods that other leaves may call.
    pub(crate) open_methods: BTreeSet<u64>,
}

/// An [`Offer`] takes many times its size in memory, so it is decoded only once its size is checked.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct EncodedOffer(Vec<u8>);

impl Offer {
    pub(crate) fn encode(&self) -> EncodedOffer {
        let mut bytes = Vec::new();
        super::put_postcard(&mut bytes, self);
        EncodedOffer(bytes)
    }
}

impl EncodedOffer {
    /// The name in the record, even if the rest is invalid.
    pub(crate) fn name(&self) -> &str {
        postcard::from_bytes::<(NodeId, u64, u64, &str)>(&self.0).map_or("", |(.., name)| name)
    }

    pub(crate) fn decode(&self) -> Result<Offer, Rejection> {
        if self.0.len() > MAX_OFFER_BYTES {
            return Err(Rejection::Invalid(format!(
                "its record exceeds {MAX_OFFER_BYTES} bytes; serve fewer methods"
            )));
        }
        postcard::from_bytes(&self.0)
            .map_err(|error| Rejection::Invalid(format!("cannot decode its record: {error}")))
    }
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct CurrentHub {
    pub(crate) id: NodeId,
    pub(crate) credential: Vec<u8>,
    pub(crate) leaves: u32,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct HubAddr {
    pub(crate) addr: SocketAddr,
    pub(crate) tcp_port: Option<u16>,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct HubList(
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_KNOWN_HUBS>")]
    pub(crate)  Vec<HubAddr>,
);

/// Why a member does not attach a leaf.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the node is not a hub; give at least one member the tag `nebula.hub`")]
    NotHub,
    #[error("the hub is starting, draining or excluded from its cluster")]
    NotAccepting,
    #[error("the hub is full with {0} leaves; add a hub, or raise `max_leaves`")]
    Full(u32),
    #[error("the current hub is as good")]
    NoBetter,
    #[error("the hub rejects this leaf: {0}")]
    Invalid(String),
}

impl FleetMessage {
    pub(crate) const KIND: u8 = 32;

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(Self::KIND);
        super::put_postcard(out, self);
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.len() > MAX_LANE_FRAME_BYTES {
            return Err(WireError::FrameTooLong {
                length: bytes.len(),
                limit: MAX_LANE_FRAME_BYTES,
            });
        }
        match postcard::take_from_bytes(bytes) {
            Ok((message, []) | (message @ Self::Unknown, _)) => Ok(message),
            Ok(_) => Err(WireError::Trailing),
            Err(_) => Err(WireError::BadField),
        }
    }
}

impl From<FleetMessage> for super::Message {
    fn from(message: FleetMessage) -> Self {
        match message {
            FleetMessage::Unknown => Self::Unknown,
            message => Self::Fleet(Box::new(message)),
        }
    }
}
