//! The frames of admission.
//!
//! `Hello` and `Welcome` negotiate the wire version, so their layout is the same in all versions.
//! Each side announces only its newest version, and rejects the lower of the two if that is too old.
//! So the newer node decides, and can tell the older one why.

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::WireError;
use super::frame::FieldReader;
use crate::identity::Member;
use crate::util::optional_fields::optional_fields;

/// The wire version of this node. A new optional field or kind of message does not change it.
pub(crate) const VERSION: u16 = 9;
/// The lowest wire version that this node speaks.
pub(crate) const OLDEST_VERSION: u16 = 9;
const MAGIC: [u8; 8] = *b"macula\x01\x00";

/// The version to speak with a peer whose newest is `peer_version`, unless that is too old.
pub(crate) fn common_version(peer_version: u16) -> Option<u16> {
    (peer_version >= OLDEST_VERSION).then_some(peer_version.min(VERSION))
}

/// The dialler's first frame: its newest wire version and its proof of realm membership.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    pub(crate) realm: [u8; 8],
    pub(crate) proof: [u8; 32],
}

impl Hello {
    /// The length of an encoded `Hello`, in bytes. Nothing longer is read from an unauthenticated
    /// peer.
    pub(crate) const LENGTH: usize = MAGIC.len() + 2 + 8 + 32;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        out.put_u16_le(self.version);
        out.extend_from_slice(&self.realm);
        out.extend_from_slice(&self.proof);
    }

    pub(crate) fn decode(frame: Bytes) -> Result<Self, WireError> {
        let mut fields = FieldReader::new(frame);
        if fields.array()? != MAGIC {
            return Err(WireError::NotMacula);
        }
        let hello = Self { version: fields.u16()?, realm: fields.array()?, proof: fields.array()? };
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

/// Sent by each side once both have proved that they belong to the realm.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Introduction {
    pub(crate) member: Member,
    pub(crate) optional: IntroductionFields,
}

optional_fields! {
    pub(crate) struct IntroductionFields {
        /// The node knows no other member yet, or only a provisional cluster, and requests the
        /// whole member table.
        1 => pub(crate) is_joining: bool,
    }
}

impl Introduction {
    /// Maximum length of an encoded introduction, in bytes, which allows for further fields.
    pub(crate) const LENGTH: usize = 4 << 10;

    pub(crate) fn new(member: Member, is_joining: bool) -> Self {
        Self { member, optional: IntroductionFields { is_joining } }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        super::put_postcard(out, self);
    }

    pub(crate) fn decode(frame: &[u8]) -> Result<Self, WireError> {
        postcard::from_bytes_exact(frame).map_err(|_| WireError::BadField)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::identity::NodeId;

    #[test]
    fn handshake_messages_round_trip_within_their_length_limits() {
        let hello = Hello { version: 7, realm: [3; 8], proof: [9; 32] };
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
        let introduction = Introduction::new(member, true);
        let mut out = Vec::new();
        introduction.encode(&mut out);
        assert!(out.len() <= Introduction::LENGTH);
        assert_eq!(Introduction::decode(&out), Ok(introduction));
    }

    #[test]
    fn common_version_is_the_lower_one_unless_that_is_too_old() {
        assert_eq!([0, 8].map(common_version), [None; 2]);
        assert_eq!([9, 10, u16::MAX].map(common_version), [Some(9); 3]);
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
