// Sharing a stream causes head-of-line blocking: a lost packet delays everything behind it. But at
// 1 % loss, one stream per call needs more packets and is no faster (p99). On a low-latency path,
// four streams cost 2.5 times the CPU time of one. Medium-sized bodies use the shared stream too,
// which saves a third of their CPU time, but only on fast network paths: at 100 Mbit/s they would
// make a small call take 11 ms instead of 2 ms. Large bodies get one task each; a single task for
// all of them is no faster.

mod bulk;
mod stream;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use nebula_util::discard::Discard as _;
use nebula_util::sync::{Mutex, MutexGuard};
use quinn::WriteError;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::bulk::BulkQueue;
pub(super) use self::bulk::DequeueSignal;
pub(super) use self::stream::LaneWriter;
use crate::limits;
use crate::wire::{Message, put_frame, total_len};

/// The capacity in bytes that an idle lane retains in each of its two buffers.
const MIN_CAPACITY: usize = 512;
/// The capacity that an active lane retains, as a multiple of its longest batch.
const CAPACITY_FACTOR: usize = 4;
/// The length in bytes from which the body of a call is queued by reference instead of copied.
const MIN_SHARED_BODY: usize = 16 << 10;
/// A batch of fewer bytes is copied out of the buffer.
const SHORT_BATCH: usize = 16 << 10;
/// A socket's batch waits for more messages up to this many bytes. With longer batches, a few callers
/// move in lockstep, and each process idles while the other works.
const FULL_BATCH: usize = 1 << 10;

/// The sending half of a lane, the shared stream for a connection's small messages. Callers append
/// to a buffer, and one task writes the buffer in batches.
#[derive(Debug, Default)]
pub(crate) struct LaneSender {
    buffer: Mutex<LaneBuffer>,
    /// The lane is closed, or full enough to apply backpressure. Written under the buffer's lock,
    /// and read without it.
    is_backpressured: AtomicBool,
    /// Notified when a full lane has capacity again or is closed.
    capacity_available: Notify,
    /// Cancelled when the peer has stopped reading, so that nothing more is written.
    overflowed: CancellationToken,
}

#[derive(Debug, Default)]
struct LaneBuffer {
    /// The queued bytes that precede `bytes`, and their number.
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    bytes: Vec<u8>,
    bulk: Option<Box<BulkQueue>>,
    /// The writer must stop writing to QUIC, because a socket may be ready.
    is_interrupted: bool,
    /// The allocation for the next batch, while no batch is being written.
    spare: Vec<u8>,
    /// The longest batch since the last [`trim`](LaneSender::trim), in bytes.
    longest_batch: usize,
    closed: bool,
    /// The writer wants to be woken only once the batch is full.
    is_filling: bool,
    /// Wakes the writer task if it is waiting for data.
    writer: Option<Waker>,
}

impl LaneBuffer {
    /// The number of queued bytes, excluding bulk data.
    fn len(&self) -> usize {
        self.chunk_bytes + self.bytes.len()
    }

    /// Whether there is more to write than `bytes`.
    fn has_chunks(&self) -> bool {
        self.chunk_bytes > 0 || self.bulk.as_ref().is_some_and(|bulk| !bulk.is_empty())
    }

    fn is_batch_full(&self) -> bool {
        self.bytes.len() >= FULL_BATCH || self.has_chunks()
    }

    /// Moves `bytes` to the end of `chunks`.
    fn seal_chunk(&mut self) {
        let length = self.bytes.len();
        self.longest_batch = self.longest_batch.max(length);
        self.chunk_bytes += length;
        if length >= SHORT_BATCH {
            let bytes = std::mem::replace(&mut self.bytes, Vec::with_capacity(length));
            self.chunks.push_back(bytes.into());
        } else if length > 0 {
            self.chunks.push_back(Bytes::copy_from_slice(&self.bytes));
            self.bytes.clear();
        }
    }

    fn register_writer_waker(&mut self, cx: &Context<'_>) {
        match &mut self.writer {
            Some(writer) => writer.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
    }
}

/// Why a lane's writer has stopped writing to QUIC.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LaneStop {
    Closed,
    Interrupted,
}

/// The lane is closed, because the connection closed or the peer stopped reading.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct LaneClosed;

impl LaneSender {
    /// Creates a lane that writes `bytes` before any message.
    pub(crate) fn with_initial_bytes(bytes: Vec<u8>) -> Self {
        let buffer = Mutex::new(LaneBuffer { bytes, ..LaneBuffer::default() });
        Self { buffer, ..Self::default() }
    }

    /// Appends a message immediately, ignoring backpressure. Closes the lane if it overflows.
    pub(crate) fn push(&self, message: &Message) -> Result<(), LaneClosed> {
        self.push_vectored(message, Vec::new())
    }

    /// Like [`push`](Self::push), for a message that only concerns this link. If the lane is closed,
    /// both ends learn that instead, and abort the link's calls and streams.
    pub(crate) fn push_if_open(&self, message: &Message) {
        self.push(message).discard("the link is closing");
    }

