//! TLS 1.3 for QUIC and TCP links, with mutual authentication of node ids.
//!
//! Both sides present their Ed25519 key as an RFC 7250 raw public key. There are no certificates,
//! host names or CAs. A client pins one node id, or accepts any node when it dials a seed by
//! address. 0-RTT and session resumption are disabled, so every connection authenticates the keys
//! again.
//!
//! The verifier receives the expected id in the server name, because quinn passes nothing else to
//! it. The server name is never sent: SNI is off.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, PeerMisbehaved, SignatureScheme,
};

use super::crypto::{is_weak, node_provider, public_key, spki};
use super::{NodeId, SecretKey};

/// The ALPN protocol and version that both sides must support.
const ALPN: &[u8] = b"macula/1";
/// The ALPN protocol between a member and a hidden node.
const HIDDEN_ALPN: &[u8] = b"macula-hidden/1";
/// The variants of these two for nodes with certificates, which exchange credentials at admission.
const CREDENTIAL_ALPN: &[u8] = b"macula/2";
const HIDDEN_CREDENTIAL_ALPN: &[u8] = b"macula-hidden/2";
/// The ALPN protocol of a TCP link.
const LINK_ALPN: &[u8] = b"macula-link/1";
/// The domain suffix of every server name, and the wildcard label that matches any node.
const DOMAIN: &str = "macula";
const WILDCARD_LABEL: &str = "any";

/// The key and the TLS provider of a node, for all its handshakes.
pub(crate) struct TlsIdentity {
    certified_key: Arc<CertifiedKey>,
    is_hidden: bool,
    has_credential: bool,
}

impl TlsIdentity {
    pub(crate) fn new(key: &SecretKey) -> Self {
        let public = vec![CertificateDer::from(spki(&key.id()))];
        let certified_key = Arc::new(CertifiedKey::new(public, key.signing_key()));
        Self { certified_key, is_hidden: false, has_credential: false }
    }

    /// Sets whether the node is hidden: it connects to members without becoming a member.
    pub(crate) fn hidden(self, is_hidden: bool) -> Self {
        Self { is_hidden, ..self }
    }

    /// Sets whether the node has a certificate, and so offers to exchange credentials.
    pub(crate) fn with_credential(self, has_credential: bool) -> Self {
        Self { has_credential, ..self }
    }

    /// Returns the configuration for incoming connections, which requires client authentication.
    pub(crate) fn server(&self) -> Result<QuicServerConfig, Box<dyn Error>> {
        let protocols: &[_] = if self.has_credential {
            &[CREDENTIAL_ALPN, HIDDEN_CREDENTIAL_ALPN, ALPN, HIDDEN_ALPN]
        } else {
            &[ALPN, HIDDEN_ALPN]
        };
        Ok(self.server_for(protocols)?.try_into()?)
    }

    /// Like [`server`](Self::server), for a TCP link.
    pub(crate) fn link_server(&self) -> Result<rustls::ServerConfig, rustls::Error> {
        self.server_for(&[LINK_ALPN])
    }

    fn server_for(&self, protocols: &[&[u8]]) -> Result<rustls::ServerConfig, rustls::Error> {
        let mut config = rustls::ServerConfig::builder_with_provider(node_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(RawKeyVerifier))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(
                self.certified_key.clone(),
            )));
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.max_early_data_size = 0;
        Ok(config)
    }

    /// Returns the configuration for outgoing connections, which must use a name from
    /// [`server_name`].
    pub(crate) fn client(&self) -> Result<QuicClientConfig, Box<dyn Error>> {
        let protocols: &[_] = match (self.is_hidden, self.has_credential) {
            (false, false) => &[ALPN],
            (false, true) => &[CREDENTIAL_ALPN, ALPN],
            (true, false) => &[HIDDEN_ALPN],
            (true, true) => &[HIDDEN_CREDENTIAL_ALPN, HIDDEN_ALPN],
        };
        Ok(self.client_for(protocols)?.try_into()?)
    }

    /// Like [`client`](Self::client), for a TCP link.
    pub(crate) fn link_client(&self) -> Result<rustls::ClientConfig, rustls::Error> {
        self.client_for(&[LINK_ALPN])
    }

    fn client_for(&self, protocols: &[&[u8]]) -> Result<rustls::ClientConfig, rustls::Error> {
        let mut config = rustls::ClientConfig::builder_with_provider(node_provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(RawKeyVerifier))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                self.certified_key.clone(),
            )));
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        config.enable_sni = false;
        config.enable_early_data = false;
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.certified_key.cert.first().and_then(|key| node_id(key));
        f.debug_struct("TlsIdentity").field("id", &id).finish_non_exhaustive()
    }
}

