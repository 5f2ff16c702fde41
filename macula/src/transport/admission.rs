//! Authenticates two connected peers as members of the same realm.
//!
//! The dialler opens its single permitted stream and sends `Hello` with its proof. The listener
//! verifies the proof, answers `Welcome` with its own proof and sends its introduction; then the
//! dialler sends its introduction. Proofs are keyed by the cluster secret and bound to the TLS
//! session, so they cannot be relayed. If the dialler's proof is invalid, the listener sends
//! nothing: it closes the connection with a bare error code, and only logs the reason.
//!
//! A peer may present this node's own key. It is then either this node, dialled at another of its
//! addresses, or another node with a copy of the key. The addresses in the introductions
//! distinguish the two cases.

use std::net::SocketAddr;

use bytes::Bytes;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, TransportErrorCode, VarInt};

use super::{CLOSE_DONE, CLOSE_GAVE_UP};
use crate::identity::NodeId;
use crate::identity::realm::{ConnectionRole, Realm};
use crate::identity::tls::peer_id;
use crate::limits;
use crate::wire::{Hello, Introduction, VERSIONS, Welcome, WireError, common_version, put_frame};

/// The QUIC error codes sent by a node that is shutting down, and by a node that accepts no
/// connections.
const APPLICATION_ERROR: TransportErrorCode = TransportErrorCode::APPLICATION_ERROR;
const CONNECTION_REFUSED: TransportErrorCode = TransportErrorCode::CONNECTION_REFUSED;
/// The TLS alert `no_application_protocol`. Only a hidden node can receive it, because all members
/// support the member protocol.
const NO_PROTOCOL: u8 = 120;
/// The TLS alert `bad_certificate`, sent by a dialler that expected a different key.
const BAD_CERTIFICATE: u8 = 42;
/// quinn's reason phrase for an Initial packet that it cannot decrypt.
const UNDECRYPTABLE_INITIAL: &str = "authentication failed";
/// The TLS exporter label for the value that the proofs are bound to.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-macula-admission";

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
    Leaving,
    #[error("this node is shutting down")]
    Ending,
    #[error("peer timed out waiting for this node to authenticate: one of the two is overloaded")]
    PeerTimedOut,
    #[error("peer expected a node with another key, which may have had this address before")]
    WantsOtherKey,
    #[error("peer presented no identity key")]
    NoIdentity,
    #[error(
        "node at {0} has the same identity key as this node; give each node its own \
         identity file or key"
    )]
    OwnKey(SocketAddr),
    #[error("peer does not accept hidden nodes: its release predates them, or it is not a node")]
    NoHiddenNodes,
    #[error("peer belongs to another realm")]
    OtherRealm,
    #[error("peer has a different cluster secret")]
    WrongCookie,
    #[error("peer supports protocol versions {0} to {1}, but this node supports {oldest} to {newest}", oldest = VERSIONS.0, newest = VERSIONS.1)]
    Version(u16, u16),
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

/// An admitted peer: its introduction, and the stream that becomes the lane.
#[derive(Debug)]
pub(crate) struct AdmittedPeer {
    pub(crate) introduction: Introduction,
    /// The negotiated protocol version.
    pub(crate) version: u16,
    /// This node requested the member table of the peer.
    pub(crate) requested_members: bool,
    /// The first bytes to write on the lane: the introduction of this node, if it has not been
    /// sent.
    pub(crate) first: Vec<u8>,
    pub(crate) lane: (SendStream, RecvStream),
}

/// Runs the dialler's side of the handshake: proves this node's membership, then verifies the
/// peer's.
pub(crate) async fn dial(
    connection: &Connection,
    realm: &Realm,
    me: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    discarding_datagrams(connection, dialler_handshake(connection, realm, me)).await
}

/// Runs the listener's side of the handshake: verifies the peer's membership, then proves this
/// node's.
pub(crate) async fn listen(
    connection: &Connection,
    realm: &Realm,
    me: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    discarding_datagrams(connection, listener_handshake(connection, realm, me)).await
}

async fn dialler_handshake(
    connection: &Connection,
    realm: &Realm,
    me: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    let peer = peer_id(connection).ok_or(AdmissionError::NoIdentity)?;
    let exporter = exporter(connection)?;
    let ours = me.member.id;
    let (mut send, mut recv) = connection.open_bi().await?;
    let proof = realm.prove(ConnectionRole::Dialler, &exporter, ours, peer);
    let hello = Hello { versions: VERSIONS, realm: realm.tag(), proof };
    let mut frame = Vec::new();
    put_frame(&mut frame, |out| hello.encode(out));
    write(connection, &mut send, &frame).await?;
    let welcome = Welcome::decode(read(connection, &mut recv, Welcome::LENGTH).await?)?;
    let version = negotiate_version((welcome.version, welcome.version))?;
    if !realm.verify(ConnectionRole::Listener, &exporter, peer, ours, &welcome.proof) {
        return Err(AdmissionError::WrongCookie);
    }
    let introduction = introduced(connection, &mut recv, peer).await?;
    // The introduction is sent together with the next messages: a greeting, and usually a request.
    let mut first = Vec::new();
    put_frame(&mut first, |out| me.encode(out));
    if peer == ours {
        // The other side detects this as well, and closes the connection.
        write(connection, &mut send, &first).await?;
        connection.closed().await;
        return Err(AdmissionError::OwnKey(introduction.member.addr));
    }
    raise_limits(connection);
    Ok(AdmittedPeer {
        introduction,
        version,
        requested_members: me.joining,
        first,
        lane: (send, recv),
    })
}

