//! The messages that move a lane between QUIC and a socket, and the fragments of bulk data.

use bytes::{BufMut, Bytes};

use super::frame::{FieldReader, put_varint};
use super::message::{put_stream_id, read_stream_id};
use super::{ItemStreamId, WireError};

/// The length prefix that ends a QUIC item stream whose items continue as
/// [fragments](LinkMessage::ItemFragment).
pub(crate) const ITEMS_MOVED: u32 = u32::MAX;

/// A message of protocol version 4. `socket` numbers the sockets of one QUIC connection.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum LinkMessage {
    /// The sender accepts a socket.
    Offer(SocketOffer),
    /// The sender will not connect to the offered socket.
    Decline { socket: u64 },
    /// The sender's lane continues on this socket.
    Switch { socket: u64 },
    /// The sender's lane continues on QUIC, from this offset of what it wrote to the socket.
    Resume { offset: u64 },
    /// The sender has handled this many bytes from the socket.
    Ack { offset: u64 },
    /// The next bytes of a large frame. No bytes mean that the frame is abandoned.
    BodyFragment { slot: u8, bytes: Bytes },
    /// The next bytes of an item stream. No bytes mean that the stream is truncated.
    ItemFragment {
        id: ItemStreamId,
        /// The fragments continue a QUIC stream, which must be read first.
        follows_stream: bool,
        bytes: Bytes,
    },
}

/// Where the sender listens for a socket.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct SocketOffer {
    pub(crate) socket: u64,
    /// The UDP port to which the sender is bound.
    pub(crate) port: u16,
    pub(crate) has_tcp: bool,
    pub(crate) has_unix: bool,
}

const OFFER: u8 = 21;
const DECLINE: u8 = 22;
const SWITCH: u8 = 23;
const RESUME: u8 = 24;
const ACK: u8 = 25;
const BODY_FRAGMENT: u8 = 26;
const ITEM_FRAGMENT: u8 = 27;
pub(super) const FIRST_KIND: u8 = OFFER;
pub(super) const LAST_KIND: u8 = ITEM_FRAGMENT;

impl LinkMessage {
    /// The kind on the wire.
    const fn kind(&self) -> u8 {
        match self {
            Self::Offer(_) => OFFER,
            Self::Decline { .. } => DECLINE,
            Self::Switch { .. } => SWITCH,
            Self::Resume { .. } => RESUME,
            Self::Ack { .. } => ACK,
            Self::BodyFragment { .. } => BODY_FRAGMENT,
            Self::ItemFragment { .. } => ITEM_FRAGMENT,
        }
    }

    /// The slot of a body fragment, from the start of a frame's content.
    pub(crate) fn peek_slot(content: &[u8]) -> Option<u8> {
        match content {
            [BODY_FRAGMENT, slot, ..] => Some(*slot),
            _ => None,
        }
    }

    /// Encodes the message as a frame that is completed by `trailing_len` more bytes.
    pub(crate) fn frame(&self, trailing_len: usize) -> Bytes {
        let mut out = Vec::with_capacity(24);
        out.put_u32_le(0);
        self.encode(&mut out);
        let length = u32::try_from(out.len() - 4 + trailing_len).unwrap_or(u32::MAX);
        if let Some(prefix) = out.first_chunk_mut() {
            *prefix = length.to_le_bytes();
        }
        out.into()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind());
        match self {
            Self::Offer(SocketOffer { socket, port, has_tcp, has_unix }) => {
                put_varint(out, *socket);
                out.put_u16_le(*port);
                out.put_u8(u8::from(*has_tcp) | u8::from(*has_unix) << 1);
            }
            Self::Decline { socket } | Self::Switch { socket } => put_varint(out, *socket),
            Self::Resume { offset } | Self::Ack { offset } => put_varint(out, *offset),
            Self::BodyFragment { slot, bytes } => {
                out.put_u8(*slot);
                out.extend_from_slice(bytes);
            }
            Self::ItemFragment { id, follows_stream, bytes } => {
                put_stream_id(out, *id);
                out.put_u8((*follows_stream).into());
                out.extend_from_slice(bytes);
            }
        }
    }

    pub(super) fn decode(kind: u8, mut fields: FieldReader) -> Result<Self, WireError> {
        let message = match kind {
            OFFER => {
                let socket = fields.varint()?;
                let port = fields.u16()?;
                let flags = fields.u8()?;
                let has_tcp = flags & 1 != 0;
                let has_unix = flags & 2 != 0;
                if flags > 3 {
                    return Err(WireError::BadField);
                }
                Self::Offer(SocketOffer { socket, port, has_tcp, has_unix })
            }
            DECLINE => Self::Decline { socket: fields.varint()? },
            SWITCH => Self::Switch { socket: fields.varint()? },
            RESUME => Self::Resume { offset: fields.varint()? },
            ACK => Self::Ack { offset: fields.varint()? },
            BODY_FRAGMENT => {
                return Ok(Self::BodyFragment { slot: fields.u8()?, bytes: fields.rest() });
            }
            ITEM_FRAGMENT => {
                let id = read_stream_id(&mut fields)?;
                let follows_stream = match fields.u8()? {
                    flag @ 0..=1 => flag == 1,
                    _ => return Err(WireError::BadField),
                };
                return Ok(Self::ItemFragment { id, follows_stream, bytes: fields.rest() });
            }
            _ => return Err(WireError::BadField),
        };
        fields.end()?;
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Message;

    /// The sample of protocol version 4. These bytes must never change.
    #[test]
    fn link_messages_match_their_samples() {
        let offer = SocketOffer { socket: 1, port: 9443, has_tcp: true, has_unix: true };
        let (id, bytes) = (ItemStreamId { call: 6, is_input: true }, Bytes::from_static(b"it"));
        let samples: [(_, &[u8]); 7] = [
            (LinkMessage::Offer(offer), &[21, 1, 0xe3, 0x24, 3]),
            (LinkMessage::Decline { socket: 1 }, &[22, 1]),
            (LinkMessage::Switch { socket: 2 }, &[23, 2]),
            (LinkMessage::Resume { offset: 300 }, &[24, 0xac, 2]),
            (LinkMessage::Ack { offset: 5 }, &[25, 5]),
            (LinkMessage::BodyFragment { slot: 3, bytes: bytes.clone() }, &[26, 3, b'i', b't']),
            (
                LinkMessage::ItemFragment { id, follows_stream: false, bytes },
                &[27, 6, 1, 0, b'i', b't'],
            ),
        ];
        for (message, sample) in samples {
            assert_eq!(message.frame(0), [&[sample.len() as u8, 0, 0, 0], sample].concat());
            assert_eq!(Message::decode(Bytes::from_static(sample)), Ok(Message::Link(message)));
        }
    }
}
