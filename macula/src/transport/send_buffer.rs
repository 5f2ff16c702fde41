//! Fair access to the send buffer that all streams of a QUIC connection share.
//!
//! When a full buffer gets space, quinn wakes all blocked writers, and the first takes all of it.
//! Some writers are never first. Blocked writers therefore take turns here: the lane has every
//! other turn, and the other streams share the rest in round robin.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quinn::{SendStream, WriteError};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// How often a writer tries out of turn, because the turn may be with a call that is not polled.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// quinn frees a chunk's space only when all of it is acknowledged, so longer chunks are split.
pub(super) const MAX_CHUNK: usize = 96 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) enum StreamKind {
    Lane,
    Dedicated,
}

/// Relies on the FIFO order of tokio's mutex.
#[derive(Debug, Default)]
pub(super) struct SendBuffer {
    write_lock: Mutex<()>,
    /// Held by the one dedicated stream that has or awaits `write_lock`.
    dedicated: Mutex<()>,
}

impl SendBuffer {
    /// Writes all chunks to a dedicated stream.
    pub(super) async fn write_all(
        &self,
        stream: &mut SendStream,
        chunks: &mut [Bytes],
    ) -> Result<(), WriteError> {
        let mut split = split_long(chunks);
        let mut chunks = split.as_deref_mut().unwrap_or(chunks);
        while !chunks.is_empty() {
            let write = |cx: &mut Context<'_>| pin!(stream.write_chunks(chunks)).poll(cx);
            let written = self.write(StreamKind::Dedicated, write).await?;
            chunks = &mut chunks[written.chunks..];
        }
        Ok(())
    }

    /// Makes one write: immediately if the buffer has space, and otherwise in turn.
    pub(super) async fn write<T>(
        &self,
        kind: StreamKind,
        mut write: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> T {
        if let Poll::Ready(written) = poll_fn(|cx| Poll::Ready(write(cx))).await {
            return written;
        }
        // Boxed, because few connections ever fill their buffer.
        Box::pin(self.write_queued(kind, write)).await
    }

    async fn write_queued<T>(
        &self,
        kind: StreamKind,
        mut write: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> T {
        let mut write_lock = pin!(async {
            let dedicated = match kind {
                StreamKind::Lane => None,
                StreamKind::Dedicated => Some(self.dedicated.lock().await),
            };
            (self.write_lock.lock().await, dedicated)
        });
        loop {
            if let Ok(_guards) = timeout(RETRY_INTERVAL, &mut write_lock).await {
                return poll_fn(write).await;
            }
            if let Poll::Ready(written) = poll_fn(|cx| Poll::Ready(write(cx))).await {
                return written;
            }
        }
    }
}

/// Splits the chunks at [`MAX_CHUNK`] without copying. Returns `None` if none is longer.
pub(super) fn split_long(chunks: &[Bytes]) -> Option<Vec<Bytes>> {
    let parts =
        chunks.iter().flat_map(|chunk| chunk.chunks(MAX_CHUNK).map(|part| chunk.slice_ref(part)));
    chunks.iter().any(|chunk| chunk.len() > MAX_CHUNK).then(|| parts.collect())
}