async fn listener_handshake(
    connection: &Connection,
    realm: &Realm,
    me: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    let peer = peer_id(connection).ok_or(AdmissionError::NoIdentity)?;
    let exporter = exporter(connection)?;
    let ours = me.member.id;
    let (mut send, mut recv) = connection.accept_bi().await?;
    let hello = Hello::decode(read(connection, &mut recv, Hello::LENGTH).await?)?;
    if hello.realm != realm.tag() {
        return Err(AdmissionError::OtherRealm);
    }
    if !realm.verify(ConnectionRole::Dialler, &exporter, peer, ours, &hello.proof) {
        return Err(AdmissionError::WrongCookie);
    }
    let version = negotiate_version(hello.versions)?;
    let proof = realm.prove(ConnectionRole::Listener, &exporter, ours, peer);
    let mut frames = Vec::new();
    put_frame(&mut frames, |out| Welcome { version, proof }.encode(out));
    put_frame(&mut frames, |out| me.encode(out));
    write(connection, &mut send, &frames).await?;
    let introduction = introduced(connection, &mut recv, peer).await?;
    if peer == ours {
        return Err(AdmissionError::OwnKey(introduction.member.addr));
    }
    raise_limits(connection);
    Ok(AdmittedPeer {
        introduction,
        version,
        requested_members: me.joining,
        first: Vec::new(),
        lane: (send, recv),
    })
}

/// Negotiates the protocol version, given the peer's supported range.
fn negotiate_version(theirs: (u16, u16)) -> Result<u16, AdmissionError> {
    common_version(theirs).ok_or(AdmissionError::Version(theirs.0, theirs.1))
}

/// Discards datagrams that arrive before the peer is admitted. A buffered datagram would keep its
/// whole packet alive, which may be a thousand times larger.
async fn discarding_datagrams<T>(connection: &Connection, admission: impl Future<Output = T>) -> T {
    let discard = async {
        while connection.read_datagram().await.is_ok() {}
        std::future::pending().await
    };
    tokio::select! {
        // Datagrams that arrive together with the end of the handshake are left for the admitted
        // connection.
        biased;
        admitted = admission => admitted,
        never = discard => never,
    }
}

async fn introduced(
    connection: &Connection,
    recv: &mut RecvStream,
    peer: NodeId,
) -> Result<Introduction, AdmissionError> {
    let frame = read(connection, recv, Introduction::LENGTH).await?;
    let introduction = Introduction::decode(&frame)?;
    let member = introduction.member;
    if member.id != peer {
        return Err(AdmissionError::IdMismatch(member.id));
    }
    Ok(introduction)
}

/// Raises the limits of the connection to those of a member.
fn raise_limits(connection: &Connection) {
    connection.set_receive_window(VarInt::from_u32(limits::ADMITTED_WINDOW));
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(limits::FIRST_BODY_STREAMS));
}

fn exporter(connection: &Connection) -> Result<[u8; 32], AdmissionError> {
    let mut value = [0; 32];
    connection
        .export_keying_material(&mut value, EXPORTER_LABEL, b"")
        .map_err(|_| AdmissionError::NoIdentity)?;
    Ok(value)
}

async fn write(
    connection: &Connection,
    stream: &mut SendStream,
    frames: &[u8],
) -> Result<(), AdmissionError> {
    stream.write_all(frames).await.map_err(|_| ended(connection))
}

/// Reads exactly one frame, without reading ahead.
async fn read(
    connection: &Connection,
    stream: &mut RecvStream,
    limit: usize,
) -> Result<Bytes, AdmissionError> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).await.map_err(|_| ended(connection))?;
    let length = u32::from_le_bytes(prefix) as usize;
    if length > limit {
        return Err(WireError::FrameTooLong { length, limit }.into());
    }
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await.map_err(|_| ended(connection))?;
    Ok(content.into())
}

/// The reason why the connection closed.
fn ended(connection: &Connection) -> AdmissionError {
    connection.close_reason().map_or(AdmissionError::ClosedByPeer, AdmissionError::from)
}

impl From<ConnectionError> for AdmissionError {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(close) => match close.error_code {
                CLOSE_DONE => Self::Leaving,
                CLOSE_GAVE_UP => Self::PeerTimedOut,
                _ => Self::ClosedByPeer,
            },
            // During the handshake, QUIC reports only this code. No peer is rejected before the end
            // of the handshake.
            ConnectionError::ConnectionClosed(close)
                if [APPLICATION_ERROR, CONNECTION_REFUSED].contains(&close.error_code) =>
            {
                Self::Leaving
            }
            ConnectionError::ConnectionClosed(close)
                if close.error_code == TransportErrorCode::crypto(NO_PROTOCOL) =>
            {
                Self::NoHiddenNodes
            }
            ConnectionError::ConnectionClosed(close)
                if close.error_code == TransportErrorCode::crypto(BAD_CERTIFICATE) =>
            {
                Self::WantsOtherKey
            }
            ConnectionError::LocallyClosed => Self::Ending,
            error => Self::Connection(error),
        }
    }
}
