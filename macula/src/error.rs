use std::io;
use std::net::SocketAddr;

use crate::directory::RecordError;
use crate::identity::{CookieError, KeyError, RealmNameError};
use crate::join::{LocalError, SeedError};
use crate::text::Safe;

/// The reasons for which a node does not start. No part of the node is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The address to listen on is taken or not of this machine.
    #[error("cannot listen on {addr}: {source}; choose another address, or port 0 for any")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The [TCP port of a relay](crate::MeshBuilder::relay_tcp) is taken, not allowed or not of this machine.
    #[error("cannot listen on {addr} for TCP: {source}; {}", tcp_remedy(source))]
    BindTcp {
        /// The address.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The address that other nodes are told is not one of a node.
    #[error(
        "nobody can reach a node at {addr}: leave `advertise` out, or give the address and the port at which other \
         nodes reach this one"
    )]
    Advertise {
        /// The address.
        addr: SocketAddr,
    },
    /// The identity file.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The cookie.
    #[error(transparent)]
    Cookie(#[from] CookieError),
    /// The realm's name.
    #[error(transparent)]
    Realm(#[from] RealmNameError),
    /// The runtime directory.
    #[error(transparent)]
    Local(#[from] LocalError),
    /// The record of the node.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// TLS could not be set up.
    #[error("TLS cannot be set up: {reason}")]
    Crypto {
        /// The error of the TLS library.
        reason: String,
    },
    /// The services.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// The I/O thread of the node, see [`Io::Thread`](crate::Io::Thread).
    #[error(
        "cannot start a thread for I/O: {source}; raise the limits of this process, or share the runtime"
    )]
    Thread {
        /// The error of the operating system.
        source: io::Error,
    },
    /// The seeds.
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

/// The reasons for which a node does not offer a service or does not change it. Nothing has changed
/// then.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// Two services have one name.
    #[error("two services named `{0}` on one node: give one of them another name")]
    DuplicateService(String),
    /// Two methods have one wire id.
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
