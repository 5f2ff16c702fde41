use std::time::Duration;

use bytes::Bytes;

use super::frame::{FieldReader, Head, micros, put_micros, put_varint, total_len};
use super::{
    FleetMessage, Headers, LinkMessage, ReplyStatus, TrustMessage, WireError, link_message,
    trust_message,
};
use crate::identity::NodeId;

/// A message between two admitted peers.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Message {
    /// Calls a method. The reply has the same id.
    Request {
        id: u64,
        method: u64,
        key: [u8; 8],
        remaining: Duration,
        /// The total time by which the deadline may be extended, in at most `extensions` steps.
        extension_budget: Duration,
        extensions: u32,
        headers: Headers,
        body: Bytes,
    },
    /// The single reply to a request, with the replying node's load.
    Reply {
        id: u64,
        load: u16,
        status: ReplyStatus,
        headers: Headers,
        body: Bytes,
    },
    /// The caller cancelled the call.
    Cancel {
        id: u64,
    },
    /// The sender has extended the deadline of a request that it is running.
    Extend {
        id: u64,
        by: Duration,
    },
    /// The sender forwards this request, and the node that runs it has become unresponsive, or has
    /// recovered.
    Stalled {
        id: u64,
        is_stalled: bool,
    },
    /// Requests an immediate `Pong` with the same number.
    Ping(u64),
    Pong(u64),
    /// A signed directory record.
    Record(Bytes),
    /// The hash of the sender's entire directory.
    Summary(u64),
    /// The versions of all records in the sender's directory, encoded by the directory module.
    Digest(Bytes),
    /// Requests the records of these nodes.
    Pull(Vec<NodeId>),
    /// The sender's member table, encoded by the membership module.
    Members(Bytes),
    /// A hidden node requests the member table and the load reports of all nodes.
    GetMembers,
    /// The sender's known load reports, encoded by the directory module.
    LoadReports(Bytes),
    /// Concerns the labels of nodes, and is encoded by the directory module.
    Labels(Bytes),
    /// The sender is leaving the cluster.
    Goodbye,
    /// The sender has answered every request that it started on this connection, and will start no
    /// more. Any unanswered request has not run.
    Done,
    /// Opens a streamed response with its first items, framed as on the item stream. The remaining
    /// items follow on that stream, unless `items` includes the end marker.
    StreamReply {
        call: u64,
        state: StreamReplyState,
        headers: Headers,
        items: Bytes,
    },
    /// The first message of a call's item stream. Item frames follow, terminated by an empty frame.
    Items(ItemStreamId),
    /// Grants `bytes` more flow-control credit. Zero means that the receiver has stopped reading:
    /// it has reached the end of the input, or dropped it.
    Credit {
        id: ItemStreamId,
        bytes: u64,
    },
    /// The length in bytes above which the sender rejects a stream item.
    ItemLimit(u32),
    /// Concerns a TCP or Unix link.
    Link(LinkMessage),
    /// Concerns the proofs of the connection, or revocations.
    Trust(TrustMessage),
    /// Concerns a leaf or a hidden node.
    Fleet(Box<FleetMessage>),
    /// A message of a later release, which the reader skips.
    Unknown,
}

/// Whether more items follow those in a [`Message::StreamReply`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StreamReplyState {
    /// More items follow on a stream, unless the response is already complete.
    Open,
    /// No stream follows, and the reply carries the reason.
    Aborted,
}

/// One direction of a streaming call.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct ItemStreamId {
    /// The call id.
    pub(crate) call: u64,
    /// The items are the input of the call; otherwise they are its result.
    pub(crate) is_input: bool,
}

/// Maximum size in bytes of a request's or reply's fixed parts, without its headers and body.
const MAX_FIXED_BYTES: usize = 64;

