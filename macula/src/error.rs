use std::io;
use std::net::SocketAddr;

use crate::directory::RecordError;
use crate::identity::{CookieError, KeyError, RealmNameError};
use crate::join::{LocalError, SeedError};
use crate::text::Safe;

/// An error starting a node. No part of the node is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The listen address is in use or not local.
    #[error("cannot listen on {addr}: {source}; choose another address, or port 0 for any")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The [TCP port of a relay](crate::MeshBuilder::relay_tcp) is in use, not permitted or not
    /// local.
    #[error("cannot listen on {addr} for TCP: {source}; {}", tcp_remedy(source))]
    BindTcp {
        /// The address.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The advertised address is not a valid node address.
    #[error(
        "nobody can reach a node at {addr}: leave `advertise` out, or give the address and the port at which other \
         nodes reach this one"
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
    #[error("TLS cannot be set up: {reason}")]
    Crypto {
        /// The error of the TLS library.
        reason: String,
    },
    /// The services cannot be served.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// The I/O thread cannot be started. See [`Io::Thread`](crate::Io::Thread).
    #[error(
        "cannot start a thread for I/O: {source}; raise the limits of this process, or share the runtime"
    )]
    Thread {
        /// The error of the operating system.
        source: io::Error,
    },
    /// The seeds cannot be read or are invalid.
    #[error(transparent)]
    Seed(#[from] SeedError),
}

fn tcp_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need root or, on Linux, the capability CAP_NET_BIND_SERVICE"
        }
        _ => "give `relay_tcp` another address, or end the program that has this one",
    }
}

/// An error offering or changing a service. No state has changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// Two services have the same name.
    #[error("two services named `{0}` on one node: give one of them another name")]
    DuplicateService(String),
    /// Two methods have the same wire id.
    #[error("`{0}` and `{1}` have the same wire id: rename one of them")]
    MethodCollision(String, String),
    /// The node is [hidden](crate::MeshBuilder::hidden).
    #[error(
        "a hidden node serves nothing, since no other node knows it: leave out `.hidden(true)`"
    )]
    Hidden,
    /// There is no service of this name.
    #[error("no service named `{}` on this node: offer it first", Safe(.0))]
    UnknownService(String),
    /// The record of the node would be invalid.
    #[error(transparent)]
    Record(#[from] RecordError),
}
