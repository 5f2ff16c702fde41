//! Message transport over QUIC, on UDP or on an in-memory network with the same QUIC and TLS stack.
//! One connection per pair of peers carries all traffic, helped by a [socket] while it is busy.
//! This module does not interpret calls.

pub(crate) mod authentication;
mod congestion;
pub(crate) mod endpoint;
pub(crate) mod items;
mod lane;
pub(crate) mod link;
#[cfg(feature = "testing")]
mod memory;
mod no_sigpipe;
mod plain_udp;
pub(crate) mod port;
pub(crate) mod relay;
mod runtime;
mod send_buffer;
pub(crate) mod socket;
mod source_ports;
pub(crate) mod tunnel;
#[cfg(target_os = "linux")]
mod udp;

use std::time::Duration;

use nebula_util::text::Safe;
use quinn::VarInt;

use self::authentication::AdmissionError;
#[cfg(feature = "testing")]
pub use memory::{Faults, MemoryNetwork, NatMapping};
pub use socket::Transport;

/// The in-memory network needs the feature `testing`. Without it, this type has no values.
#[cfg(not(feature = "testing"))]
#[derive(Clone, Debug)]
pub enum MemoryNetwork {}

/// The close code for a connection that is no longer needed, or whose node stops.
pub(crate) const CLOSE_DONE: VarInt = VarInt::from_u32(0);
/// The close code for a peer that is rejected, whatever the reason.
pub(crate) const CLOSE_REFUSED: VarInt = VarInt::from_u32(1);
/// The close code for a peer that violated the protocol.
pub(crate) const CLOSE_VIOLATION: VarInt = VarInt::from_u32(2);
/// The close code of a dialler that has timed out.
pub(crate) const CLOSE_DIAL_TIMEOUT: VarInt = VarInt::from_u32(3);
/// The close code for a peer whose certificate is rejected, or whose cluster secret is no longer
/// accepted. The reason phrase says why.
pub(crate) const CLOSE_DISTRUSTED: VarInt = VarInt::from_u32(4);

/// An error connecting to a peer.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    #[error("no process is listening on the port")]
    NotListening,
    #[error("{0}")]
    Refused(#[from] AdmissionError),
    #[error("cannot dial the address: {0}")]
    Address(String),
    #[error("{}", Safe(.0))]
    Tcp(String),
    #[error("{udp}; over TCP, {tcp}")]
    NeitherUdpNorTcp { udp: Box<DialError>, tcp: Box<DialError> },
    #[error("backing off after failed dials")]
    Backoff,
    #[error("no known relay can reach the peer")]
    NoRelay,
    #[error("relay has no connection to the peer")]
    NotAtRelay,
    #[error("the address belongs to this node")]
    OwnAddress,
    #[error("this node is shutting down")]
    Closed,
}

impl DialError {
    /// Whether a node answered the dial, in which case another path to it would give the same
    /// result.
    pub(crate) const fn has_reached_a_node(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::OwnAddress)
    }
}
