//! The messages that renew a connection's proofs and replicate revocations.

use bytes::{BufMut, Bytes};

use super::WireError;
use super::frame::FieldReader;

/// A message about the proofs of a connection, or about revocations.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum TrustMessage {
    /// Replaces what the sender proved at admission: proofs of up to two cluster secrets, and its
    /// credential, which may be empty.
    Proofs { cookies: Vec<[u8; 32]>, credential: Bytes },
    /// The hash of the sender's revocations. A receiver with another hash answers with a digest.
    RevocationSummary(u64),
    /// The ids of the revocations that the sender does not need. The receiver sends all others.
    RevocationDigest(Bytes),
    /// One signed revocation.
    Revocation(Bytes),
}

const PROOFS: u8 = 28;
const SUMMARY: u8 = 29;
const DIGEST: u8 = 30;
const REVOCATION: u8 = 31;
pub(super) const FIRST_KIND: u8 = PROOFS;
pub(super) const LAST_KIND: u8 = REVOCATION;

impl TrustMessage {
    /// The kind on the wire.
    const fn kind(&self) -> u8 {
        match self {
            Self::Proofs { .. } => PROOFS,
            Self::RevocationSummary(_) => SUMMARY,
            Self::RevocationDigest(_) => DIGEST,
            Self::Revocation(_) => REVOCATION,
        }
    }

    pub(super) fn body_len(&self) -> usize {
        match self {
            Self::Proofs { credential: bytes, .. }
            | Self::RevocationDigest(bytes)
            | Self::Revocation(bytes) => bytes.len(),
            Self::RevocationSummary(_) => 0,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind());
        match self {
            Self::Proofs { cookies, credential } => {
                out.put_u8(u8::try_from(cookies.len()).unwrap_or(u8::MAX));
                out.extend_from_slice(cookies.as_flattened());
                out.extend_from_slice(credential);
            }
            Self::RevocationSummary(hash) => out.put_u64_le(*hash),
            Self::RevocationDigest(bytes) | Self::Revocation(bytes) => out.extend_from_slice(bytes),
        }
    }

    pub(super) fn decode(kind: u8, mut fields: FieldReader) -> Result<Self, WireError> {
        match kind {
            PROOFS => {
                let count @ 0..=2 = fields.u8()? else { return Err(WireError::BadField) };
                let cookies = (0..count).map(|_| fields.array()).collect::<Result<_, _>>()?;
                Ok(Self::Proofs { cookies, credential: fields.rest() })
            }
            SUMMARY => {
                let hash = fields.u64()?;
                fields.end().map(|()| Self::RevocationSummary(hash))
            }
            DIGEST => Ok(Self::RevocationDigest(fields.rest())),
            REVOCATION => Ok(Self::Revocation(fields.rest())),
            _ => Err(WireError::BadField),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Message;

    /// The sample of protocol version 5. These bytes must never change.
    #[test]
    fn trust_messages_match_their_samples() {
        let bytes = Bytes::from_static(b"it");
        let proofs = TrustMessage::Proofs { cookies: vec![[7; 32]], credential: bytes.clone() };
        for (message, sample) in [
            (proofs, [&[28, 1][..], &[7; 32], b"it"].concat()),
            (TrustMessage::RevocationSummary(258), vec![29, 2, 1, 0, 0, 0, 0, 0, 0]),
            (TrustMessage::RevocationDigest(bytes.clone()), vec![30, b'i', b't']),
            (TrustMessage::Revocation(bytes), vec![31, b'i', b't']),
        ] {
            let mut encoded = Vec::new();
            message.encode(&mut encoded);
            assert_eq!(encoded, sample);
            assert_eq!(Message::decode(sample.into()), Ok(Message::Trust(message)));
        }
        let three_proofs = [&[28, 3][..], &[7; 96]].concat();
        assert_eq!(Message::decode(three_proofs.into()), Err(WireError::BadField));
    }
}
