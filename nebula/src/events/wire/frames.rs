//! The encoding of the events in a batch.
//!
//! ```text
//! events = { seq: u64, flags: u8, key length: u16, body length: u32, [ origin ], [ cluster ], [ trace ], [ time: u64 ], key, body }
//! origin = run: u64, seq: u64
//! cluster = length: u8, name
//! trace  = trace id: 16 bytes, span id: 8 bytes
//! ```
//!
//! Integers are big endian. `seq` is the event's sequence number for its type and publisher. Bit
//! 0 of the flags is set if the body is in CBOR instead of postcard, bit 1 if there is a trace, and
//! bit 2 if the trace is sampled. Bit 3 is set if there is a publish time, in nanoseconds since the
//! Unix epoch. Bit 4 is set if there is an [origin](Origin), bit 5 if that event is a retained one,
//! and bit 6 if there is the name of the cluster from which a bridge has imported it. The key is
//! always in postcard.
//!
//! Unless it goes to a hub, the batch of a bridge may end with [`POSITIONS_MARKER`] and its
//! [positions](crate::events::imports::logic::positions) in postcard.

use std::cell::Cell;

use bytes::{Buf, BufMut, Bytes};
use nebula_codec::Format;
use nebula_util::discard::Discard as _;

use crate::contract::context::trace::TraceContext;

/// The length of the sequence number.
const SEQ_BYTES: usize = 8;
/// The length of the flags and length fields that follow the sequence number.
const HEADER_BYTES: usize = 7;

const CBOR: u8 = 1;
const HAS_TRACE: u8 = 2;
const IS_SAMPLED: u8 = 4;
const HAS_TIME: u8 = 8;
const HAS_ORIGIN: u8 = 16;
const IS_RETAINED: u8 = 32;
const HAS_CLUSTER: u8 = 64;
/// Ends the events of a batch. It reads as sequence number 0 with flag bit 7, which no event has.
pub(crate) const POSITIONS_MARKER: &[u8] = b"\0\0\0\0\0\0\0\0\x80";

/// The maximum frame size, in bytes, for which the thread-local buffer is kept for reuse.
const MAX_REUSED_BUFFER_BYTES: usize = 64 << 10;
/// Frames of at least this many bytes take ownership of the buffer instead of copying it.
const MIN_ZERO_COPY_BYTES: usize = 4 << 10;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The identity of a republished event at its original publisher, by which subscribers deduplicate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Origin {
    pub(crate) run: u64,
    pub(crate) seq: u64,
    /// Whether the event is replayed as the last one of its key, so that a newer one supersedes it.
    pub(crate) is_retained: bool,
}

/// An encoded event: its frame without the sequence number. Cloning increments a reference count.
///
/// The default is a *placeholder* without a frame, which the logs of hubs neither retain nor deliver.
#[derive(Clone, Debug, Default, Eq, PartialEq, serde::Deserialize, serde::Serialize)]
pub(crate) struct EncodedEvent(Bytes);

impl EncodedEvent {
    /// Encodes an event. `write_key` and `write_body` append the key and the body. A `time` of zero
    /// means no timestamp.
    pub(crate) fn encode<E>(
        format: Format,
        trace: Option<TraceContext>,
        time: u64,
        write_key: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
        write_body: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<Self, E> {
        // A reentrant call finds the buffer taken, and allocates a new one.
        let mut out = BUFFER.try_with(Cell::take).unwrap_or_default();
        out.clear();

        // The head is written with zero lengths, which are patched once key and body are written.
        EventFrame { trace, time, ..EventFrame::new(format, &[], &[]) }.write_head(&mut out);
        let key_begin = out.len();
        write_key(&mut out)?;
        let body_begin = out.len();
        write_body(&mut out)?;

        // Both lengths are checked before the event is sent.
        let key = u16::try_from(body_begin - key_begin).unwrap_or(u16::MAX);
        let body = u32::try_from(out.len() - body_begin).unwrap_or(u32::MAX);
        if let Some(mut lengths) = out.get_mut(1..HEADER_BYTES) {
            lengths.put_u16(key);
            lengths.put_u32(body);
        }

        if out.len() >= MIN_ZERO_COPY_BYTES {
            return Ok(Self(out.into()));
        }
        let frame = Bytes::copy_from_slice(&out);
        if out.capacity() <= MAX_REUSED_BUFFER_BYTES {
            BUFFER.try_with(|buffer| buffer.set(out)).discard("fails only while the thread exits");
        }
        Ok(Self(frame))
    }

    /// Returns this event with `change` applied. It is re-encoded only if a field has changed.
    pub(crate) fn edit<'e>(&'e self, change: impl FnOnce(&mut EventFrame<'e>)) -> Self {
        let Some(original) = self.frame() else { return self.clone() };
        let mut frame = original;
        change(&mut frame);
        if frame == original { self.clone() } else { frame.encode() }
    }

    /// A copy of this event with another key, or with an empty key if that one is too long.
    pub(crate) fn with_key(&self, key: &[u8]) -> Self {
        self.edit(|frame| frame.key = key)
    }

    /// The cluster from which a bridge has imported the event.
    pub(crate) fn cluster(&self) -> Option<&str> {
        self.frame()?.cluster
    }

    /// The length of the event's frame.
    pub(crate) fn len(&self) -> usize {
        SEQ_BYTES + self.0.len()
    }

    /// The key.
    pub(crate) fn key(&self) -> Bytes {
        self.part(|frame| frame.key)
    }

    /// The body.
    pub(crate) fn body(&self) -> Bytes {
        self.part(|frame| frame.body)
    }

    /// The span in which the event was published.
    pub(crate) fn trace(&self) -> Option<TraceContext> {
        self.frame()?.trace
    }

    /// The publish time in nanoseconds since the Unix epoch, if the event type has `keep_last`.
    pub(crate) fn time(&self) -> Option<u64> {
        self.frame().map(|frame| frame.time).filter(|time| *time > 0)
    }

    /// Parses the event, with sequence number zero. `None` if it is a placeholder or malformed.
    pub(crate) fn frame(&self) -> Option<EventFrame<'_>> {
        read_frame(0, &mut &*self.0)
    }

