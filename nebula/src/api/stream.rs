//! Streaming arguments and replies.
//!
//! ```
//! use bytes::Bytes;
//! use nebula::prelude::*;
//! # #[derive(serde::Deserialize, serde::Serialize)] pub struct Line;
//! # #[derive(serde::Deserialize, serde::Serialize)] pub struct FileError;
//!
//! #[service(global)]
//! pub trait Files {
//!     #[api]
//!     async fn tail(&self, from: u64) -> impl Stream<Item = Line>;
//!     #[api]
//!     async fn read(&self, path: String) -> Result<impl Stream<Item = Bytes>, FileError>;
//!     #[api]
//!     async fn write(&self, path: String, body: Incoming<Bytes>) -> Result<u64, FileError>;
//! }
//! ```
//!
//! The caller of `tail` gets a [`Streaming`], and the caller of `write` passes any [`Stream`], such
//! as a [`file()`]. See [Streams](crate::guide::streams) for details.
//!
//! # Signatures
//!
//! | in the contract | on the caller's side |
//! |---|---|
//! | `-> impl Stream<Item = T>` | `Streaming<T>`, whose items are `Result<T, CallError>` |
//! | `-> Result<impl Stream<Item = T>, E>` | the same, or `CallError::App(E)` from `.await` |
//! | `-> impl Stream<Item = Result<T, F>>`, optionally inside a `Result` | `Streaming<T, F>`, which continues after a `CallError::App(F)` item |
//! | `body: Incoming<T>`, at most one per method | any stream of `T` or of `Result<T, error>` |
//!
//! A handler can forward its `Incoming` to another call, or return the [`Streaming`] of another
//! call, whose items are then `Result`s. To return one of several stream types, call `.boxed()` on
//! each. To stream from a channel, use `ReceiverStream` of `tokio-stream`. If an input stream
//! fails, the call fails with `CallError::Protocol`. A channel ends normally even if its sender has
//! panicked, so prefer a [`pipe`] for bytes.
//!
//! In a local call, items are not serialized, and the handler runs only while its stream is polled.
//! But a bidirectional handler moves to a task once it has returned its stream. It then loses the
//! caller's task-locals, and may be 64 items ahead of its reader. Beyond such buffers, unread
//! output blocks any handler, so a caller that expects much output must write and read
//! concurrently.
//!
//! # Timeouts
//!
//! | phase | timeout |
//! |---|---|
//! | until the method reads its input, or has opened its stream | the call's timeout |
//! | while the method waits for the first input item | the call's timeout, and `idle`. If only `idle` is set, it replaces the default timeout |
//! | while items are flowing | none |
//! | while waiting for any other item | `idle`; if unset, none as long as both nodes are alive |
//! | before the reply, while the method is not reading its input | `idle`; if unset, none |
//! | from the last input item until the method replies or opens its stream | the call's timeout, restarted |
//!
//! Until the method replies or opens its stream, `idle` applies to the input, and then to both
//! directions together. Input to another node counts when it is sent, so it hides a stuck handler
//! until the stream's buffer is full. With `#[api(idle = "..")]`, the server also cancels a method
//! that stops reading its input before it has replied, after that time or one hour, whichever is
//! longer.
//!
//! When a service or its node stops, a stream has the whole grace period to finish, however idle it
//! is. It is then aborted, and the stop fails. An endless stream should therefore end when
//! [`Context::closing`](crate::Context::closing) resolves.
//!
//! # Limits
//!
//! Two nodes share 512 streams, but a method that declares `max_concurrent`, itself or through its
//! service, can have that many. Above 7,000, raise `Limits::max_calls_per_peer` on the server too.
//! A leaf can open no more than its hub's `Limits::leaf_calls_per_second`, which is 200 by default.
//! Through a bridge, a method gets eight ninths of `Quota::calls` (`--max-calls`), which is 911
//! streams by default.
//!
//! An open stream takes about 2 KiB on the caller and 5 KiB on the server, and one that is not read
//! also holds its items. Declaring a limit costs no memory. A connection keeps the tables that its
//! peak needed: after 5,000 concurrent streams, 1.1 MiB on both nodes together.
//!
//! A node that shuts down waits 90 % of its grace period for an unresponsive peer, and then aborts
//! that peer's streams and unsent replies. That does not fail the shutdown.

mod adapters;

use std::io::{self, SeekFrom};
use std::path::Path;

pub use futures_util::stream::{
    Stream, StreamExt, TryStreamExt, empty, iter, once, pending, unfold,
};
use tokio::fs::File;
use tokio::io::AsyncSeekExt as _;
use tokio_util::io::ReaderStream;

pub use self::adapters::{ByteWriter, from_reader, pipe};
pub use crate::call::streams::streaming::Streaming;
pub use crate::contract::payload::streams::incoming::{Incoming, InputItem, InputStream};

/// File chunk size in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// Beyond the end of any file, but far enough from `i64::MAX` that a read there does not overflow.
const MAX_FILE_OFFSET: u64 = 1 << 62;

/// Opens a file as a stream of chunks of up to 64 KiB:
///
/// ```
/// # use bytes::Bytes;
/// # use nebula::prelude::*;
/// # #[service(global)]
/// # trait Files { #[api] async fn write(&self, path: String, body: Incoming<Bytes>) -> u64; }
/// # async fn example(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
/// let files = FilesClient::new(node);
/// let size = files.write("a.iso".into(), nebula::stream::file("a.iso").await?).await?;
/// # Ok(())
/// # }
/// ```
///
/// A read error fails the call, and the caller gets the reason.
///
/// # Errors
///
/// The file cannot be opened.
///
/// # Cancel safety
///
/// This method is cancel safe, and so is reading the stream.
pub async fn file(path: impl AsRef<Path>) -> io::Result<ReaderStream<File>> {
    file_from(path, 0).await
}

/// Like [`file()`], but starts at this byte offset, to resume an earlier stream. The stream is
/// empty if the offset is past the end of the file.
///
/// This method is cancel safe.
///
/// # Errors
///
/// The file cannot be opened.
pub async fn file_from(path: impl AsRef<Path>, first_byte: u64) -> io::Result<ReaderStream<File>> {
    let mut file = File::open(path).await?;
    if first_byte > 0 {
        match file.seek(SeekFrom::Start(first_byte.min(MAX_FILE_OFFSET))).await {
            // The offset is beyond the largest file that the file system supports.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                file.seek(SeekFrom::End(0)).await?
            }
            position => position?,
        };
    }
    Ok(ReaderStream::with_capacity(file, CHUNK_BYTES))
}