mod kind {
    pub(super) const REQUEST: u8 = 1;
    pub(super) const REPLY: u8 = 2;
    pub(super) const CANCEL: u8 = 3;
    pub(super) const PING: u8 = 4;
    pub(super) const PONG: u8 = 5;
    pub(super) const RECORD: u8 = 6;
    pub(super) const SUMMARY: u8 = 7;
    pub(super) const DIGEST: u8 = 8;
    pub(super) const PULL: u8 = 9;
    pub(super) const MEMBERS: u8 = 10;
    pub(super) const GOODBYE: u8 = 11;
    pub(super) const EXTEND: u8 = 12;
    pub(super) const DONE: u8 = 13;
    pub(super) const REQUEST_WITH_HEADERS: u8 = 14;
    pub(super) const REPLY_WITH_HEADERS: u8 = 15;
    pub(super) const STREAM_REPLY: u8 = 16;
    pub(super) const CREDIT: u8 = 17;
    pub(super) const ITEMS: u8 = 18;
    pub(super) const GET_MEMBERS: u8 = 19;
    pub(super) const LOAD_REPORTS: u8 = 20;
    pub(super) const ITEM_LIMIT: u8 = 33;
    pub(super) const STALLED: u8 = 34;
    pub(super) const LABELS: u8 = 35;
    /// Never assigned to a message.
    pub(super) const UNKNOWN: u8 = 255;
}