    /// Returns a field of the frame without copying it. Empty if there is no frame.
    fn part(&self, part: impl FnOnce(EventFrame<'_>) -> &[u8]) -> Bytes {
        self.frame().map(part).map(|part| self.0.slice_ref(part)).unwrap_or_default()
    }

    /// Appends the frame.
    pub(crate) fn write(&self, seq: u64, out: &mut Vec<u8>) {
        out.put_u64(seq);
        out.put_slice(&self.0);
    }
}

/// Encodes the frames of numbered events.
pub(crate) fn write_all(events: &[(u64, EncodedEvent)]) -> Vec<u8> {
    let mut out = Vec::with_capacity(events.iter().map(|(_, event)| event.len()).sum());
    events.iter().for_each(|(seq, event)| event.write(*seq, &mut out));
    out
}

/// An event in a received batch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct EventFrame<'b> {
    pub(crate) seq: u64,
    pub(crate) format: Format,
    pub(crate) origin: Option<Origin>,
    pub(crate) cluster: Option<&'b str>,
    pub(crate) trace: Option<TraceContext>,
    /// The publish time in nanoseconds since the Unix epoch; zero if unknown.
    pub(crate) time: u64,
    pub(crate) key: &'b [u8],
    pub(crate) body: &'b [u8],
}

impl<'b> EventFrame<'b> {
    /// A frame without the optional fields.
    pub(crate) fn new(format: Format, key: &'b [u8], body: &'b [u8]) -> Self {
        Self { seq: 0, format, origin: None, cluster: None, trace: None, time: 0, key, body }
    }

    /// Encodes all but the sequence number. A key or a cluster that is too long is omitted.
    pub(crate) fn encode(&self) -> EncodedEvent {
        let key = if self.key.len() <= u16::MAX.into() { self.key } else { &[] };
        let mut head = Vec::with_capacity(64);
        Self { key, ..*self }.write_head(&mut head);
        EncodedEvent([&head, key, self.body].concat().into())
    }

    /// Appends the fields from the flags to the time.
    fn write_head(&self, out: &mut Vec<u8>) {
        let cluster = self.cluster.and_then(|name| Some((u8::try_from(name.len()).ok()?, name)));
        let flag = |bit, is_set| if is_set { bit } else { 0 };
        out.put_u8(
            flag(CBOR, self.format == Format::Cbor)
                | self.trace.map_or(0, |trace| HAS_TRACE | flag(IS_SAMPLED, trace.is_sampled()))
                | flag(HAS_TIME, self.time > 0)
                | self
                    .origin
                    .map_or(0, |origin| HAS_ORIGIN | flag(IS_RETAINED, origin.is_retained))
                | flag(HAS_CLUSTER, cluster.is_some()),
        );
        out.put_u16(self.key.len() as u16);
        out.put_u32(self.body.len() as u32);

        if let Some(origin) = self.origin {
            out.put_u64(origin.run);
            out.put_u64(origin.seq);
        }
        if let Some((length, name)) = cluster {
            out.put_u8(length);
            out.put_slice(name.as_bytes());
        }
        if let Some(trace) = &self.trace {
            out.put_slice(&trace.trace_id());
            out.put_slice(&trace.span_id());
        }
        if self.time > 0 {
            out.put_u64(self.time);
        }
    }
}

