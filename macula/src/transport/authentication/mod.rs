//! Authenticates two connected peers as members of the same realm.
//!
//! A new connection takes three round trips, because a call that is sent with the dialler's proof
//! would reveal its arguments to an impostor. If the listener sent its proof first, anybody could
//! try to brute-force the secret.
//!
//! The dialler opens its single permitted stream and sends `Hello` with its proof. The listener
//! verifies the proof, answers `Welcome` with its own proof and sends its introduction; then the
//! dialler sends its introduction. Proofs are keyed by the cluster secret and bound to the TLS
//! session, so they cannot be relayed. If the dialler's proof is invalid, the listener sends
//! nothing: it closes the connection with a bare error code, and only logs the reason.
//!
//! A peer whose wire version is too old is rejected only after its proof, and is sent the reason.
//!
//! If both nodes have certificates, `Hello` and `Welcome` are each followed by the sender's
//! credential, and a node without a cluster secret sends zeros as its proof. A dialler whose
//! certificate is revoked receives a [`revocation_notice`].
//!
//! A peer may present this node's own key. It is then either this node, dialled at another of its
//! addresses, or another node with a copy of the key. The addresses in the introductions
//! distinguish the two cases.

mod error;
mod revocation_notice;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream, VarInt};

pub(crate) use self::error::AdmissionError;
pub(super) use self::error::close_distrusted;
use crate::identity::NodeId;
use crate::identity::tls::{has_credentials, has_hidden_node, peer_id};
use crate::limits;
use crate::trust::CertificateError;
use crate::trust::certificates::signed::MAX_SIGNED_BYTES;
use crate::trust::policy::{PeerProofs, Session, TrustPolicy};
use crate::trust::store::TrustStore;
use crate::wire::{Hello, Introduction, VERSION, Welcome, WireError, common_version, put_frame};

/// The TLS exporter label for the value that the proofs are bound to.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-macula-admission";

/// An admitted peer: its introduction, and the stream that becomes the lane.
#[derive(Debug)]
pub(crate) struct AdmittedPeer {
    pub(crate) introduction: Introduction,
    /// The generation with which this node has introduced itself.
    pub(crate) local_generation: u64,
    /// This node requested the member table of the peer.
    pub(crate) requested_members: bool,
    /// The first bytes to write on the lane: the introduction of this node, if it has not been
    /// sent.
    pub(crate) initial_bytes: Vec<u8>,
    pub(crate) lane: (SendStream, RecvStream),
    pub(crate) trust: LinkTrust,
}

/// What the two ends of a connection have proved to each other.
#[derive(Debug)]
pub(crate) struct LinkTrust {
    pub(crate) proofs: PeerProofs,
    /// The version of the policy whose proofs the peer has received in full, or 0.
    pub(crate) sent_policy_version: u64,
    /// The last hash of the revocations that the peer has received.
    pub(crate) sent_revocations_hash: u64,
}

impl LinkTrust {
    fn new(policy: &TrustPolicy, proofs: PeerProofs) -> Self {
        // The handshake proves only one cluster secret.
        let sent_policy_version = if policy.cookies.len() > 1 { 0 } else { policy.version };
        Self { proofs, sent_policy_version, sent_revocations_hash: 0 }
    }
}

/// Runs the dialler's side of the handshake: proves this node's membership, then verifies the
/// peer's.
pub(crate) async fn dial(
    connection: &Connection,
    trust: &TrustStore,
    local_introduction: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    revocation_notice::permit(connection);
    let handshake = dialler_handshake(connection, trust, local_introduction);
    let admitted = discarding_datagrams(connection, handshake).await;
    if let Err(AdmissionError::Distrusted(_)) = admitted {
        trust.record_rejection();
        revocation_notice::receive(connection, trust).await;
    }
    admitted.inspect(|_| trust.record_admission())
}

/// Runs the listener's side of the handshake: verifies the peer's membership, then proves this
/// node's.
pub(crate) async fn listen(
    connection: &Connection,
    trust: &TrustStore,
    local_introduction: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    discarding_datagrams(connection, listener_handshake(connection, trust, local_introduction))
        .await
        .inspect(|_| trust.record_admission())
}

async fn dialler_handshake(
    connection: &Connection,
    trust: &TrustStore,
    local_introduction: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    let policy = trust.policy.load_full();
    let session = session(connection, local_introduction.member.id, true)?;
    let Session { local: local_id, peer, .. } = session;
    if policy.requires_certificates() && !has_credentials(connection) {
        return Err(AdmissionError::Certificate(CertificateError::Missing));
    }
    let (mut send, mut recv) = connection.open_bi().await?;
    let proof = policy.cookies.first().map_or([0; 32], |cookie| session.prove(cookie));
    let hello = Hello { version: VERSION, realm: policy.tag, proof };
    let mut frames = Vec::new();
    put_frame(&mut frames, |out| hello.encode(out));
    put_credential(connection, &policy, &mut frames);
    write(connection, &mut send, &frames).await?;
    let welcome = Welcome::decode(read(connection, &mut recv, Welcome::LENGTH).await?)?;
    let credential = read_credential(connection, &mut recv).await?;
    let mut proofs = PeerProofs::new(session, welcome.proof, credential);
    trust.check_peer(&policy, &mut proofs)?;
    check_member_role(&proofs)?;
    negotiate_version(welcome.version)?;
    let introduction = read_introduction(connection, &mut recv, peer).await?;
    // The introduction is sent together with the next messages: a greeting, and usually a request.
    let mut initial_bytes = Vec::new();
    put_frame(&mut initial_bytes, |out| local_introduction.encode(out));
    if peer == local_id {
        // The other side detects this as well, and closes the connection.
        write(connection, &mut send, &initial_bytes).await?;
        connection.closed().await;
        return Err(AdmissionError::DuplicateKey(introduction.member.addr));
    }
    raise_limits(connection);
    Ok(AdmittedPeer {
        introduction,
        local_generation: local_introduction.member.generation,
        requested_members: local_introduction.optional.is_joining,
        initial_bytes,
        lane: (send, recv),
        trust: LinkTrust::new(&policy, proofs),
    })
}