/// Returns the server name for a connection that accepts only `expected`, or any node if it is
/// `None`.
pub(crate) fn server_name(expected: Option<NodeId>) -> String {
    match expected {
        // A DNS label has at most 63 characters, and the id has 64.
        Some(id) => {
            let digits = id.to_string();
            let (first, second) = digits.split_at(digits.len() / 2);
            format!("{first}.{second}.{DOMAIN}")
        }
        None => format!("{WILDCARD_LABEL}.{DOMAIN}"),
    }
}

/// Whether one end of a connection is a hidden node.
pub(crate) fn has_hidden_node(connection: &quinn::Connection) -> bool {
    has_protocol(connection, [HIDDEN_ALPN, HIDDEN_CREDENTIAL_ALPN])
}

/// Whether both ends of a connection have certificates.
pub(crate) fn has_credentials(connection: &quinn::Connection) -> bool {
    has_protocol(connection, [CREDENTIAL_ALPN, HIDDEN_CREDENTIAL_ALPN])
}

fn has_protocol(connection: &quinn::Connection, protocols: [&[u8]; 2]) -> bool {
    let data = connection.handshake_data();
    let data = data.and_then(|data| data.downcast::<HandshakeData>().ok());
    data.and_then(|data| data.protocol).is_some_and(|protocol| protocols.contains(&&protocol[..]))
}

/// Returns the id of the peer, or `None` before the handshake is complete. The handshake checks the
/// key.
pub(crate) fn peer_id(connection: &quinn::Connection) -> Option<NodeId> {
    let keys = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    presented_id(&keys)
}

/// Returns the id in the raw public key that a peer has presented.
pub(crate) fn presented_id(keys: &[CertificateDer<'_>]) -> Option<NodeId> {
    match keys {
        [key] => public_key(key),
        _ => None,
    }
}

/// Returns the node that a server name allows: `Some(None)` for any node, and `None` if the name
/// does not come from [`server_name`].
fn parse_server_name(name: &ServerName<'_>) -> Option<Option<NodeId>> {
    let ServerName::DnsName(name) = name else { return None };
    let name = name.as_ref().strip_suffix(DOMAIN)?.strip_suffix('.')?;
    if name == WILDCARD_LABEL {
        return Some(None);
    }
    let (first, second) = name.split_once('.')?;
    [first, second].concat().parse().ok().map(Some)
}

/// Returns the id in a `SubjectPublicKeyInfo`, or `None` unless it is a strong Ed25519 key.
fn node_id(spki: &[u8]) -> Option<NodeId> {
    public_key(spki).filter(|id| !is_weak(id.as_bytes()))
}

/// Accepts raw Ed25519 keys. A client accepts only the key that the server name allows.
#[derive(Debug)]
struct RawKeyVerifier;

impl RawKeyVerifier {
    fn parse_presented_key(
        key: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<NodeId, rustls::Error> {
        match intermediates {
            [] => node_id(key).ok_or(CertificateError::BadEncoding.into()),
            _ => Err(CertificateError::BadEncoding.into()),
        }
    }

    /// Uses the strict verification of this crate, so that all providers accept the same
    /// signatures.
    fn verify(
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if signed.scheme != SignatureScheme::ED25519 {
            return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
        }
        // The key was checked when it was presented. Strict verification rejects weak keys.
        let id = public_key(key).ok_or(CertificateError::BadEncoding)?;
        match signed.signature().try_into() {
            Ok(signature) if id.verify(message, signature) => {
                Ok(HandshakeSignatureValid::assertion())
            }
            _ => Err(CertificateError::BadSignature.into()),
        }
    }
}

/// Methods shared by the client and server verifiers.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _cert: &CertificateDer<'_>,
            _dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Self::verify(message, cert, dss)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for RawKeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let presented = Self::parse_presented_key(end_entity, intermediates)?;
        match parse_server_name(server_name) {
            Some(None) => Ok(ServerCertVerified::assertion()),
            Some(Some(id)) if id == presented => Ok(ServerCertVerified::assertion()),
            _ => Err(CertificateError::NotValidForName.into()),
        }
    }

    signature_methods!();
}