/// Parses a batch. Returns `None` if it is malformed, in which case none of its events may be used.
pub(crate) fn read(bytes: &[u8]) -> Option<Vec<EventFrame<'_>>> {
    read_with_positions(bytes).and_then(|(frames, positions)| positions.is_none().then_some(frames))
}

/// Like [`read`], for a batch that may end with the positions of a bridge.
pub(crate) fn read_with_positions(
    mut bytes: &[u8],
) -> Option<(Vec<EventFrame<'_>>, Option<&[u8]>)> {
    let mut frames = Vec::new();
    while !bytes.is_empty() && !bytes.starts_with(POSITIONS_MARKER) {
        let seq = bytes.try_get_u64().ok()?;
        frames.push(read_frame(seq, &mut bytes)?);
    }
    Some((frames, bytes.strip_prefix(POSITIONS_MARKER)))
}

/// Copies the numbered events out of a batch, up to the first malformed one.
pub(crate) fn split(mut bytes: &[u8]) -> impl Iterator<Item = (u64, EncodedEvent)> {
    std::iter::from_fn(move || {
        let seq = bytes.try_get_u64().ok()?;
        let start = bytes;
        read_frame(seq, &mut bytes)?;
        Some((seq, EncodedEvent(Bytes::copy_from_slice(start.get(..start.len() - bytes.len())?))))
    })
}

/// Parses the part of a frame that follows its sequence number.
fn read_frame<'b>(seq: u64, bytes: &mut &'b [u8]) -> Option<EventFrame<'b>> {
    let flags = bytes.try_get_u8().ok()?;
    if flags & !(CBOR | HAS_TRACE | IS_SAMPLED | HAS_TIME | HAS_ORIGIN | IS_RETAINED | HAS_CLUSTER)
        != 0
    {
        return None;
    }

    let format = if flags & CBOR == 0 { Format::Postcard } else { Format::Cbor };
    let key = usize::from(bytes.try_get_u16().ok()?);
    let body = usize::try_from(bytes.try_get_u32().ok()?).ok()?;

    let origin = match flags & HAS_ORIGIN {
        0 => None,
        _ => Some(Origin {
            run: bytes.try_get_u64().ok()?,
            seq: bytes.try_get_u64().ok()?,
            is_retained: flags & IS_RETAINED != 0,
        }),
    };
    let cluster = match flags & HAS_CLUSTER {
        0 => None,
        _ => Some(read_cluster(bytes)?),
    };
    let trace = match flags & HAS_TRACE {
        0 => None,
        _ => Some(read_trace(bytes, flags & IS_SAMPLED != 0)?),
    };
    let time = if flags & HAS_TIME == 0 { 0 } else { bytes.try_get_u64().ok()? };

    let (key, rest) = bytes.split_at_checked(key)?;
    let (body, rest) = rest.split_at_checked(body)?;
    *bytes = rest;
    Some(EventFrame { seq, format, origin, cluster, trace, time, key, body })
}

fn read_cluster<'b>(bytes: &mut &'b [u8]) -> Option<&'b str> {
    let length = bytes.try_get_u8().ok()?;
    let (name, rest) = bytes.split_at_checked(length.into())?;
    *bytes = rest;
    str::from_utf8(name).ok()
}

fn read_trace(bytes: &mut &[u8], is_sampled: bool) -> Option<TraceContext> {
    let (trace, rest) = bytes.split_first_chunk::<16>()?;
    let (span, rest) = rest.split_first_chunk::<8>()?;
    *bytes = rest;
    TraceContext::from_ids(*trace, *span, is_sampled)
}

