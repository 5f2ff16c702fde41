use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::limits;
use crate::sync::Mutex;
use crate::wire::{Message, put_frame};

/// How long a closed lane waits for the peer to acknowledge the last bytes.
const CLOSE_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(500);

/// The capacity in bytes that an idle lane retains in each of its two buffers.
const MIN_CAPACITY: usize = 512;
/// The capacity that an active lane retains, as a multiple of its longest batch.
const CAPACITY_FACTOR: usize = 4;

/// The sending half of a lane, the shared stream for a connection's small messages. Callers append
/// to a buffer, and one task writes the buffer in batches.
#[derive(Debug, Default)]
pub(crate) struct LaneSender {
    buffer: Mutex<LaneBuffer>,
    /// The lane is closed, or full enough to apply backpressure. Written under the buffer's lock,
    /// and read without it.
    crowded: AtomicBool,
    /// Notified when a full lane has capacity again or is closed.
    emptied: Notify,
    /// Cancelled when the peer has stopped reading, so that nothing more is written.
    overflowed: CancellationToken,
}

#[derive(Debug, Default)]
struct LaneBuffer {
    bytes: Vec<u8>,
    /// The allocation for the next batch, while no batch is being written.
    spare: Vec<u8>,
    /// The longest batch since the last [`trim`](LaneSender::trim), in bytes.
    longest: usize,
    closed: bool,
    /// Wakes the writer task if it is waiting for data.
    writer: Option<Waker>,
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
        let mut buffer = self.buffer.lock();
        if buffer.closed {
            return Err(LaneClosed);
        }
        let before = buffer.bytes.len();
        put_frame(&mut buffer.bytes, |out| message.encode(out));
        if buffer.bytes.len() > limits::LANE_CAPACITY {
            // A rejected message is not sent.
            buffer.bytes.truncate(before);
            drop(buffer);
            self.close();
            self.overflowed.cancel();
            return Err(LaneClosed);
        }
        if buffer.bytes.len() >= limits::LANE_HIGH_WATER {
            self.crowded.store(true, Ordering::Relaxed);
        }
        let writer = buffer.writer.take();
        drop(buffer);
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(())
    }

    /// Whether the lane overflowed because the peer stopped reading.
    pub(crate) fn overflowed(&self) -> bool {
        self.overflowed.is_cancelled()
    }

    /// Whether the lane is open and has capacity. Takes no lock.
    pub(crate) fn has_room(&self) -> bool {
        !self.crowded.load(Ordering::Relaxed)
    }

    /// Waits until the lane has capacity.
    pub(crate) async fn ready(&self) -> Result<(), LaneClosed> {
        loop {
            let emptied = self.emptied.notified();
            {
                let buffer = self.buffer.lock();
                if buffer.closed {
                    return Err(LaneClosed);
                }
                if buffer.bytes.len() < limits::LANE_HIGH_WATER {
                    return Ok(());
                }
            }
            emptied.await;
        }
    }

    /// Rejects further messages. Messages already appended may still be written.
    pub(crate) fn close(&self) {
        let writer = {
            let mut buffer = self.buffer.lock();
            buffer.closed = true;
            self.crowded.store(true, Ordering::Relaxed);
            buffer.writer.take()
        };
        if let Some(writer) = writer {
            writer.wake();
        }
        self.emptied.notify_waiters();
    }

    /// Clears the writer task's waker to avoid redundant wakeups. The task is running, and checks
    /// for messages before it waits again.
    pub(super) fn writes_next(&self) {
        self.buffer.lock().writer = None;
    }

    /// Frees capacity that was not needed since the last trim, so that a past burst of records or
    /// calls does not hold memory permanently.
    pub(crate) fn trim(&self) {
        let mut buffer = self.buffer.lock();
        let buffer = &mut *buffer;
        let enough = (CAPACITY_FACTOR * std::mem::take(&mut buffer.longest)).max(MIN_CAPACITY);
        if !buffer.bytes.is_empty() {
            return;
        }
        for room in [&mut buffer.bytes, &mut buffer.spare] {
            if room.capacity() > enough {
                *room = Vec::new();
            }
        }
    }

    /// Writes appended messages until the lane or the stream is closed. The `more` callback returns
    /// whether other tasks are about to append.
    pub(crate) async fn drive(
        &self,
        mut stream: quinn::SendStream,
        more: impl Fn() -> bool,
    ) -> Result<(), quinn::WriteError> {
        let mut batch = Vec::new();
        while poll_fn(|cx| self.poll_filled(&mut batch, cx)).await {
            if more() {
                // When one read wakes many tasks, the first of them wakes this task, which would
                // run before the rest. Yield to let them append, so that all messages go out in one
                // batch.
                tokio::task::yield_now().await;
            }
            self.take(&mut batch);
            tokio::select! {
                biased;
                written = stream.write_all(&batch) => written?,
                () = self.overflowed.cancelled() => return Ok(()),
            }
            batch.clear();
        }
        finish(stream).await
    }

    /// Resolves to `true` when there is data to write, and to `false` when the lane is empty and
    /// closed. While pending, stores the allocation of `batch` for reuse.
    fn poll_filled(&self, batch: &mut Vec<u8>, cx: &Context<'_>) -> Poll<bool> {
        let mut buffer = self.buffer.lock();
        if !buffer.bytes.is_empty() {
            return Poll::Ready(true);
        }
        if batch.capacity() > 0 {
            buffer.spare = std::mem::take(batch);
        }
        if buffer.closed {
            return Poll::Ready(false);
        }
        match &mut buffer.writer {
            Some(writer) => writer.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// Moves the buffered bytes into the empty `batch`.
    fn take(&self, batch: &mut Vec<u8>) {
        let mut buffer = self.buffer.lock();
        if batch.capacity() == 0 {
            *batch = std::mem::take(&mut buffer.spare);
        }
        std::mem::swap(&mut buffer.bytes, batch);
        buffer.longest = buffer.longest.max(batch.len());
        if batch.len() >= limits::LANE_HIGH_WATER && !buffer.closed {
            self.crowded.store(false, Ordering::Relaxed);
            drop(buffer);
            self.emptied.notify_waiters();
        }
    }
}

/// Finishes the stream and waits until the peer has received all of it, because closing the
/// connection immediately would discard data in flight.
async fn finish(mut stream: quinn::SendStream) -> Result<(), quinn::WriteError> {
    if stream.finish().is_ok() {
        // After the timeout, close anyway.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, stream.stopped()).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    #[tokio::test]
    async fn full_lane_makes_callers_wait_until_it_is_closed() {
        let lane = Arc::new(LaneSender::with_initial_bytes(Vec::new()));
        assert_eq!(lane.ready().await, Ok(()));
        let body = vec![0; limits::LANE_HIGH_WATER].into();
        lane.push(&Message::Record(body)).unwrap();
        let waiting = tokio::spawn({
            let lane = lane.clone();
            async move { lane.ready().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        lane.close();
        assert_eq!(waiting.await.unwrap(), Err(LaneClosed));
        assert_eq!(lane.push(&Message::Goodbye), Err(LaneClosed));
    }

    #[test]
    fn push_wakes_the_writer_only_while_it_waits() {
        #[derive(Default)]
        struct WakeCounter(AtomicUsize);
        impl Wake for WakeCounter {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let (lane, woken) =
            (LaneSender::with_initial_bytes(Vec::new()), Arc::<WakeCounter>::default());
        let (waker, mut batch) = (woken.clone().into(), Vec::new());
        let mut poll = || lane.poll_filled(&mut batch, &Context::from_waker(&waker));
        assert!(poll().is_pending());
        lane.push(&Message::Goodbye).unwrap();
        lane.push(&Message::Goodbye).unwrap();
        assert_eq!((woken.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(true)));
        lane.take(&mut Vec::new());
        assert!(poll().is_pending());
        lane.writes_next();
        lane.push(&Message::Goodbye).unwrap();
        assert_eq!((woken.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(true)));
        lane.take(&mut Vec::new());
        assert!(poll().is_pending());
        lane.close();
        assert_eq!((woken.0.load(Ordering::Relaxed), poll()), (2, Poll::Ready(false)));
    }

    #[test]
    fn full_lane_has_capacity_again_when_its_batch_is_taken() {
        let lane = LaneSender::with_initial_bytes(Vec::new());
        assert!(lane.has_room());
        lane.push(&Message::Record(vec![0; limits::LANE_HIGH_WATER].into())).unwrap();
        assert!(!lane.has_room());
        lane.take(&mut Vec::new());
        assert!(lane.has_room());
        lane.close();
        assert!(!lane.has_room());
    }

    #[test]
    fn lane_frees_capacity_that_it_does_not_need() {
        let lane = LaneSender::with_initial_bytes(Vec::new());
        let room = || {
            let buffer = lane.buffer.lock();
            (buffer.bytes.capacity(), buffer.spare.capacity())
        };
        *lane.buffer.lock() = LaneBuffer {
            bytes: Vec::with_capacity(64 << 10),
            spare: Vec::with_capacity(MIN_CAPACITY / 2),
            longest: 20 << 10,
            ..LaneBuffer::default()
        };
        lane.trim();
        assert!(room().0 >= 64 << 10, "capacity used since the last trim is kept");
        lane.trim();
        assert!(room().0 + room().1 <= 2 * MIN_CAPACITY);
        lane.push(&Message::Record(vec![0; 4 << 10].into())).unwrap();
        lane.trim();
        assert!(room().0 >= 4 << 10, "queued bytes are kept");
    }

    #[test]
    fn lane_is_closed_at_its_capacity_when_the_peer_does_not_read() {
        let lane = LaneSender::with_initial_bytes(Vec::new());
        let message = Message::Record(vec![0; limits::LANE_CAPACITY / 4].into());
        let pushed = (0..5).take_while(|_| lane.push(&message).is_ok()).count();
        assert_eq!(pushed, 3);
        assert_eq!(lane.push(&Message::Goodbye), Err(LaneClosed));
    }
}
