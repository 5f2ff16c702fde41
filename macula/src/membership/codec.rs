//! The encoding of SWIM packets, in postcard. foca's own codec would link a second, older postcard.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use bytes::{Buf, BufMut};
use foca::{Codec, Header};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Member;

#[derive(Clone, Copy, Debug)]
pub(super) struct PostcardCodec;

#[derive(Debug, thiserror::Error)]
pub(super) enum CodecError {
    #[error("the packet is full")]
    Full,
    #[error("the packet is malformed")]
    Malformed,
}

impl Codec<Member> for PostcardCodec {
    type Error = CodecError;

    fn encode_header(
        &mut self,
        header: &Header<Member>,
        out: impl BufMut,
    ) -> Result<(), CodecError> {
        put(header, out)
    }

    fn decode_header(&mut self, packet: impl Buf) -> Result<Header<Member>, CodecError> {
        take(packet)
    }

    fn encode_member(
        &mut self,
        member: &foca::Member<Member>,
        out: impl BufMut,
    ) -> Result<(), CodecError> {
        put(member, out)
    }

    fn decode_member(&mut self, packet: impl Buf) -> Result<foca::Member<Member>, CodecError> {
        take(packet)
    }
}

/// Appends the whole value or nothing.
fn put(value: &impl Serialize, mut out: impl BufMut) -> Result<(), CodecError> {
    let bytes = postcard::to_vec(value).map_err(|_| CodecError::Malformed)?;
    if bytes.len() > out.remaining_mut() {
        return Err(CodecError::Full);
    }
    out.put_slice(&bytes);
    Ok(())
}

/// A packet is one slice, so its first chunk is all of it.
fn take<T: DeserializeOwned>(mut packet: impl Buf) -> Result<T, CodecError> {
    let bytes = packet.chunk();
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| CodecError::Malformed)?;
    let length = bytes.len() - rest.len();
    packet.advance(length);
    Ok(value)
}