async fn listener_handshake(
    connection: &Connection,
    trust: &TrustStore,
    local_introduction: &Introduction,
) -> Result<AdmittedPeer, AdmissionError> {
    let session = session(connection, local_introduction.member.id, false)?;
    let Session { local: local_id, peer, .. } = session;
    let (mut send, mut recv) = connection.accept_bi().await?;
    let hello = Hello::decode(read(connection, &mut recv, Hello::LENGTH).await?)?;
    let credential = read_credential(connection, &mut recv).await?;
    let policy = trust.policy.load_full();
    let mut proofs = PeerProofs::new(session, hello.proof, credential);
    // The error of a certificate comes first, so that it does not reveal whether the realm is
    // right.
    match trust.check_peer(&policy, &mut proofs).map_err(AdmissionError::from) {
        Err(error @ AdmissionError::Certificate(_)) => {
            revocation_notice::send(connection, trust, &proofs).await;
            return Err(error);
        }
        _ if hello.realm != policy.tag => return Err(AdmissionError::OtherRealm),
        checked => checked?,
    }
    if !has_hidden_node(connection) {
        check_member_role(&proofs)?;
    }
    let version = negotiate_version(hello.version)?;
    let matched = proofs.cookie_index.and_then(|position| policy.cookies.get(position));
    let proof = matched.map_or([0; 32], |cookie| session.prove(cookie));
    let mut frames = Vec::new();
    put_frame(&mut frames, |out| Welcome { version, proof }.encode(out));
    put_credential(connection, &policy, &mut frames);
    put_frame(&mut frames, |out| local_introduction.encode(out));
    write(connection, &mut send, &frames).await?;
    let introduction = read_introduction(connection, &mut recv, peer).await?;
    if peer == local_id {
        return Err(AdmissionError::DuplicateKey(introduction.member.addr));
    }
    raise_limits(connection);
    Ok(AdmittedPeer {
        introduction,
        local_generation: local_introduction.member.generation,
        requested_members: local_introduction.optional.is_joining,
        initial_bytes: Vec::new(),
        lane: (send, recv),
        trust: LinkTrust::new(&policy, proofs),
    })
}

fn check_member_role(proofs: &PeerProofs) -> Result<(), AdmissionError> {
    let checked =
        proofs.certificate.as_ref().map_or(Ok(()), |certificate| certificate.check_role());
    checked.map_err(AdmissionError::Certificate)
}

fn put_credential(connection: &Connection, policy: &TrustPolicy, frames: &mut Vec<u8>) {
    if has_credentials(connection) {
        put_frame(frames, |out| out.extend_from_slice(&policy.credential));
    }
}

async fn read_credential(
    connection: &Connection,
    recv: &mut RecvStream,
) -> Result<Bytes, AdmissionError> {
    if !has_credentials(connection) {
        return Ok(Bytes::new());
    }
    read(connection, recv, MAX_SIGNED_BYTES).await
}

fn negotiate_version(peer_version: u16) -> Result<u16, AdmissionError> {
    common_version(peer_version).ok_or(AdmissionError::PeerTooOld(peer_version))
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

async fn read_introduction(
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
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(limits::INITIAL_BODY_STREAMS));
}

fn session(
    connection: &Connection,
    local: NodeId,
    dialled: bool,
) -> Result<Session, AdmissionError> {
    let peer = peer_id(connection).ok_or(AdmissionError::NoIdentity)?;
    let mut exporter = [0; 32];
    connection
        .export_keying_material(&mut exporter, EXPORTER_LABEL, b"")
        .map_err(|_| AdmissionError::NoIdentity)?;
    Ok(Session { exporter, local, peer, dialled })
}

async fn write(
    connection: &Connection,
    stream: &mut SendStream,
    frames: &[u8],
) -> Result<(), AdmissionError> {
    stream.write_all(frames).await.map_err(|_| close_error(connection))
}

/// Reads exactly one frame, without reading ahead.
async fn read(
    connection: &Connection,
    stream: &mut RecvStream,
    limit: usize,
) -> Result<Bytes, AdmissionError> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).await.map_err(|_| close_error(connection))?;
    let length = u32::from_le_bytes(prefix) as usize;
    if length > limit {
        return Err(WireError::FrameTooLong { length, limit }.into());
    }
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await.map_err(|_| close_error(connection))?;
    Ok(content.into())
}

/// The reason why the connection closed.
fn close_error(connection: &Connection) -> AdmissionError {
    connection.close_reason().map_or(AdmissionError::ClosedByPeer, AdmissionError::from)
}
