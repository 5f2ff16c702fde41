//! Wire format of membership messages: postcard, in foca's field order.

use std::net::SocketAddr;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

use crate::raw_client::RawPeer;

/// One generation of a node: its id, its address and its generation number.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct MemberIdentity(pub(crate) NodeId, pub(crate) SocketAddr, pub(crate) u64);

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum State {
    Alive,
    Suspect,
    Down,
}

/// A claim about a node: its identity, incarnation and state.
pub(crate) type Claim = (MemberIdentity, u16, State);

/// The message kinds, in discriminant order.
#[derive(Clone, Copy, Debug, Serialize)]
#[expect(dead_code, reason = "unused variants preserve the discriminants of the others")]
pub(crate) enum Kind {
    Ping(u8),
    Ack(u8),
    PingReq { target: MemberIdentity, number: u8 },
    IndirectPing { origin: MemberIdentity, number: u8 },
    IndirectAck { target: MemberIdentity, number: u8 },
    ForwardedAck { origin: MemberIdentity, number: u8 },
    Announce,
    Feed,
    Gossip,
    Broadcast,
    TurnUndead,
}

/// A datagram from `from` to `to`, followed by claims and hints.
pub(crate) fn packet(
    (from, to): (MemberIdentity, MemberIdentity),
    kind: Kind,
    claims: &[Claim],
    hints: &[(NodeId, u64, u64)],
) -> Vec<u8> {
    let mut packet = vec![0];
    packet.extend(postcard::to_vec(&(from, 0_u16, to, kind)).unwrap());
    packet.extend(u16::try_from(claims.len()).unwrap().to_be_bytes());
    for claim in claims {
        packet.extend(postcard::to_vec(claim).unwrap());
    }
    for hint in hints {
        let hint = postcard::to_vec(hint).unwrap();
        packet.extend(u16::try_from(hint.len()).unwrap().to_be_bytes());
        packet.extend(hint);
    }
    packet
}

/// A member table.
pub(crate) fn table(claims: &[Claim]) -> Vec<u8> {
    const MEMBERS: u8 = 10;
    [&[MEMBERS][..], &postcard::to_vec(claims).unwrap()].concat()
}

impl RawPeer {
    /// Returns the identity with which this peer introduced itself.
    pub(crate) fn member_identity(&self) -> MemberIdentity {
        MemberIdentity(self.key.id(), self.addr, 1)
    }

    pub(crate) fn gossip(&self, packet: Vec<u8>) {
        self.connection.send_datagram(packet.into()).unwrap();
    }
}