/// The number of lost events that a frame of a feed stands for, if it is a loss marker.
///
/// The queue of a feed replaces dropped events by a marker, whose body is their number as a `u64`.
/// All events of a feed are in CBOR, so the format identifies a marker. Other batches may have
/// events in postcard, which this function could mistake for markers.
pub(crate) fn loss_marker_count(frame: &EventFrame<'_>) -> Option<u64> {
    let count = frame.body.try_into().ok().filter(|_| frame.format == Format::Postcard);
    count.map(u64::from_be_bytes)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::convert::Infallible;

    use proptest::prelude::*;

    use super::*;

    const TRACE_BYTES: usize = 24;
    const TIME_BYTES: usize = 8;

    /// An event with this key and body.
    pub(crate) fn encoded(
        format: Format,
        trace: Option<TraceContext>,
        key: &[u8],
        body: &[u8],
    ) -> EncodedEvent {
        encoded_at(0, format, trace, key, body)
    }

    #[test]
    fn frame_with_an_origin_keeps_its_format() {
        let origin = Origin { run: 2, seq: 3, is_retained: true };
        let event = encoded_at(4, Format::Cbor, None, b"k", b"v");
        let event = event.edit(|frame| frame.origin = Some(origin));
        let sample = b"\0\0\0\0\0\0\0\x01\x39\0\x01\0\0\0\x01\
            \0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04kv";
        assert_eq!(write_all(&[(1, event)]), sample);
        let [frame] = read(sample).unwrap()[..] else { panic!("expected one frame") };
        assert_eq!((frame.origin, frame.time, frame.body), (Some(origin), 4, &b"v"[..]));
    }

    #[test]
    fn frame_with_a_cluster_keeps_its_format() {
        let plain = encoded_at(4, Format::Cbor, None, b"k", b"v");
        let imported = plain.edit(|frame| frame.cluster = Some("hq"));
        assert_eq!(imported.edit(|frame| frame.cluster = None), plain);
        let origin = Origin { run: 2, seq: 3, is_retained: false };
        let event = imported.edit(|frame| frame.origin = Some(origin));
        let sample = b"\0\0\0\0\0\0\0\x01\x59\0\x01\0\0\0\x01\
            \0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\x02hq\0\0\0\0\0\0\0\x04kv";
        assert_eq!(write_all(&[(1, event)]), sample);
        let [frame] = read(sample).unwrap()[..] else { panic!("expected one frame") };
        assert_eq!((frame.cluster, frame.time, frame.body), (Some("hq"), 4, &b"v"[..]));
    }

    fn encoded_at(
        time: u64,
        format: Format,
        trace: Option<TraceContext>,
        key: &[u8],
        body: &[u8],
    ) -> EncodedEvent {
        let write = |part: &[u8], out: &mut Vec<u8>| {
            out.extend_from_slice(part);
            Ok::<_, Infallible>(())
        };
        let event = EncodedEvent::encode(
            format,
            trace,
            time,
            |out| write(key, out),
            |out| write(body, out),
        );
        event.unwrap_or_else(|never| match never {})
    }

    type Parts = (u64, Format, Option<TraceContext>, Vec<u8>, Vec<u8>);

    fn events() -> impl Strategy<Value = Vec<Parts>> {
        let format = prop_oneof![Just(Format::Postcard), Just(Format::Cbor)];
        let trace = any::<Option<([u8; 16], [u8; 8], bool)>>().prop_map(|trace| {
            trace.and_then(|(trace, span, sampled)| TraceContext::from_ids(trace, span, sampled))
        });
        let bytes = |length| proptest::collection::vec(any::<u8>(), 0..length);
        let event = (any::<u64>(), format, trace, bytes(20), bytes(5000));
        proptest::collection::vec(event, 0..20)
    }

    proptest! {
        #[test]
        fn frames_are_read_as_written(
            events in events(),
            times in proptest::collection::vec(0..3_u64, 20),
        ) {
            let mut out = Vec::new();
            for ((seq, format, trace, key, body), time) in events.iter().zip(&times) {
                let event = encoded_at(*time, *format, *trace, key, body);
                prop_assert_eq!((&*event.key(), &*event.body()), (&**key, &**body));
                prop_assert_eq!(event.trace(), *trace);
                prop_assert_eq!(&event.edit(|_| ()), &event);
                let before = out.len();
                event.write(*seq, &mut out);
                prop_assert_eq!(out.len() - before, event.len());
            }
            let frames = read(&out).unwrap();
            prop_assert_eq!(frames.len(), events.len());
            for (frame, time) in frames.iter().zip(&times) {
                prop_assert_eq!(frame.time, *time);
            }
            for (frame, (seq, format, trace, key, body)) in frames.iter().zip(&events) {
                prop_assert_eq!((frame.seq, frame.format), (*seq, *format));
                prop_assert_eq!((frame.trace, frame.key, frame.body), (*trace, &**key, &**body));
            }
            if let Some(cut) = out.len().checked_sub(1) {
                prop_assert!(read(&out[..cut]).is_none());
            }
        }

        #[test]
        fn arbitrary_bytes_are_parsed_or_rejected(
            bytes in proptest::collection::vec(0_u8..4, 0..80)
        ) {
            if let Some(frames) = read(&bytes) {
                let length = frames.iter().map(|one| {
                    let trace = one.trace.map_or(0, |_| TRACE_BYTES);
                    SEQ_BYTES + HEADER_BYTES + trace + one.key.len() + one.body.len()
                });
                let without_times = length.sum::<usize>();
                let times = bytes.len() - without_times;
                prop_assert!(times % TIME_BYTES == 0 && times / TIME_BYTES <= frames.len());
            }
        }
    }
}
