//! The QUIC stream of a lane, and its share of the path.
//!
//! quinn schedules streams by strict priority, and in round robin within a priority. With a higher
//! priority, a busy lane would starve large messages and item streams. With the same priority, many
//! of those would starve the lane. So a lane that needs more than half of the path has the higher
//! priority only in every other round trip. It keeps at least half of a full path, and leaves at
//! least a quarter.

use std::pin::{Pin, pin};
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::discard::Discard as _;
use quinn::{Connection, SendStream, WriteError};
use tokio::time::{Instant, Sleep, timeout};

use crate::transport::send_buffer::{MAX_CHUNK, SendBuffer, StreamKind, split_long};

/// How long a closed lane waits for the peer to acknowledge the last bytes.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time slices start after this many bytes, so that a quiet lane runs no timer.
const MIN_EXCESS: u64 = 32 << 10;
/// The size of quinn's send buffer. Earlier bytes can no longer delay another stream.
const MAX_EXCESS: u64 = 10_000_000;
const MIN_SLICE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
struct TimeSlice {
    has_priority: bool,
    /// The connection's sent-bytes counter at the start.
    sent: u64,
}

pub(in crate::transport) struct LaneWriter<'a> {
    stream: SendStream,
    connection: &'a Connection,
    buffer: &'a SendBuffer,
    /// The bytes written beyond half of what the connection has sent.
    excess: u64,
    slice: Option<TimeSlice>,
    slice_end: Pin<&'a mut Sleep>,
}

impl<'a> LaneWriter<'a> {
    pub(in crate::transport) fn new(
        stream: SendStream,
        connection: &'a Connection,
        buffer: &'a SendBuffer,
        slice_end: Pin<&'a mut Sleep>,
    ) -> Self {
        let writer = Self { stream, connection, buffer, excess: 0, slice: None, slice_end };
        writer.apply_priority();
        writer
    }

    pub(super) async fn write_all(&mut self, mut bytes: &[u8]) -> Result<(), WriteError> {
        let buffer = self.buffer;
        while !bytes.is_empty() {
            let write = |cx: &mut Context<'_>| {
                self.poll_slice(cx);
                pin!(self.stream.write(&bytes[..bytes.len().min(MAX_CHUNK)])).poll(cx)
            };
            let written = buffer.write(StreamKind::Lane, write).await?;
            self.excess += written as u64;
            bytes = &bytes[written..];
        }
        Ok(())
    }

    pub(super) async fn write_all_chunks(
        &mut self,
        chunks: &mut [Bytes],
    ) -> Result<(), WriteError> {
        let mut split = split_long(chunks);
        let mut chunks = split.as_deref_mut().unwrap_or(chunks);
        let buffer = self.buffer;
        while !chunks.is_empty() {
            let write = |cx: &mut Context<'_>| {
                self.poll_slice(cx);
                pin!(self.stream.write_chunks(chunks)).poll(cx)
            };
            let written = buffer.write(StreamKind::Lane, write).await?;
            self.excess += written.bytes as u64;
            chunks = &mut chunks[written.chunks..];
        }
        Ok(())
    }

    /// Finishes the stream and waits until the peer has received all of it, because closing the
    /// connection immediately would discard data in flight.
    pub(super) async fn finish(&mut self) {
        self.slice = None;
        self.apply_priority();
        if self.stream.finish().is_ok() {
            timeout(CLOSE_TIMEOUT, self.stream.stopped()).await.discard("the link closes anyway");
        }
    }

    /// Starts the next time slice if it is due, and wakes the task when the slice is over.
    #[inline]
    pub(super) fn poll_slice(&mut self, cx: &mut Context<'_>) {
        if self.slice.is_none() && self.excess >= MIN_EXCESS {
            self.next_slice();
        }
        while self.slice.is_some() && self.slice_end.as_mut().poll(cx).is_ready() {
            self.next_slice();
        }
    }

    fn next_slice(&mut self) {
        let stats = self.connection.stats();
        let sent = stats.udp_tx.bytes;
        if let Some(last) = self.slice {
            self.excess = match sent - last.sent {
                // An idle connection has no backlog.
                0 => 0,
                bytes => self.excess.saturating_sub(bytes / 2).min(MAX_EXCESS),
            };
        }
        let has_priority = self.slice.is_none_or(|last| !last.has_priority);
        self.slice = (self.excess > 0).then_some(TimeSlice { has_priority, sent });
        if self.slice.is_some() {
            self.slice_end.as_mut().reset(Instant::now() + stats.path.rtt.max(MIN_SLICE));
        }
        self.apply_priority();
    }

    /// All other streams have priority 0.
    fn apply_priority(&self) {
        let has_priority = self.slice.is_none_or(|slice| slice.has_priority);
        self.stream.set_priority(has_priority.into()).discard("the next write fails too");
    }
}
