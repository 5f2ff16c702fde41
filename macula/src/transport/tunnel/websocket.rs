//! A tunnel inside a WebSocket (RFC 6455), for ingresses that forward no other upgrade.
//!
//! The binary messages together form the same byte stream that the `macula/1` upgrade carries.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::io::{self, Cursor, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Error, Message};
use tokio_tungstenite::{WebSocketStream, accept_async_with_config, client_async_with_config};

use super::stream::ByteStream;
use super::{TunnelId, http};
use crate::limits::MAX_WEBSOCKET_MESSAGE_BYTES;
use crate::wire_keys::TUNNEL_ID_HEADER;

/// Maximum size of a sent message, so that it fits into one TLS record with its header.
const MAX_SENT_BYTES: usize = 16_000;

fn config() -> Option<WebSocketConfig> {
    let config = WebSocketConfig::default().read_buffer_size(4 << 10).write_buffer_size(0);
    // The write limit bounds the pongs for a peer that pings without reading.
    let config = config.max_write_buffer_size(MAX_WEBSOCKET_MESSAGE_BYTES);
    Some(
        config
            .max_message_size(Some(MAX_WEBSOCKET_MESSAGE_BYTES))
            .max_frame_size(Some(MAX_WEBSOCKET_MESSAGE_BYTES)),
    )
}

/// Performs the client's handshake.
pub(super) async fn connect(
    stream: Box<dyn ByteStream>,
    authority: &str,
    id: TunnelId,
) -> io::Result<Box<dyn ByteStream>> {
    // Some ingresses compare the `Host` header with their routes literally.
    let authority = authority.trim_suffix(":443");
    let uri = format!("wss://{authority}{}", http::PATH).parse().map_err(io::Error::other)?;
    let request =
        ClientRequestBuilder::new(uri).with_header(TUNNEL_ID_HEADER, format!("{:032x}", id.0));
    match client_async_with_config(request, stream, config()).await {
        Ok((socket, _)) => Ok(Box::new(MessageStream { socket, unread: Bytes::new() })),
        Err(Error::Http(response)) => Err(http::upgrade_error(response.status().as_u16())),
        Err(error) => Err(io_error(error)),
    }
}

/// Performs the server's handshake. `head` is the request, which has been read from `stream`.
pub(super) async fn accept(
    stream: Box<dyn ByteStream>,
    head: String,
) -> io::Result<Box<dyn ByteStream>> {
    // tungstenite reads the request itself, so put it back in front of the stream.
    let (reader, writer) = tokio::io::split(stream);
    let stream: Box<dyn ByteStream> =
        Box::new(tokio::io::join(Cursor::new(head).chain(reader), writer));
    let socket = accept_async_with_config(stream, config()).await.map_err(io_error)?;
    Ok(Box::new(MessageStream { socket, unread: Bytes::new() }))
}

fn io_error(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        error => io::Error::other(error),
    }
}

/// A byte stream over binary messages.
struct MessageStream {
    socket: WebSocketStream<Box<dyn ByteStream>>,
    /// The remainder of the last message.
    unread: Bytes,
}

impl AsyncRead for MessageStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.socket.poll_next_unpin(cx)).transpose().map_err(io_error)? {
                Some(Message::Binary(bytes)) => self.unread = bytes,
                None | Some(Message::Close(_)) => return Poll::Ready(Ok(())),
                Some(Message::Text(_)) => return Poll::Ready(Err(ErrorKind::InvalidData.into())),
                // The library answers pings.
                Some(_) => {}
            }
        }
        let len = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MessageStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.socket.poll_ready_unpin(cx)).map_err(io_error)?;
        let bytes = bytes.get(..MAX_SENT_BYTES).unwrap_or(bytes);
        let message = Message::Binary(Bytes::copy_from_slice(bytes));
        self.socket.start_send_unpin(message).map_err(io_error)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_flush_unpin(cx).map_err(io_error)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_close_unpin(cx).map_err(io_error)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio_tungstenite::client_async;

    use super::*;

    async fn serve(mut stream: Box<dyn ByteStream>) -> Box<dyn ByteStream> {
        let head = http::read_head(&mut stream).await.unwrap();
        assert!(http::is_websocket(&head));
        accept(stream, head).await.unwrap()
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_under_backpressure() {
        let (near, far) = duplex(1000);
        let client = connect(Box::new(near), "[::1]:443", TunnelId(7));
        let (client, mut server) = tokio::join!(client, serve(Box::new(far)));
        let (mut client, sent) = (client.unwrap(), Vec::from_iter((0..300_000).map(|n| n as u8)));
        let send = async {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        let ((), read) = tokio::join!(send, server.read_to_end(&mut received));
        assert!(read.is_ok() && received == sent);
    }

    #[tokio::test]
    async fn pings_are_skipped_and_text_and_oversized_messages_are_rejected() {
        for bad in
            [Message::text("hello"), Message::binary(vec![1; MAX_WEBSOCKET_MESSAGE_BYTES + 1])]
        {
            let (near, far) = duplex(2 * MAX_WEBSOCKET_MESSAGE_BYTES);
            let client = client_async("ws://relay/macula", near);
            let (client, mut server) = tokio::join!(client, serve(Box::new(far)));
            let (mut client, _) = client.unwrap();
            let empty = Message::binary(Bytes::new());
            for message in [Message::Ping(Bytes::new()), empty, Message::binary(vec![7]), bad] {
                client.send(message).await.unwrap();
            }
            assert_eq!(server.read_u8().await.unwrap(), 7);
            assert_ne!(server.read_u8().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        }
    }
}
