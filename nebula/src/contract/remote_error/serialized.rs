//! The wire format of a [`RemoteError`]. The chain is a flat list, so its length does not count
//! against the nesting limit.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::borrow::Cow;
use std::io::ErrorKind;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ChainEntry, RemoteError};
use crate::contract::status::withheld::is_public_reply;
use crate::contract::status::{IntoStatus as _, Status};

#[derive(Deserialize, Serialize)]
#[serde(rename = "RemoteError")]
struct Serialized<'e> {
    message: Cow<'e, str>,
    io_kind: Option<Cow<'e, str>>,
    #[serde(with = "crate::status::optional")]
    status: Option<Status>,
    causes: Vec<Cause<'e>>,
}

#[derive(Deserialize, Serialize)]
struct Cause<'e> {
    message: Cow<'e, str>,
    io_kind: Option<Cow<'e, str>>,
}

impl<'e> Cause<'e> {
    fn new(error: &'e RemoteError) -> Self {
        let io_kind = error.io_kind().map(|kind| kind_name(kind).into());
        Self { message: error.0.message.as_str().into(), io_kind }
    }

    fn into_entry(self) -> ChainEntry {
        let io_kind = self.io_kind.as_deref().map(parse_kind);
        ChainEntry { message: self.message.into_owned(), io_kind, ..ChainEntry::default() }
    }
}

/// In a reply for a client of the gateway, only the public status is written.
impl Serialize for RemoteError {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let serialized = if is_public_reply() {
            let status = self.0.public.get_or_init(|| self.public());
            let message = status.message().into();
            let status = Some(status.clone());
            Serialized { message, io_kind: None, status, causes: Vec::new() }
        } else {
            let Cause { message, io_kind } = Cause::new(self);
            let causes = self.causes().map(Cause::new).collect();
            Serialized { message, io_kind, status: self.0.status.clone(), causes }
        };
        serialized.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for RemoteError {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Serialized { message, io_kind, status, causes } =
            Serialized::deserialize(deserializer)?;
        let first = ChainEntry { status, ..Cause { message, io_kind }.into_entry() };
        Ok(Self::from_chain(first, causes.into_iter().map(Cause::into_entry)))
    }
}

// Kinds are sent by name, because their numbers differ between versions of Rust.
macro_rules! io_kinds {
    ($($kind:ident)*) => {
        fn kind_name(kind: ErrorKind) -> &'static str {
            match kind {
                $(ErrorKind::$kind => stringify!($kind),)*
                _ => "Other",
            }
        }

        fn parse_kind(name: &str) -> ErrorKind {
            match name {
                $(stringify!($kind) => ErrorKind::$kind,)*
                _ => ErrorKind::Other,
            }
        }
    };
}

io_kinds! {
    AddrInUse AddrNotAvailable AlreadyExists ArgumentListTooLong BrokenPipe ConnectionAborted
    ConnectionRefused ConnectionReset CrossesDevices Deadlock DirectoryNotEmpty ExecutableFileBusy
    FileTooLarge HostUnreachable Interrupted InvalidData InvalidFilename InvalidInput IsADirectory
    NetworkDown NetworkUnreachable NotADirectory NotConnected NotFound NotSeekable OutOfMemory
    PermissionDenied QuotaExceeded ReadOnlyFilesystem ResourceBusy StaleNetworkFileHandle
    StorageFull TimedOut TooManyLinks UnexpectedEof Unsupported WouldBlock WriteZero
}
