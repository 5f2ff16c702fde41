use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::WireError;
use super::frame::FieldReader;
use crate::identity::Member;

/// The oldest and newest supported protocol versions.
pub(crate) const VERSIONS: (u16, u16) = (1, STALLED_VERSION);
/// The first version that supports [long](super::Headers::is_long) headers.
pub(crate) const LONG_HEADERS_VERSION: u16 = 2;
/// The first version that supports the [unknown outcome](super::ReplyStatus::OutcomeUnknown)
/// status.
pub(crate) const UNKNOWN_OUTCOME_VERSION: u16 = 3;
/// The first version that supports [link messages](super::LinkMessage).
pub(crate) const LINKS_VERSION: u16 = 4;
/// The first version that supports [trust messages](super::TrustMessage).
pub(crate) const TRUST_VERSION: u16 = 5;
/// The first version that supports [fleet messages](super::FleetMessage).
pub(crate) const FLEET_VERSION: u16 = 6;
/// The first version that supports [`ItemLimit`](super::Message::ItemLimit).
pub(crate) const ITEM_LIMIT_VERSION: u16 = 7;
/// The first version that supports [`Stalled`](super::Message::Stalled).
pub(crate) const STALLED_VERSION: u16 = 8;
const MAGIC: [u8; 6] = *b"macula";

/// The newest version supported by both this node and a peer with the given range.
pub(crate) fn common_version((oldest, newest): (u16, u16)) -> Option<u16> {
    Some(newest.min(VERSIONS.1)).filter(|version| *version >= oldest.max(VERSIONS.0))
}

/// The dialler's first frame: its supported versions and its proof of realm membership.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Hello {
    /// The oldest and newest protocol versions that the dialler supports.
    pub(crate) versions: (u16, u16),
    pub(crate) realm: [u8; 8],
    pub(crate) proof: [u8; 32],
}

impl Hello {
    /// The length of an encoded `Hello`, in bytes. Nothing longer is read from an unauthenticated
    /// peer.
    pub(crate) const LENGTH: usize = 6 + 4 + 8 + 32;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        out.put_u16_le(self.versions.0);
        out.put_u16_le(self.versions.1);
        out.extend_from_slice(&self.realm);
        out.extend_from_slice(&self.proof);
    }

    pub(crate) fn decode(frame: Bytes) -> Result<Self, WireError> {
        let mut fields = FieldReader::new(frame);
        if fields.array()? != MAGIC {
            return Err(WireError::NotMacula);
        }
        let versions = (fields.u16()?, fields.u16()?);
        let hello = Self { versions, realm: fields.array()?, proof: fields.array()? };
        fields.end()?;
        Ok(hello)
    }
}

/// The listener's answer: the negotiated version and the listener's proof.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Welcome {
    pub(crate) version: u16,
    pub(crate) proof: [u8; 32],
}

impl Welcome {
    /// The length of an encoded `Welcome`, in bytes.
    pub(crate) const LENGTH: usize = 2 + 32;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u16_le(self.version);
        out.extend_from_slice(&self.proof);
    }

    pub(crate) fn decode(frame: Bytes) -> Result<Self, WireError> {
        let mut fields = FieldReader::new(frame);
        let welcome = Self { version: fields.u16()?, proof: fields.array()? };
        fields.end()?;
        Ok(welcome)
    }
}

/// Sent by each side once both have proved knowledge of the cluster secret.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Introduction {
    pub(crate) member: Member,
    /// The node knows no other member yet, or only a provisional cluster, and requests the whole
    /// member table.
    pub(crate) joining: bool,
}

impl Introduction {
    /// Maximum length of an encoded introduction, in bytes.
    pub(crate) const LENGTH: usize = 256;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        // Serializing this type to memory cannot fail.
        if let Ok(bytes) = postcard::to_vec(self) {
            out.extend_from_slice(&bytes);
        }
    }

    pub(crate) fn decode(frame: &[u8]) -> Result<Self, WireError> {
        match postcard::take_from_bytes(frame) {
            Ok((introduction, [])) => Ok(introduction),
            Ok(_) => Err(WireError::Trailing),
            Err(_) => Err(WireError::BadField),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::identity::NodeId;

    #[test]
    fn handshake_messages_round_trip_within_their_length_limits() {
        let hello = Hello { versions: (1, 7), realm: [3; 8], proof: [9; 32] };
        let mut out = Vec::new();
        hello.encode(&mut out);
        assert_eq!(out.len(), Hello::LENGTH);
        assert_eq!(Hello::decode(out.into()), Ok(hello));

        let welcome = Welcome { version: 1, proof: [9; 32] };
        let mut out = Vec::new();
        welcome.encode(&mut out);
        assert_eq!(out.len(), Welcome::LENGTH);
        assert_eq!(Welcome::decode(out.into()), Ok(welcome));

        let member = Member {
            id: NodeId::from_bytes([255; 32]),
            addr: "[ffff::ffff]:65535".parse().unwrap(),
            generation: u64::MAX,
        };
        let introduction = Introduction { member, joining: true };
        let mut out = Vec::new();
        introduction.encode(&mut out);
        assert!(out.len() <= Introduction::LENGTH);
        assert_eq!(Introduction::decode(&out), Ok(introduction));
    }

    #[test]
    fn common_version_is_the_newest_that_both_speak() {
        for (theirs, common) in [((1, 1), 1), ((0, 1), 1), ((1, 2), 2), ((1, 5), 5), ((2, 9), 8)] {
            assert_eq!(common_version(theirs), Some(common), "{theirs:?}");
        }
        for theirs in [(0, 0), (9, 9), (2, 1)] {
            assert_eq!(common_version(theirs), None, "{theirs:?}");
        }
    }

    #[test]
    fn hello_of_another_protocol_is_rejected_as_not_macula() {
        let bytes = Bytes::from(vec![b'x'; Hello::LENGTH]);
        assert_eq!(Hello::decode(bytes), Err(WireError::NotMacula));
    }

    proptest! {
        #[test]
        fn decoding_handshake_messages_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = Hello::decode(bytes.clone().into());
            let _ = Welcome::decode(bytes.clone().into());
            let _ = Introduction::decode(&bytes);
        }
    }
}