impl Message {
    /// Appends the content of a frame.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Request {
                id,
                method,
                key,
                remaining,
                extension_budget,
                extensions,
                headers,
                body,
            } => {
                let mut head = Head::new();
                head.put([if headers.is_blank() {
                    kind::REQUEST
                } else {
                    kind::REQUEST_WITH_HEADERS
                }]);
                head.put_varint(*id);
                head.put(method.to_le_bytes());
                head.put(*key);
                head.put_varint(micros(*remaining));
                head.put_varint(micros(*extension_budget));
                head.put_varint(u64::from(*extensions));
                out.reserve(MAX_FIXED_BYTES + headers.block_len() + body.len());
                head.append_to(out);
                put_headers(out, headers);
                out.extend_from_slice(body);
            }
            Self::Reply { id, load, status, headers, body } => {
                out.reserve(MAX_FIXED_BYTES + headers.block_len() + body.len());
                out.push(if headers.is_blank() { kind::REPLY } else { kind::REPLY_WITH_HEADERS });
                put_varint(out, *id);
                out.extend_from_slice(&load.to_le_bytes());
                status.encode(out);
                put_headers(out, headers);
                out.extend_from_slice(body);
            }
            Self::Cancel { id } => {
                out.push(kind::CANCEL);
                put_varint(out, *id);
            }
            Self::Extend { id, by } => {
                out.push(kind::EXTEND);
                put_varint(out, *id);
                put_micros(out, *by);
            }
            Self::Stalled { id, is_stalled } => {
                out.push(kind::STALLED);
                put_varint(out, *id);
                out.push((*is_stalled).into());
            }
            Self::Ping(number) => {
                out.push(kind::PING);
                put_varint(out, *number);
            }
            Self::Pong(number) => {
                out.push(kind::PONG);
                put_varint(out, *number);
            }
            Self::Record(bytes) => put_bytes(out, kind::RECORD, bytes),
            Self::Summary(hash) => {
                out.push(kind::SUMMARY);
                out.extend_from_slice(&hash.to_le_bytes());
            }
            Self::Digest(bytes) => put_bytes(out, kind::DIGEST, bytes),
            Self::Pull(nodes) => {
                out.push(kind::PULL);
                nodes.iter().for_each(|node| out.extend_from_slice(node.as_bytes()));
            }
            Self::Members(bytes) => put_bytes(out, kind::MEMBERS, bytes),
            Self::GetMembers => out.push(kind::GET_MEMBERS),
            Self::LoadReports(bytes) => put_bytes(out, kind::LOAD_REPORTS, bytes),
            Self::Labels(bytes) => put_bytes(out, kind::LABELS, bytes),
            Self::Goodbye => out.push(kind::GOODBYE),
            Self::Done => out.push(kind::DONE),
            Self::StreamReply { call, state, headers, items } => {
                out.reserve(MAX_FIXED_BYTES + headers.block_len() + items.len());
                out.push(kind::STREAM_REPLY);
                put_varint(out, *call);
                out.push((*state == StreamReplyState::Aborted).into());
                if headers.is_blank() {
                    out.push(0);
                } else {
                    put_headers(out, headers);
                }
                out.extend_from_slice(items);
            }
            Self::Items(id) => {
                out.push(kind::ITEMS);
                put_stream_id(out, *id);
            }
            Self::ItemLimit(bytes) => {
                out.push(kind::ITEM_LIMIT);
                out.extend_from_slice(&bytes.to_le_bytes());
            }
            Self::Credit { id, bytes } => {
                out.push(kind::CREDIT);
                put_stream_id(out, *id);
                put_varint(out, *bytes);
            }
            Self::Link(message) => message.encode(out),
            Self::Trust(message) => message.encode(out),
            Self::Fleet(message) => message.encode(out),
            Self::Unknown => out.push(kind::UNKNOWN),
        }
    }

    /// Reads the call id from the first bytes of a message: `Ok` for a request, `Err` for a reply.
    pub(super) fn peek_call_id(head: &[u8]) -> Option<Result<u64, u64>> {
        // The kind and the id take at most eleven bytes.
        let mut fields = FieldReader::new(Bytes::copy_from_slice(head.get(..11).unwrap_or(head)));
        match fields.u8().ok()? {
            kind::REQUEST | kind::REQUEST_WITH_HEADERS => fields.varint().ok().map(Ok),
            kind::REPLY | kind::REPLY_WITH_HEADERS => fields.varint().ok().map(Err),
            _ => None,
        }
    }

    /// The length in bytes of the message's potentially large payload.
    pub(crate) fn body_len(&self) -> usize {
        match self {
            Self::Request { body, .. } | Self::Reply { body, .. } => body.len(),
            Self::Record(bytes)
            | Self::Digest(bytes)
            | Self::Members(bytes)
            | Self::Labels(bytes)
            | Self::LoadReports(bytes) => bytes.len(),
            Self::Pull(nodes) => nodes.len() * 32,
            Self::Trust(message) => message.body_len(),
            _ => 0,
        }
    }

    /// Encodes the frame content as a head and a body, without copying the body.
    pub(crate) fn split(mut self) -> (Vec<u8>, Bytes) {
        let body = match &mut self {
            Self::Request { body, .. } | Self::Reply { body, .. } => std::mem::take(body),
            Self::StreamReply { items, .. } => std::mem::take(items),
            Self::Record(bytes)
            | Self::Digest(bytes)
            | Self::Members(bytes)
            | Self::Labels(bytes)
            | Self::LoadReports(bytes) => std::mem::take(bytes),
            _ => Bytes::new(),
        };
        let mut head = Vec::new();
        self.encode(&mut head);
        (head, body)
    }

    /// Encodes a whole frame as non-empty chunks, without copying the body. `tail` continues the
    /// body.
    pub(crate) fn into_chunks(self, tail: Vec<Bytes>) -> Vec<Bytes> {
        let (head, body) = self.split();
        let length = u32::try_from(head.len() + body.len() + total_len(&tail)).unwrap_or(u32::MAX);
        let head = [&length.to_le_bytes()[..], &head].concat().into();
        [head, body].into_iter().chain(tail).filter(|chunk| !chunk.is_empty()).collect()
    }

    /// Decodes the entire content of a frame.
    pub(crate) fn decode(frame: Bytes) -> Result<Self, WireError> {
        let mut fields = FieldReader::new(frame);
        let kind = fields.u8()?;
        let message = match kind {
            kind::REQUEST | kind::REQUEST_WITH_HEADERS => {
                let id = fields.varint()?;
                let method = fields.u64()?;
                let key = fields.array()?;
                let remaining = fields.micros()?;
                let extension_budget = fields.micros()?;
                let extensions = fields.varint()?.try_into().map_err(|_| WireError::BadField)?;
                let headers = match kind {
                    kind::REQUEST => Headers::new(),
                    _ => read_headers(&mut fields)?,
                };
                let body = fields.rest();
                return Ok(Self::Request {
                    id,
                    method,
                    key,
                    remaining,
                    extension_budget,
                    extensions,
                    headers,
                    body,
                });
            }
            kind::REPLY | kind::REPLY_WITH_HEADERS => {
                let id = fields.varint()?;
                let load = fields.u16()?;
                let code = fields.u8()?;
                let Some(status) = ReplyStatus::decode(code, &mut fields)? else {
                    return Ok(Self::unknown_reply(id, load, code));
                };
                let headers = match kind {
                    kind::REPLY => Headers::new(),
                    _ => read_headers(&mut fields)?,
                };
                return Ok(Self::Reply { id, load, status, headers, body: fields.rest() });
            }
            kind::RECORD => return Ok(Self::Record(fields.rest())),
            kind::DIGEST => return Ok(Self::Digest(fields.rest())),
            kind::MEMBERS => return Ok(Self::Members(fields.rest())),
            kind::LOAD_REPORTS => return Ok(Self::LoadReports(fields.rest())),
            kind::LABELS => return Ok(Self::Labels(fields.rest())),
            kind::PULL => return decode_pull(&fields.rest()),
            kind::CANCEL => Self::Cancel { id: fields.varint()? },
            kind::EXTEND => Self::Extend { id: fields.varint()?, by: fields.micros()? },
            kind::PING => Self::Ping(fields.varint()?),
            kind::PONG => Self::Pong(fields.varint()?),
            kind::SUMMARY => Self::Summary(fields.u64()?),
            kind::GOODBYE => Self::Goodbye,
            kind::GET_MEMBERS => Self::GetMembers,
            kind::DONE => Self::Done,
            kind::STREAM_REPLY => {
                let call = fields.varint()?;
                let state = match fields.u8()? {
                    0 => StreamReplyState::Open,
                    1 => StreamReplyState::Aborted,
                    _ => return Err(WireError::BadField),
                };
                let headers = match fields.varint()? {
                    0 => Headers::new(),
                    length => read_header_block(&mut fields, length)?,
                };
                return Ok(Self::StreamReply { call, state, headers, items: fields.rest() });
            }
            kind::ITEMS => Self::Items(read_stream_id(&mut fields)?),
            kind::STALLED => match (fields.varint()?, fields.u8()?) {
                (id, flag @ 0..=1) => Self::Stalled { id, is_stalled: flag == 1 },
                _ => return Err(WireError::BadField),
            },
            kind::ITEM_LIMIT => Self::ItemLimit(u32::from_le_bytes(fields.array()?)),
            kind::CREDIT => {
                Self::Credit { id: read_stream_id(&mut fields)?, bytes: fields.varint()? }
            }
            trust_message::FIRST_KIND..=trust_message::LAST_KIND => {
                return TrustMessage::decode(kind, fields).map(Self::Trust);
            }
            FleetMessage::KIND => return FleetMessage::decode(&fields.rest()).map(Self::from),
            link_message::FIRST_KIND..=link_message::LAST_KIND => {
                return LinkMessage::decode(kind, fields).map(Self::Link);
            }
            _ => return Ok(Self::Unknown),
        };
        fields.end()?;
        Ok(message)
    }

    /// Stands for a reply with the status of a later release. The rest of its frame is skipped.
    #[cold]
    fn unknown_reply(id: u64, load: u16, code: u8) -> Self {
        let body = format!("the node replied with the unknown status {code}").into();
        Self::Reply { id, load, status: ReplyStatus::OutcomeUnknown, headers: Headers::new(), body }
    }
}