    /// Like [`push`](Self::push), for a message whose body continues in `tail`.
    pub(crate) fn push_vectored(
        &self,
        message: &Message,
        tail: Vec<Bytes>,
    ) -> Result<(), LaneClosed> {
        let mut buffer = self.buffer.lock();
        if buffer.closed {
            return Err(LaneClosed);
        }
        let before = buffer.bytes.len();
        let is_long = matches!(
            message,
            Message::Request { body, .. } | Message::Reply { body, .. }
                if body.len() >= MIN_SHARED_BODY
        );
        let shared_chunks = if is_long || !tail.is_empty() {
            message.clone().into_chunks(tail)
        } else {
            put_frame(&mut buffer.bytes, |out| message.encode(out));
            Vec::new()
        };
        if buffer.len() + total_len(&shared_chunks) > limits::LANE_CAPACITY {
            // A rejected message is not sent.
            buffer.bytes.truncate(before);
            drop(buffer);
            self.close();
            self.overflowed.cancel();
            return Err(LaneClosed);
        }
        if !shared_chunks.is_empty() {
            buffer.seal_chunk();
            buffer.chunk_bytes += total_len(&shared_chunks);
            buffer.chunks.extend(shared_chunks);
        }
        if buffer.len() >= limits::LANE_HIGH_WATER {
            self.is_backpressured.store(true, Ordering::Relaxed);
        }
        if !buffer.is_filling || buffer.is_batch_full() {
            wake_writer(buffer);
        }
        Ok(())
    }

    /// Queues bulk data.
    pub(super) fn with_bulk<T>(
        &self,
        push: impl FnOnce(&mut BulkQueue) -> T,
    ) -> Result<T, LaneClosed> {
        let mut buffer = self.buffer.lock();
        if buffer.closed {
            return Err(LaneClosed);
        }
        let pushed = push(buffer.bulk.get_or_insert_default());
        wake_writer(buffer);
        Ok(pushed)
    }

    /// Makes [`drive`](Self::drive) return after its current batch.
    pub(super) fn interrupt(&self) {
        let mut buffer = self.buffer.lock();
        buffer.is_interrupted = true;
        wake_writer(buffer);
    }

    /// Closes the lane and drops its bulk data, because the writer has exited.
    pub(super) fn discard(&self) {
        self.close();
        let bulk = self.buffer.lock().bulk.take();
        drop(bulk);
    }

    /// Whether the lane overflowed because the peer stopped reading.
    pub(crate) fn overflowed(&self) -> bool {
        self.overflowed.is_cancelled()
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.buffer.lock().closed
    }

    /// Whether the lane is open and has capacity. Takes no lock.
    pub(crate) fn has_capacity(&self) -> bool {
        !self.is_backpressured.load(Ordering::Relaxed)
    }

    /// Waits until the lane has capacity.
    pub(crate) async fn ready(&self) -> Result<(), LaneClosed> {
        loop {
            let capacity_available = self.capacity_available.notified();
            {
                let buffer = self.buffer.lock();
                if buffer.closed {
                    return Err(LaneClosed);
                }
                if buffer.len() < limits::LANE_HIGH_WATER {
                    return Ok(());
                }
            }
            capacity_available.await;
        }
    }

    /// Rejects further messages. Messages already appended may still be written.
    pub(crate) fn close(&self) {
        let writer = {
            let mut buffer = self.buffer.lock();
            buffer.closed = true;
            self.is_backpressured.store(true, Ordering::Relaxed);
            buffer.writer.take()
        };
        if let Some(writer) = writer {
            writer.wake();
        }
        self.capacity_available.notify_waiters();
    }

    /// Clears the writer task's waker to avoid redundant wakeups. The task is running, and checks
    /// for messages before it waits again.
    pub(super) fn clear_writer_waker(&self) {
        self.buffer.lock().writer = None;
    }

    /// Frees capacity that was not needed since the last trim, so that a past burst of records or
    /// calls does not hold memory permanently.
    pub(crate) fn trim(&self) {
        let mut buffer = self.buffer.lock();
        let buffer = &mut *buffer;
        let max_capacity =
            (CAPACITY_FACTOR * std::mem::take(&mut buffer.longest_batch)).max(MIN_CAPACITY);
        if !buffer.bytes.is_empty() || buffer.has_chunks() {
            return;
        }
        buffer.chunks = VecDeque::new();
        buffer.bulk = None;
        for allocation in [&mut buffer.bytes, &mut buffer.spare] {
            if allocation.capacity() > max_capacity {
                *allocation = Vec::new();
            }
        }
    }

