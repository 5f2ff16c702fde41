use std::io;
use std::net::SocketAddr;

use nebula_util::text::Safe;

use crate::directory::RecordError;
use crate::identity::{CookieError, KeyError, RealmNameError};
use crate::join::{LocalError, SeedError};
use crate::trust::TrustError;
use crate::trust::files::sources::SourceError;

/// An error starting a node. No part of the node is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node is a hub or a leaf, but fleets are not compiled.
    #[error("a hub or a leaf needs the Cargo feature `fleets` of macula")]
    NeedsFleets,
    /// The listen address is in use or not local.
    #[error("cannot listen on {addr}: {source}; choose another address, or port 0 for any")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The underlying OS error.
        source: io::Error,
    },
    /// The TCP port of a [relay](crate::Settings::relay_tcp) or of the
    /// [fallback](crate::Settings::tcp_fallback) is in use, not permitted or not local.
    #[error("cannot listen on {addr} for TCP: {source}; {}", tcp_remedy(source))]
    BindTcp {
        /// The address.
        addr: SocketAddr,
        /// The underlying OS error.
        source: io::Error,
    },
    /// The advertised address is not a valid node address.
    #[error(
        "invalid advertised address {addr}: not reachable by any node; omit `advertise`, \
         or set the address and port at which other nodes reach this node"
    )]
    Advertise {
        /// The address.
        addr: SocketAddr,
    },
    /// The identity file cannot be used.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The cluster secret (`cookie`) cannot be used.
    #[error(transparent)]
    Cookie(#[from] CookieError),
    /// The realm name is invalid.
    #[error(transparent)]
    Realm(#[from] RealmNameError),
    /// The runtime directory cannot be used.
    #[error(transparent)]
    Local(#[from] LocalError),
    /// The node's record is invalid.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// TLS could not be set up.
    #[error("cannot set up TLS: {reason}")]
    Crypto {
        /// The error of the TLS library.
        reason: String,
    },
    /// The services cannot be served.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// The I/O thread cannot be started. See [`Io::Thread`](crate::Io::Thread).
    #[error(
        "cannot spawn the I/O thread: {source}; raise the process limits, or use the \
         shared runtime"
    )]
    Thread {
        /// The underlying OS error.
        source: io::Error,
    },
    /// The seeds cannot be read or are invalid.
    #[error(transparent)]
    Seed(#[from] SeedError),
    /// The certificates or revocations cannot be used.
    #[error(transparent)]
    Trust(#[from] TrustError),
}

impl From<SourceError> for StartError {
    fn from(error: SourceError) -> Self {
        match error {
            SourceError::Cookie(error) => Self::Cookie(error),
            SourceError::Realm(error) => Self::Realm(error),
            SourceError::Trust(error) => Self::Trust(error),
        }
    }
}

fn tcp_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need root or, on Linux, the capability CAP_NET_BIND_SERVICE"
        }
        _ => "set `relay_tcp` to another address, or stop the program that is using it",
    }
}

/// An error offering or changing a service. No state has changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// Two services have the same name.
    #[error("duplicate service name `{0}` on this node; rename one of the services")]
    DuplicateService(String),
    /// Two methods have the same wire id.
    #[error("methods `{0}` and `{1}` have the same wire id; rename one of them")]
    MethodCollision(String, String),
    /// The node is [hidden](crate::NodeKind::Hidden).
    #[error(
        "cannot serve on a hidden node: other nodes cannot discover it; remove \
         `.hidden(true)`, or use a certificate whose role is not `leaf`"
    )]
    Hidden,
    /// There is no service of this name.
    #[error("unknown service `{}` on this node; register it first", Safe(.0))]
    UnknownService(String),
    /// The record of the node would be invalid.
    #[error(transparent)]
    Record(#[from] RecordError),
}
