//! Multiplexes calls on one byte stream, in frames with a length, an id and a payload. Callers
//! append to a batch that one task writes; another task reads the replies and completes the calls.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use harness::Failure;
use tokio::sync::{Notify, oneshot};

/// The size of the length and the id.
const HEADER: usize = 12;
/// Payloads of at least this size are written without being copied into the batch.
const LARGE: usize = 4 << 10;

/// The sending half.
pub trait Sink: Send + 'static {
    /// Writes the whole batch and clears it.
    fn write(&mut self, batch: &mut Batch) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The receiving half.
pub trait Source: Send + 'static {
    /// Returns the available bytes; `None` at the end of the stream.
    fn read(&mut self) -> impl Future<Output = Result<Option<Bytes>, Failure>> + Send;
}

/// Frames that are written together.
#[derive(Debug, Default)]
pub struct Batch {
    /// Frames before `tail`, in order.
    pub whole: Vec<Bytes>,
    /// Small frames at the end.
    pub tail: BytesMut,
}

impl Batch {
    fn push(&mut self, id: u64, payload: Bytes) {
        self.tail.put_u32_le(payload.len() as u32);
        self.tail.put_u64_le(id);
        if payload.len() < LARGE {
            self.tail.extend_from_slice(&payload);
        } else {
            self.whole.push(self.tail.split().freeze());
            self.whole.push(payload);
        }
    }

    fn is_empty(&self) -> bool {
        self.whole.is_empty() && self.tail.is_empty()
    }

    /// Returns all frames as a list of buffers, or `None` if the batch has no large frames.
    pub fn parts(&mut self) -> Option<&mut Vec<Bytes>> {
        if self.whole.is_empty() {
            return None;
        }
        if !self.tail.is_empty() {
            self.whole.push(self.tail.split().freeze());
        }
        Some(&mut self.whole)
    }
}

/// Received bytes, from which frames are split off.
#[derive(Debug, Default)]
struct ReadBuffer {
    /// The most recently read bytes. Most frames lie entirely within them.
    latest: Bytes,
    /// The beginning of a frame that continues in `latest`.
    partial: BytesMut,
}

impl ReadBuffer {
    fn push(&mut self, bytes: Bytes) {
        if !self.latest.is_empty() {
            self.partial.extend_from_slice(&self.latest);
        }
        self.latest = bytes;
    }

    /// The next complete frame.
    fn next(&mut self) -> Option<(u64, Bytes)> {
        if self.partial.is_empty() {
            let length = frame_length(&self.latest)?;
            if self.latest.len() < length {
                self.begin(length);
                return None;
            }
            return Some(parse(self.latest.split_to(length)));
        }
        let missing = HEADER.saturating_sub(self.partial.len());
        self.take(missing);
        let length = frame_length(&self.partial)?;
        self.partial.reserve(length.saturating_sub(self.partial.len()));
        self.take(length - self.partial.len());
        (self.partial.len() == length).then(|| parse(self.partial.split().freeze()))
    }

    fn begin(&mut self, length: usize) {
        self.partial.reserve(length);
        self.partial.extend_from_slice(&std::mem::take(&mut self.latest));
    }

    fn take(&mut self, most: usize) {
        let taken = self.latest.split_to(most.min(self.latest.len()));
        self.partial.extend_from_slice(&taken);
    }
}

fn frame_length(bytes: &[u8]) -> Option<usize> {
    let payload = u32::from_le_bytes(*bytes.first_chunk::<4>()?);
    (bytes.len() >= HEADER).then_some(HEADER + payload as usize)
}

fn parse(mut frame: Bytes) -> (u64, Bytes) {
    frame.advance(4);
    (frame.get_u64_le(), frame)
}

/// Echoes all payloads. The frames of one read are written as one batch.
///
/// # Errors
/// The stream fails.
pub async fn answer(mut sink: impl Sink, mut source: impl Source) -> Result<(), Failure> {
    let (mut received, mut replies) = (ReadBuffer::default(), Batch::default());
    while let Some(bytes) = source.read().await? {
        received.push(bytes);
        while let Some((id, payload)) = received.next() {
            replies.push(id, payload);
        }
        if !replies.is_empty() {
            sink.write(&mut replies).await?;
        }
    }
    Ok(())
}

/// The client side of the stream.
#[derive(Clone)]
pub struct Caller(Arc<Shared>);

#[derive(Default)]
struct Shared {
    out: Mutex<Batch>,
    filled: Notify,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    last: u64,
    calls: HashMap<u64, oneshot::Sender<Bytes>>,
}

impl Caller {
    /// Spawns the tasks that read and write the stream. The reader exits when the stream closes or
    /// fails. The writer exits only when a write fails.
    pub fn new(sink: impl Sink, source: impl Source) -> Self {
        let shared = Arc::new(Shared::default());
        tokio::spawn(write(shared.clone(), sink));
        tokio::spawn(read(shared.clone(), source));
        Self(shared)
    }

    /// Makes one call.
    ///
    /// # Errors
    /// The stream closes or fails while the call is pending. A call that starts after that hangs.
    pub async fn call(&self, payload: Bytes) -> Result<Bytes, Failure> {
        let (reply, answer) = oneshot::channel();
        let id = {
            let mut waiting = lock(&self.0.waiting);
            waiting.last += 1;
            let id = waiting.last;
            waiting.calls.insert(id, reply);
            id
        };
        lock(&self.0.out).push(id, payload);
        self.0.filled.notify_one();
        Ok(answer.await?)
    }
}

async fn write(shared: Arc<Shared>, mut sink: impl Sink) -> Result<(), Failure> {
    let mut batch = Batch::default();
    loop {
        std::mem::swap(&mut *lock(&shared.out), &mut batch);
        if batch.is_empty() {
            shared.filled.notified().await;
        } else {
            sink.write(&mut batch).await?;
        }
    }
}

async fn read(shared: Arc<Shared>, mut source: impl Source) -> Result<(), Failure> {
    let mut received = ReadBuffer::default();
    while let Ok(Some(bytes)) = source.read().await {
        received.push(bytes);
        let mut waiting = lock(&shared.waiting);
        while let Some((id, payload)) = received.next() {
            if let Some(reply) = waiting.calls.remove(&id) {
                let _ = reply.send(payload);
            }
        }
    }
    // Pending calls fail, since no response can arrive.
    lock(&shared.waiting).calls.clear();
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_reassembled_from_chunks_of_any_size() {
        let mut batch = Batch::default();
        let payloads = [0, 1, 64, 5000, 3].map(|length| Bytes::from(vec![length as u8; length]));
        for (id, payload) in payloads.iter().enumerate() {
            batch.push(id as u64, payload.clone());
        }
        let all = batch.parts().unwrap().concat();
        for piece in [1, 7, 12, 13, 64, 1000, all.len()] {
            let (mut received, mut seen) = (ReadBuffer::default(), Vec::new());
            for part in all.chunks(piece) {
                received.push(Bytes::copy_from_slice(part));
                while let Some((id, payload)) = received.next() {
                    assert_eq!(id, seen.len() as u64);
                    seen.push(payload);
                }
            }
            assert_eq!(seen, payloads, "in chunks of {piece}");
        }
    }
}
