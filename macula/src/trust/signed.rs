//! Signatures by the key of an X.509 certificate, which carry the certificate's chain.
//!
//! The encoding is `postcard((chain, scheme, signature))`, where `scheme` is a TLS 1.3
//! `SignatureScheme`. rustls-webpki parses and validates the chain.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::SignatureScheme;
use rustls::crypto::hash::HashAlgorithm;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::sign::SigningKey;
use serde::{Deserialize, Serialize};
use webpki::{EndEntityCert, KeyUsage};

use super::time::{MAX_TIME, system_time};
use super::{Certificate, CertificateError, SpiffeId};
use crate::identity::NodeId;
use crate::identity::crypto::provider;

/// Maximum size of a signature with its chain, in bytes.
pub(crate) const MAX_SIGNED_BYTES: usize = 6 << 10;
const MAX_CHAIN_LENGTH: usize = 5;
/// The schemes that both TLS providers support.
const SCHEMES: [SignatureScheme; 4] = [
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::RSA_PSS_SHA256,
];

/// A statement that a certificate's key signs. The prefixes separate the statements from each other
/// and from TLS, for which the same key may be used.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Statement<'a> {
    /// The node with this id belongs to the certificate's holder.
    NodeKey(NodeId),
    /// The certificates of this name that were issued up to this time are revoked.
    Revocation { name: &'a str, issued_until: u64 },
}

impl Statement<'_> {
    fn message(self, realm: &str) -> Vec<u8> {
        let tag = crate::identity::realm::tag(realm);
        match self {
            Self::NodeKey(node) => [&b"macula node key v1\0"[..], &tag, node.as_bytes()].concat(),
            Self::Revocation { name, issued_until } => {
                let time = issued_until.to_le_bytes();
                [&b"macula revocation v1\0"[..], &tag, &time, name.as_bytes()].concat()
            }
        }
    }
}

#[derive(Deserialize, Serialize)]
struct Signed<'a> {
    #[serde(borrow)]
    chain: Vec<&'a [u8]>,
    scheme: u16,
    signature: &'a [u8],
}

/// A certificate chain, starting with the holder's certificate, and its private key.
pub(crate) struct Signer {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: Arc<dyn SigningKey>,
}

impl Signer {
    pub(crate) fn sign(
        &self,
        realm: &str,
        statement: Statement<'_>,
    ) -> Result<Vec<u8>, CertificateError> {
        let signer = self.key.choose_scheme(&SCHEMES).ok_or_else(unsupported_algorithm)?;
        let signature = signer.sign(&statement.message(realm));
        let signature = signature.map_err(|error| CertificateError::Invalid(error.to_string()))?;
        let chain = self.chain.iter().map(|certificate| &certificate[..]).collect();
        let signed = Signed { chain, scheme: signer.scheme().into(), signature: &signature };
        postcard::to_stdvec(&signed).map_err(|_| malformed())
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer(..)")
    }
}

/// The CAs that a node trusts, for one realm and trust domain.
#[derive(Debug)]
pub(crate) struct Verifier {
    anchors: Vec<TrustAnchor<'static>>,
    /// See [`Certificate::authority`].
    pub(crate) authorities: Vec<String>,
    realm: String,
    trust_domain: String,
}

impl Verifier {
    pub(crate) fn new(anchors: Vec<TrustAnchor<'static>>, realm: &str, trust_domain: &str) -> Self {
        Self {
            authorities: anchors.iter().map(fingerprint).collect(),
            anchors,
            realm: realm.to_owned(),
            trust_domain: trust_domain.to_owned(),
        }
    }

    /// Verifies that a trusted certificate that is valid at `now` has signed the statement.
    pub(crate) fn verify(
        &self,
        signed: &[u8],
        statement: Statement<'_>,
        now: u64,
    ) -> Result<Certificate, CertificateError> {
        if signed.len() > MAX_SIGNED_BYTES {
            return Err(CertificateError::TooLarge);
        }
        // The length of the chain is checked before its list is allocated.
        if postcard::take_from_bytes::<usize>(signed).is_ok_and(|(n, _)| n > MAX_CHAIN_LENGTH) {
            return Err(CertificateError::TooLarge);
        }
        let Ok((signed, [])) = postcard::take_from_bytes::<Signed<'_>>(signed) else {
            return Err(malformed());
        };
        let chain = Vec::from_iter(signed.chain.into_iter().map(CertificateDer::from));
        let (first, intermediates) = chain.split_first().ok_or_else(malformed)?;
        let end_entity = EndEntityCert::try_from(first).map_err(invalid)?;
        let certificate = self.verify_chain(&end_entity, intermediates, now)?;
        let id = &certificate.id;
        if id.trust_domain != self.trust_domain {
            return Err(CertificateError::OtherDomain(certificate.id.trust_domain));
        }
        if id.realm != self.realm {
            return Err(CertificateError::OtherRealm(certificate.id.realm));
        }
        let scheme = SignatureScheme::from(signed.scheme);
        let mapping = provider().signature_verification_algorithms.mapping;
        let algorithms = mapping.iter().find(|(it, _)| *it == scheme && SCHEMES.contains(it));
        let algorithm = algorithms.and_then(|(_, algorithms)| algorithms.first());
        let algorithm = algorithm.ok_or_else(unsupported_algorithm)?;
        let message = statement.message(&self.realm);
        if end_entity.verify_signature(*algorithm, &message, signed.signature).is_err() {
            return Err(CertificateError::Signature);
        }
        certificate.check_expiry(now)?;
        Ok(certificate)
    }

    fn verify_chain(
        &self,
        end_entity: &EndEntityCert<'_>,
        intermediates: &[CertificateDer<'_>],
        now: u64,
    ) -> Result<Certificate, CertificateError> {
        let (issued, mut expires) = validity(&end_entity.der())?;
        let mut valid_from = issued;
        for intermediate in intermediates {
            valid_from = valid_from.max(validity(intermediate)?.0);
        }
        // The holder's expiry is checked last, so that its error can name the certificate.
        let time = now.max(valid_from).min(expires);
        let algorithms = provider().signature_verification_algorithms.all;
        let usage = KeyUsage::client_auth();
        let path = end_entity
            .verify_for_usage(
                algorithms,
                &self.anchors,
                intermediates,
                unix_time(time),
                usage,
                None,
                None,
            )
            .map_err(invalid)?;
        for intermediate in path.intermediate_certificates() {
            expires = expires.min(validity(&intermediate.der())?.1);
        }
        Ok(Certificate {
            id: parse_spiffe_id(end_entity)?,
            issued: system_time(issued),
            expires: system_time(expires),
            authority: fingerprint(path.anchor()),
            key: key_fingerprint(end_entity).ok_or_else(unsupported_algorithm)?,
        })
    }

    /// Checks that a certificate that was verified earlier is still trusted at `now`.
    pub(crate) fn recheck(
        &self,
        certificate: &Certificate,
        now: u64,
    ) -> Result<(), CertificateError> {
        if !self.authorities.contains(&certificate.authority) {
            return Err(CertificateError::UnknownIssuer);
        }
        certificate.check_expiry(now)
    }
}

