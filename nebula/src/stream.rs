//! Streams of items, which methods take and return.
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
//! The caller of `tail` gets a [`Streaming`], and that of `write` passes any [`Stream`], such as a
//! [`file()`]. The page [Streams](crate::guide::streams) has the rest.

use std::io::{self, SeekFrom};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
pub use futures_util::stream::{
    Stream, StreamExt, TryStreamExt, empty, iter, once, pending, unfold,
};
use tokio::fs::File;
use tokio::io::AsyncSeekExt as _;
use tokio_util::io::ReaderStream;

pub use crate::client::streams::streaming::Streaming;
pub use crate::payload::streams::incoming::{Incoming, InputItem, InputStream};

/// The length of the pieces of a file, in bytes.
const FILE_PIECE: usize = 64 << 10;

/// Opens a file, to be sent in pieces of up to 64 KiB:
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
/// An error while it is read ends the call, whose caller gets the reason.
///
/// # Errors
///
/// The file cannot be opened.
pub async fn file(path: impl AsRef<Path>) -> io::Result<FileStream> {
    file_from(path, 0).await
}

/// Like [`file()`], from this byte on: to go on where an earlier stream has stopped. Beyond the end of
/// the file there is nothing.
///
/// # Errors
///
/// The file cannot be opened.
pub async fn file_from(path: impl AsRef<Path>, first_byte: u64) -> io::Result<FileStream> {
    let mut file = File::open(path).await?;
    if first_byte > 0 {
        file.seek(SeekFrom::Start(first_byte)).await?;
    }
    Ok(FileStream(ReaderStream::with_capacity(file, FILE_PIECE)))
}

/// The content of a file: see [`file()`].
#[derive(Debug)]
pub struct FileStream(ReaderStream<File>);

impl Stream for FileStream {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(task)
    }
}