impl ClientCertVerifier for RawKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Self::parse_presented_key(end_entity, intermediates)
            .map(|_| ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use quinn::{ConnectionError, Endpoint};
    use rustls::client::ResolvesClientCert;

    use super::*;

    const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    fn endpoint(key: &SecretKey) -> Endpoint {
        let identity = TlsIdentity::new(key);
        let server = quinn::ServerConfig::with_crypto(Arc::new(identity.server().unwrap()));
        let mut endpoint = Endpoint::server(server, LOOPBACK).unwrap();
        let client = quinn::ClientConfig::new(Arc::new(identity.client().unwrap()));
        endpoint.set_default_client_config(client);
        endpoint
    }

    /// Connects two endpoints and returns the results of the client and of the server.
    async fn handshake(
        dialler: &Endpoint,
        listener: &Endpoint,
        name: &str,
    ) -> [Result<quinn::Connection, ConnectionError>; 2] {
        let connecting = dialler.connect(listener.local_addr().unwrap(), name).unwrap();
        let accepting = async { listener.accept().await.unwrap().await };
        let (dialled, accepted) = tokio::join!(connecting, accepting);
        [dialled, accepted]
    }

    fn reason(error: &ConnectionError) -> String {
        match error {
            ConnectionError::TransportError(error) => error.reason.clone(),
            other => panic!("expected a handshake rejection, got: {other}"),
        }
    }

    #[tokio::test]
    async fn both_sides_learn_the_node_id_of_the_peer() {
        let (a, b) = (SecretKey::generate(), SecretKey::generate());
        let (dialler, listener) = (endpoint(&a), endpoint(&b));
        for name in [server_name(Some(b.id())), server_name(None)] {
            let [dialled, accepted] =
                handshake(&dialler, &listener, &name).await.map(Result::unwrap);
            assert_eq!(peer_id(&dialled), Some(b.id()));
            assert_eq!(peer_id(&accepted), Some(a.id()));

            let data = accepted.handshake_data().unwrap();
            let data = data.downcast::<HandshakeData>().unwrap();
            assert_eq!(data.protocol.as_deref(), Some(ALPN));
            assert_eq!(data.server_name, None, "SNI must not be sent");
            assert!(!has_hidden_node(&dialled) && !has_hidden_node(&accepted));
        }
    }

    #[tokio::test]
    async fn both_sides_learn_that_the_dialler_is_hidden() {
        let listener = endpoint(&SecretKey::generate());
        let identity = TlsIdentity::new(&SecretKey::generate()).hidden(true);
        let mut dialler = Endpoint::client(LOOPBACK).unwrap();
        let client = quinn::ClientConfig::new(Arc::new(identity.client().unwrap()));
        dialler.set_default_client_config(client);
        let both = handshake(&dialler, &listener, &server_name(None)).await.map(Result::unwrap);
        assert!(both.iter().all(has_hidden_node));
    }

    #[tokio::test]
    async fn another_node_at_the_address_is_rejected() {
        let (a, b, expected) =
            (SecretKey::generate(), SecretKey::generate(), SecretKey::generate());
        let (dialler, listener) = (endpoint(&a), endpoint(&b));
        let [dialled, accepted] =
            handshake(&dialler, &listener, &server_name(Some(expected.id()))).await;
        assert!(reason(&dialled.unwrap_err()).contains("NotValidForName"));
        assert!(accepted.is_err());
    }

    #[tokio::test]
    async fn foreign_server_name_is_rejected() {
        let (dialler, listener) =
            (endpoint(&SecretKey::generate()), endpoint(&SecretKey::generate()));
        for name in ["example.com", "macula", "x.macula", "any.any.macula", "127.0.0.1"] {
            let [dialled, _] = handshake(&dialler, &listener, name).await;
            assert!(reason(&dialled.unwrap_err()).contains("NotValidForName"), "{name}");
        }
    }

    #[tokio::test]
    async fn client_without_a_key_is_rejected() {
        #[derive(Debug)]
        struct Keyless {
            offers_raw_keys: bool,
        }

        impl ResolvesClientCert for Keyless {
            fn resolve(
                &self,
                _root_hint_subjects: &[&[u8]],
                _sigschemes: &[SignatureScheme],
            ) -> Option<Arc<CertifiedKey>> {
                None
            }

            fn only_raw_public_keys(&self) -> bool {
                self.offers_raw_keys
            }

            fn has_certs(&self) -> bool {
                false
            }
        }

        let listener = endpoint(&SecretKey::generate());
        for (offers_raw_keys, expected) in
            [(true, "peer sent no certificates"), (false, "IncorrectCertificateTypeExtension")]
        {
            let dialler = custom_dialler(ALPN, Arc::new(Keyless { offers_raw_keys }));
            let [_, accepted] = handshake(&dialler, &listener, &server_name(None)).await;
            let reason = reason(&accepted.unwrap_err());
            assert!(reason.contains(expected), "{reason}");
        }
    }

    #[tokio::test]
    async fn client_with_the_key_of_another_node_is_rejected() {
        let (own, another) = (SecretKey::generate(), SecretKey::generate());
        let own = TlsIdentity::new(&own).certified_key;
        let another = TlsIdentity::new(&another).certified_key;
        let stolen = CertifiedKey::new(another.cert.clone(), own.key.clone());
        let dialler = custom_dialler(ALPN, raw_key(Arc::new(stolen)));
        let listener = endpoint(&SecretKey::generate());
        let [_, accepted] = handshake(&dialler, &listener, &server_name(None)).await;
        let reason = reason(&accepted.unwrap_err());
        assert!(reason.contains("BadSignature"), "{reason}");
    }

    #[tokio::test]
    async fn client_with_another_alpn_protocol_is_rejected() {
        let identity = TlsIdentity::new(&SecretKey::generate());
        let listener = endpoint(&SecretKey::generate());
        let dialler = custom_dialler(b"macula/0", raw_key(identity.certified_key));
        let [dialled, accepted] = handshake(&dialler, &listener, &server_name(None)).await;
        assert!(reason(&accepted.unwrap_err()).contains("protocol"));
        assert!(dialled.is_err());
    }

    fn raw_key(certified_key: Arc<CertifiedKey>) -> Arc<AlwaysResolvesClientRawPublicKeys> {
        Arc::new(AlwaysResolvesClientRawPublicKeys::new(certified_key))
    }

    fn custom_dialler(alpn: &[u8], resolver: Arc<dyn ResolvesClientCert>) -> Endpoint {
        let mut config = rustls::ClientConfig::builder_with_provider(node_provider())
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(RawKeyVerifier))
            .with_client_cert_resolver(resolver);
        config.alpn_protocols = vec![alpn.to_vec()];
        let config = QuicClientConfig::try_from(config).unwrap();
        let mut dialler = Endpoint::client(LOOPBACK).unwrap();
        dialler.set_default_client_config(quinn::ClientConfig::new(Arc::new(config)));
        dialler
    }

    #[cfg(feature = "ring")]
    #[test]
    fn nodes_agree_on_x25519_without_a_retry() {
        use rustls::{ClientConnection, HandshakeKind, NamedGroup, ServerConnection};

        let identity = TlsIdentity::new(&SecretKey::generate());
        let name = ServerName::try_from(server_name(None)).unwrap();
        let mut client =
            ClientConnection::new(identity.link_client().unwrap().into(), name).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();

        let mut server = ServerConnection::new(identity.link_server().unwrap().into()).unwrap();
        server.read_tls(&mut &hello[..]).unwrap();
        server.process_new_packets().unwrap();

        assert_eq!(server.handshake_kind(), Some(HandshakeKind::Full));
        assert_eq!(server.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519);
    }

    #[test]
    fn server_name_carries_the_expected_node_id() {
        let id = SecretKey::from_bytes([3; 32]).id();
        let name = ServerName::try_from(server_name(Some(id))).unwrap();
        assert_eq!(parse_server_name(&name), Some(Some(id)));
        assert_eq!(
            parse_server_name(&ServerName::try_from(server_name(None)).unwrap()),
            Some(None)
        );
    }

    #[test]
    fn node_id_is_read_only_from_a_strong_ed25519_key() {
        let id = SecretKey::from_bytes([3; 32]).id();
        let prefix = spki(&id)[..12].to_vec();
        let spki = |bytes: &[u8]| [&prefix, bytes].concat();
        assert_eq!(node_id(&spki(id.as_bytes())), Some(id));
        assert_eq!(node_id(id.as_bytes()), None);
        assert_eq!(node_id(&spki(&id.as_bytes()[1..])), None);
        assert_eq!(node_id(&[spki(id.as_bytes()), vec![0]].concat()), None);
        let neutral: [u8; 32] = std::array::from_fn(|i| u8::from(i == 0));
        assert_eq!(node_id(&spki(&neutral)), None);
    }
}