/// Returns the id in a certificate, without verifying the certificate.
pub(super) fn unverified_id(der: &CertificateDer<'_>) -> Result<SpiffeId, CertificateError> {
    parse_spiffe_id(&EndEntityCert::try_from(der).map_err(invalid)?)
}

fn parse_spiffe_id(certificate: &EndEntityCert<'_>) -> Result<SpiffeId, CertificateError> {
    match Vec::from_iter(certificate.valid_uri_names())[..] {
        [uri] => Ok(uri.parse()?),
        ref uris => Err(CertificateError::UriCount(uris.len())),
    }
}

/// Returns `notBefore` and `notAfter`. webpki reveals them only in errors, and checks them before
/// anything else, so this verifies no signature.
fn validity(der: &CertificateDer<'_>) -> Result<(u64, u64), CertificateError> {
    let certificate = EndEntityCert::try_from(der).map_err(invalid)?;
    let error_at = |time| {
        let usage = KeyUsage::client_auth();
        certificate.verify_for_usage(&[], &[], &[], unix_time(time), usage, None, None).err()
    };
    let not_before = match error_at(0) {
        Some(webpki::Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
        _ => 0,
    };
    match error_at(MAX_TIME + 1) {
        Some(webpki::Error::CertExpired { not_after, .. }) => Ok((not_before, not_after.as_secs())),
        error => Err(error.map_or_else(malformed, invalid)),
    }
}

fn unix_time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

fn fingerprint(anchor: &TrustAnchor<'_>) -> String {
    let mut hash = blake3::Hasher::new_derive_key("macula 2026-12 CA fingerprint, version 1");
    hash.update(&(anchor.subject.len() as u64).to_le_bytes());
    hash.update(&anchor.subject).update(&anchor.subject_public_key_info);
    hash.finalize().to_hex().chars().take(32).collect()
}

/// See [`Certificate::key`]. rustls exposes hash functions only through its cipher suites.
fn key_fingerprint(certificate: &EndEntityCert<'_>) -> Option<String> {
    let provider = provider();
    let suites = provider.cipher_suites.iter().filter_map(|suite| suite.tls13());
    let mut hashes = suites.map(|suite| suite.common.hash_provider);
    let sha256 = hashes.find(|hash| hash.algorithm() == HashAlgorithm::SHA256)?;
    let hash = sha256.hash(&certificate.subject_public_key_info());
    let digits = String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}")));
    Some(format!("sha256:{digits}"))
}

fn malformed() -> CertificateError {
    CertificateError::Invalid("malformed encoding".to_owned())
}

fn unsupported_algorithm() -> CertificateError {
    let reason = "unsupported algorithm; use Ed25519, ECDSA with P-256 or P-384, or RSA with at \
        least 2048 bits, and no SHA-1";
    CertificateError::Invalid(reason.to_owned())
}

fn invalid(error: webpki::Error) -> CertificateError {
    use webpki::Error;
    CertificateError::Invalid(match error {
        // The latter is an issuer with the same name, but another key.
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => {
            return CertificateError::UnknownIssuer;
        }
        Error::UnsupportedSignatureAlgorithmContext(_)
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            return unsupported_algorithm();
        }
        Error::CertExpired { not_after, .. } => {
            let expired = super::Utc(system_time(not_after.as_secs()));
            format!("its intermediate CA expired at {expired}; renew both")
        }
        Error::CertNotValidYet { .. } => {
            "it expired before its intermediate CA became valid; renew it".to_owned()
        }
        Error::CaUsedAsEndEntity => {
            "it is a CA certificate; issue one with `basicConstraints=CA:FALSE`".to_owned()
        }
        Error::EndEntityUsedAsCa => "its issuer is not a CA".to_owned(),
        Error::RequiredEkuNotFoundContext(_) => {
            "its extended key usage must include `clientAuth`, or be absent".to_owned()
        }
        Error::NameConstraintViolation => {
            "its CA has a name constraint that it violates; URI constraints are not supported"
                .to_owned()
        }
        Error::UnsupportedCertVersion => "it must be X.509 version 3".to_owned(),
        error => error.to_string().chars().take(80).collect(),
    })
}
