//! Why admission failed, and how that is reported to the peer.
//!
//! Admission is the mutual authentication that follows the QUIC handshake. A node that rejects its
//! peer closes the connection, so the peer learns the cause only from the close code and the reason
//! phrase. The conversions here turn those back into an [`AdmissionError`].

use std::net::SocketAddr;

use nebula_util::text::Safe;
use quinn::{Connection, ConnectionError, TransportErrorCode};

use crate::identity::NodeId;
use crate::transport::{CLOSE_DIAL_TIMEOUT, CLOSE_DISTRUSTED, CLOSE_DONE, CLOSE_REFUSED};
use crate::trust::CertificateError;
use crate::trust::policy::ProofError;
use crate::wire::{OLDEST_VERSION, WireError};

/// Maximum length of a reason phrase, in bytes. It must fit into one packet.
const MAX_REASON_BYTES: usize = 400;
/// How the reason phrase starts if the peer's wire version is too old.
const UNSUPPORTED_VERSION: &str = "unsupported wire version";
/// The QUIC error codes sent by a node that is shutting down, and by a node that accepts no
/// connections.
const APPLICATION_ERROR: TransportErrorCode = TransportErrorCode::APPLICATION_ERROR;
const CONNECTION_REFUSED: TransportErrorCode = TransportErrorCode::CONNECTION_REFUSED;
/// The TLS alert `bad_certificate`, sent by a dialler that expected a different key.
const BAD_CERTIFICATE: u8 = 42;
/// quinn's reason phrase for an Initial packet that it cannot decrypt.
const UNDECRYPTABLE_INITIAL: &str = "authentication failed";

/// The reason why a peer was not admitted, or did not admit this node.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error("connection failed: {}", without_code(.0))]
    Connection(ConnectionError),
    #[error(
        "peer closed the connection during admission; check that it has the same realm \
         and cluster secret"
    )]
    ClosedByPeer,
    #[error("peer is not accepting connections: it is shutting down or has too many")]
    PeerNotAccepting,
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error("peer timed out waiting for this node to authenticate: one of the two is overloaded")]
    PeerTimedOut,
    #[error("peer expected a node with another key, which may have had this address before")]
    PeerExpectedOtherKey,
    #[error("another node answers at the address")]
    OtherNode,
    #[error("peer presented no identity key")]
    NoIdentity,
    #[error(
        "node at {0} has the same identity key as this node; give each node its own \
         identity file or key"
    )]
    DuplicateKey(SocketAddr),
    #[error("peer belongs to another realm")]
    OtherRealm,
    #[error("peer has a different cluster secret")]
    WrongCookie,
    #[error("cannot authenticate peer: {0}")]
    Certificate(CertificateError),
    #[error("peer rejected this node: {}", Safe(.0))]
    Distrusted(String),
    #[error(
        "peer speaks wire version {0}, but this node needs at least {OLDEST_VERSION}; upgrade the \
         peer as the changelog describes, or keep the two out of each other's seeds"
    )]
    PeerTooOld(u16),
    #[error("peer rejected this node: {}", Safe(.0))]
    TooOldForPeer(String),
    #[error("peer claimed the node id {0}, which does not match its key")]
    IdMismatch(NodeId),
    #[error("peer sent an invalid handshake: {0}")]
    Wire(#[from] WireError),
    #[error("peer did not authenticate in time")]
    AuthenticationTimeout,
    #[error(
        "peer did not complete the QUIC handshake in time: packets were lost, or one of the two \
         nodes stalled"
    )]
    HandshakeTimeout,
    #[error("packet is corrupt, or belongs to an abandoned connection attempt")]
    StalePacket,
}

impl AdmissionError {
    /// Closes the connection. The peer is sent the reason only if its certificate or its wire
    /// version was rejected, because the remedy is on its side.
    pub(crate) fn close(&self, connection: &Connection) {
        match self {
            Self::Certificate(error) => close_distrusted(connection, &error.to_string()),
            Self::PeerTooOld(version) => {
                let reason = format!(
                    "{UNSUPPORTED_VERSION} {version}: the peer needs at least {OLDEST_VERSION}; \
                     upgrade this node as the peer's changelog describes"
                );
                close_distrusted(connection, &reason);
            }
            _ => connection.close(CLOSE_REFUSED, b""),
        }
    }

    /// Classifies an error in the handshake of a dial. A `bad_certificate` alert that this node has
    /// raised itself means that the peer has another key than the expected one.
    pub(crate) fn from_dial(error: ConnectionError) -> Self {
        match error {
            ConnectionError::TransportError(error)
                if error.code == TransportErrorCode::crypto(BAD_CERTIFICATE) =>
            {
                Self::OtherNode
            }
            error => error.into(),
        }
    }

    /// Classifies an error in accepting the first packet of a connection.
    ///
    /// The keys of an Initial packet derive from the first connection id (RFC 9001, section 5.2),
    /// so a late packet of a handshake that this node has forgotten cannot be decrypted. A process
    /// that resumes after a stall finds such packets in its socket. They say nothing about the
    /// sender's cluster secret.
    pub(crate) fn from_first_packet(error: ConnectionError) -> Self {
        match error {
            ConnectionError::TransportError(error) if error.reason == UNDECRYPTABLE_INITIAL => {
                Self::StalePacket
            }
            ConnectionError::TimedOut => Self::StalePacket,
            error => error.into(),
        }
    }
}

/// Omits the description of a QUIC error code, which is less informative than the reason phrase.
fn without_code(error: &ConnectionError) -> String {
    match error {
        ConnectionError::TransportError(error) if !error.reason.is_empty() => error.reason.clone(),
        _ => error.to_string(),
    }
}

/// Closes the connection, and tells the peer why it is not trusted.
pub(in crate::transport) fn close_distrusted(connection: &Connection, reason: &str) {
    connection.close(CLOSE_DISTRUSTED, reason_phrase(reason.as_bytes()).as_bytes());
}

/// Truncates a reason to [`MAX_REASON_BYTES`], and replaces invalid UTF-8.
fn reason_phrase(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_REASON_BYTES)]).into_owned()
}

impl From<ProofError> for AdmissionError {
    fn from(error: ProofError) -> Self {
        match error {
            ProofError::Cookie => Self::WrongCookie,
            ProofError::Certificate(error) => Self::Certificate(error),
        }
    }
}

impl From<ConnectionError> for AdmissionError {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(close) => match close.error_code {
                CLOSE_DONE => Self::PeerNotAccepting,
                CLOSE_DIAL_TIMEOUT => Self::PeerTimedOut,
                CLOSE_DISTRUSTED if close.reason.starts_with(UNSUPPORTED_VERSION.as_bytes()) => {
                    Self::TooOldForPeer(reason_phrase(&close.reason))
                }
                CLOSE_DISTRUSTED => Self::Distrusted(reason_phrase(&close.reason)),
                _ => Self::ClosedByPeer,
            },
            // During the handshake, QUIC replaces any application close code by
            // `APPLICATION_ERROR`. Peers are rejected only after the handshake, so this close is
            // not a rejection.
            ConnectionError::ConnectionClosed(close)
                if [APPLICATION_ERROR, CONNECTION_REFUSED].contains(&close.error_code) =>
            {
                Self::PeerNotAccepting
            }
            ConnectionError::ConnectionClosed(close)
                if close.error_code == TransportErrorCode::crypto(BAD_CERTIFICATE) =>
            {
                Self::PeerExpectedOtherKey
            }
            ConnectionError::LocallyClosed => Self::ShuttingDown,
            error => Self::Connection(error),
        }
    }
}