    /// Writes appended messages to QUIC until the lane is closed or interrupted. The `expects_more`
    /// callback returns whether other tasks are about to append.
    pub(super) async fn drive(
        &self,
        stream: &mut LaneWriter<'_>,
        expects_more: impl Fn() -> bool,
    ) -> Result<LaneStop, WriteError> {
        let mut batch = Vec::new();
        loop {
            let is_open = poll_fn(|cx| {
                let filled = self.poll_filled(&mut batch, cx);
                if filled.is_pending() {
                    stream.poll_slice(cx);
                }
                filled
            });
            if !is_open.await {
                break;
            }
            if expects_more() {
                // When one read wakes many tasks, the first of them wakes this task, which would
                // run before the rest. Yield to let them append, so that all messages go out in one
                // batch.
                tokio::task::yield_now().await;
            }
            if self.take(&mut batch) {
                self.unless_overflowed(stream.write_all(&batch)).await?;
                batch.clear();
                continue;
            }
            if std::mem::take(&mut self.buffer.lock().is_interrupted) {
                return Ok(LaneStop::Interrupted);
            }
            let mut chunks = VecDeque::new();
            self.take_chunks(&mut chunks);
            self.write_chunks(stream, &mut chunks).await?;
        }
        stream.finish().await;
        Ok(LaneStop::Closed)
    }

    pub(super) async fn write_chunks(
        &self,
        stream: &mut LaneWriter<'_>,
        chunks: &mut VecDeque<Bytes>,
    ) -> Result<(), WriteError> {
        self.unless_overflowed(stream.write_all_chunks(chunks.make_contiguous())).await
    }

    async fn unless_overflowed(
        &self,
        write: impl Future<Output = Result<(), WriteError>>,
    ) -> Result<(), WriteError> {
        tokio::select! {
            biased;
            written = write => written,
            () = self.overflowed.cancelled() => Err(WriteError::ClosedStream),
        }
    }

    /// Resolves to `true` when there is data to write or an interrupt, and to `false` when the lane
    /// is empty and closed. While pending, stores the allocation of `batch` for reuse.
    fn poll_filled(&self, batch: &mut Vec<u8>, cx: &Context<'_>) -> Poll<bool> {
        let mut buffer = self.buffer.lock();
        if !buffer.bytes.is_empty() || buffer.has_chunks() || buffer.is_interrupted {
            return Poll::Ready(true);
        }
        if batch.capacity() > 0 {
            buffer.spare = std::mem::take(batch);
        }
        if buffer.closed {
            return Poll::Ready(false);
        }
        buffer.register_writer_waker(cx);
        Poll::Pending
    }

    /// Resolves when there is data to write. Fails as soon as the lane is closed.
    pub(super) fn poll_data_or_closed(&self, cx: &Context<'_>) -> Poll<Result<(), LaneClosed>> {
        let mut buffer = self.buffer.lock();
        if buffer.closed {
            return Poll::Ready(Err(LaneClosed));
        }
        if !buffer.bytes.is_empty() || buffer.has_chunks() {
            return Poll::Ready(Ok(()));
        }
        buffer.register_writer_waker(cx);
        Poll::Pending
    }

    /// Lets the tasks that are ready add their messages, until the batch is full.
    pub(super) async fn fill_batch(&self) {
        let begin = poll_fn(|cx| {
            let mut buffer = self.buffer.lock();
            buffer.is_filling = !buffer.is_batch_full();
            if buffer.is_filling {
                buffer.register_writer_waker(cx);
            }
            Poll::Ready(buffer.is_filling)
        });
        if begin.await {
            tokio::task::yield_now().await;
        }
    }

    /// Moves the buffered bytes into the empty `batch`. Returns `false` instead if there are chunks
    /// or an interrupt.
    fn take(&self, batch: &mut Vec<u8>) -> bool {
        let mut buffer = self.buffer.lock();
        if buffer.has_chunks() || buffer.is_interrupted {
            return false;
        }
        if batch.capacity() == 0 {
            *batch = std::mem::take(&mut buffer.spare);
        }
        std::mem::swap(&mut buffer.bytes, batch);
        buffer.longest_batch = buffer.longest_batch.max(batch.len());
        self.release_backpressure(buffer, batch.len());
        true
    }

    /// Appends all messages and some bulk data to `out`. Returns whether bulk data remains.
    pub(super) fn take_chunks(&self, out: &mut VecDeque<Bytes>) -> bool {
        let mut buffer = self.buffer.lock();
        (buffer.is_filling, buffer.writer) = (false, None);
        buffer.seal_chunk();
        out.append(&mut buffer.chunks);
        let dequeued = std::mem::take(&mut buffer.chunk_bytes);
        if let Some(bulk) = &mut buffer.bulk {
            bulk.take(out);
        }
        let has_more = buffer.has_chunks();
        self.release_backpressure(buffer, dequeued);
        has_more
    }

    /// Releases the backpressure if a batch of `bytes` bytes had caused it.
    fn release_backpressure(&self, buffer: MutexGuard<'_, LaneBuffer>, bytes: usize) {
        if bytes >= limits::LANE_HIGH_WATER && !buffer.closed {
            self.is_backpressured.store(false, Ordering::Relaxed);
            drop(buffer);
            self.capacity_available.notify_waiters();
        }
    }
}

fn wake_writer(mut buffer: MutexGuard<'_, LaneBuffer>) {
    let writer = buffer.writer.take();
    drop(buffer);
    if let Some(writer) = writer {
        writer.wake();
    }
}

#[cfg(test)]
mod tests;