fn put_bytes(out: &mut Vec<u8>, kind: u8, bytes: &[u8]) {
    out.push(kind);
    out.extend_from_slice(bytes);
}

/// Empty headers are not encoded, because the message kind indicates whether headers are present.
fn put_headers(out: &mut Vec<u8>, headers: &Headers) {
    if !headers.is_blank() {
        put_varint(out, headers.block_len() as u64);
        headers.put_block(out);
    }
}

/// Reads the headers of a message whose kind indicates that they are present. They are copied, so
/// that they do not keep the large receive buffer alive.
fn read_headers(fields: &mut FieldReader) -> Result<Headers, WireError> {
    let length = fields.varint()?;
    read_header_block(fields, length)
}

fn read_header_block(fields: &mut FieldReader, length: u64) -> Result<Headers, WireError> {
    let block = fields.bytes(length)?;
    Headers::read(&block).ok_or(WireError::BadField)
}

pub(super) fn put_stream_id(out: &mut Vec<u8>, id: ItemStreamId) {
    put_varint(out, id.call);
    out.push(id.is_input.into());
}

pub(super) fn read_stream_id(fields: &mut FieldReader) -> Result<ItemStreamId, WireError> {
    let call = fields.varint()?;
    match fields.u8()? {
        direction @ 0..=1 => Ok(ItemStreamId { call, is_input: direction == 1 }),
        _ => Err(WireError::BadField),
    }
}

fn decode_pull(bytes: &[u8]) -> Result<Message, WireError> {
    let (nodes, rest) = bytes.as_chunks::<32>();
    if !rest.is_empty() {
        return Err(WireError::Truncated);
    }
    Ok(Message::Pull(nodes.iter().copied().map(NodeId::from_bytes).collect()))
}

#[cfg(test)]
mod tests;
