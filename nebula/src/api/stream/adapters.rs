//! Adapters between streams of [`Bytes`] and tokio's I/O traits.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt, TryStreamExt, unfold};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::sync::PollSender;

use super::{CHUNK_BYTES, Incoming, Streaming};
use crate::call::error::CallError;

/// Reads `reader` in chunks of up to 64 KiB, to pass as an [`Incoming<Bytes>`] or to return from a
/// method. An error of the reader fails the stream. Reading the stream is cancel safe.
///
/// ```
/// # #[nebula::service(global)] trait Logs { #[api] async fn ship(&self, lines: nebula::stream::Incoming<bytes::Bytes>); }
/// # async fn example(logs: LogsClient, socket: tokio::net::TcpStream) -> nebula::Result<()> {
/// logs.ship(nebula::stream::from_reader(socket)).await?;
/// # Ok(()) }
/// ```
pub fn from_reader<R: AsyncRead>(reader: R) -> impl Stream<Item = io::Result<Bytes>> + use<R> {
    ReaderStream::with_capacity(reader, CHUNK_BYTES)
}

/// Returns a writer, and the stream of what is written to it. A write waits while the stream is
/// two chunks behind.
///
/// The stream ends when the writer is [shut down](tokio::io::AsyncWriteExt::shutdown). If the
/// writer is dropped before that, the stream fails, so that no reader takes a part for the whole.
///
/// ```
/// use tokio::io::AsyncWriteExt;
///
/// # #[nebula::service(global)] trait Logs { #[api] async fn ship(&self, lines: nebula::stream::Incoming<bytes::Bytes>); }
/// # async fn example(logs: LogsClient) -> nebula::Result<()> {
/// let (mut writer, lines) = nebula::stream::pipe();
/// let write = async move {
///     writer.write_all(b"started\n").await?;
///     writer.shutdown().await
/// };
/// let (written, shipped) = tokio::join!(write, logs.ship(lines));
/// shipped?;
/// written?;
/// # Ok(()) }
/// ```
pub fn pipe() -> (ByteWriter, impl Stream<Item = io::Result<Bytes>> + Send + Unpin + 'static) {
    let (sender, receiver) = mpsc::channel(2);
    let chunks = unfold(Some(receiver), async |receiver: Option<mpsc::Receiver<_>>| {
        let mut receiver = receiver?;
        let Some(chunk) = receiver.recv().await else {
            let reason = "the writer was dropped without `shutdown()`";
            return Some((Err(io::Error::new(io::ErrorKind::UnexpectedEof, reason)), None));
        };
        Some((Ok(chunk?), Some(receiver)))
    });
    (ByteWriter { sender: PollSender::new(sender), is_shut_down: false }, chunks.boxed())
}

/// The writing end of a [`pipe`]. Each write becomes an item of up to 64 KiB, so wrap it in a
/// [`BufWriter`](tokio::io::BufWriter) for many small writes.
///
/// Writes fail with [`BrokenPipe`](io::ErrorKind::BrokenPipe) once the stream is dropped. A write
/// that succeeds is not yet delivered: the result of the call says that.
#[derive(Debug)]
pub struct ByteWriter {
    /// `None` marks the end.
    sender: PollSender<Option<Bytes>>,
    is_shut_down: bool,
}

impl ByteWriter {
    fn poll_send(&mut self, cx: &mut Context<'_>, chunk: Option<&[u8]>) -> Poll<io::Result<()>> {
        let sent = ready!(self.sender.poll_reserve(cx))
            .and_then(|()| self.sender.send_item(chunk.map(Bytes::copy_from_slice)));
        Poll::Ready(sent.map_err(|_| io::ErrorKind::BrokenPipe.into()))
    }
}

impl AsyncWrite for ByteWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let chunk = bytes.get(..CHUNK_BYTES).unwrap_or(bytes);
        self.poll_send(cx, Some(chunk)).map_ok(|()| chunk.len())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            ready!(self.poll_send(cx, None))?;
            self.is_shut_down = true;
            self.sender.close();
        }
        Poll::Ready(Ok(()))
    }
}

/// Reads `chunks` as bytes. An error is repeated forever, because `StreamReader` would report an end
/// of file after it.
fn chunk_reader(
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes> {
    let chunks = chunks.flat_map(|chunk| {
        let repeated = chunk.as_ref().err().map(|error| (error.kind(), error.to_string()));
        let again = move || repeated.clone().map(|(kind, why)| Err(io::Error::new(kind, why)));
        futures_util::stream::iter([chunk].into_iter().chain(std::iter::from_fn(again)))
    });
    StreamReader::new(chunks.boxed())
}

impl Incoming<Bytes> {
    /// Reads the input as bytes. An aborted upload is an error, as in [`try_next`](Self::try_next).
    ///
    /// End of file means that the stream is complete. Once it has failed, every read fails.
    ///
    /// ```
    /// # use {bytes::Bytes, nebula::stream::Incoming};
    /// async fn save(body: Incoming<Bytes>, file: &mut tokio::fs::File) -> std::io::Result<u64> {
    ///     tokio::io::copy(&mut body.into_reader(), file).await
    /// }
    /// ```
    pub fn into_reader(self) -> impl AsyncBufRead + Send + Unpin {
        chunk_reader(unfold(self, async |mut body| {
            Some((body.try_next().await.transpose()?, body))
        }))
    }
}

impl<E: Send + 'static> Streaming<Bytes, E>
where
    io::Error: From<CallError<E>>,
{
    /// Reads the reply as bytes. The stream's items must be `Bytes` or `io::Result<Bytes>`.
    ///
    /// End of file means that the stream is complete. Once it has failed, every read fails.
    ///
    /// ```
    /// # use {bytes::Bytes, nebula::stream::Streaming};
    /// async fn save(body: Streaming<Bytes>, file: &mut tokio::fs::File) -> std::io::Result<u64> {
    ///     tokio::io::copy(&mut body.into_reader(), file).await
    /// }
    /// ```
    pub fn into_reader(self) -> impl AsyncBufRead + Send + Unpin {
        chunk_reader(self.map_err(io::Error::from))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_pass_through_all_adapters() {
        let sent = Vec::from_iter((0..300_000_u32).map(|at| at.to_le_bytes()[1]));
        let (mut writer, chunks) = pipe();
        let chunks = from_reader(Incoming::<Bytes>::new(chunks).into_reader());
        let mut reader = Incoming::<Bytes>::new(chunks).into_reader();
        let write = async {
            writer.write_all(&sent).await?;
            writer.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(write, reader.read_to_end(&mut received)).unwrap();
        assert_eq!(received, sent);
        writer.shutdown().await.unwrap();
        assert_eq!(writer.write(b"late").await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[tokio::test]
    async fn dropped_writer_is_never_an_end_of_file() {
        let (mut writer, chunks) = pipe();
        writer.write_all(b"half").await.unwrap();
        drop(writer);
        let mut reader = chunk_reader(chunks);
        let mut received = Vec::new();
        for _ in 0..2 {
            let error = reader.read_to_end(&mut received).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
        assert_eq!(received, b"half");
    }
}
