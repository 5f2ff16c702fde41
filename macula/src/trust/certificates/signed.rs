//! Signatures by the key of an X.509 certificate, which carry the certificate's chain.
//!
//! A [`Signer`] signs a [`Statement`] with the key of its certificate, whose owner is the *holder*.
//! A [`Verifier`] checks the chain against the trusted CAs, checks the signature, and returns what
//! the holder's [`Certificate`] states. Times are in seconds since the Unix epoch.
//!
//! A chain that breaks a rule of the SPIFFE X509-SVID standard has a *violation*. It is recorded in
//! the certificate, and causes a rejection only under strict [`CertificateRules`].
//!
//! The encoding is `postcard((chain, scheme, signature))`, where `scheme` is a TLS 1.3
//! `SignatureScheme`. rustls-webpki parses and validates the chain.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::SignatureScheme;
use rustls::crypto::hash::HashAlgorithm;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::SigningKey;
use serde::{Deserialize, Serialize};
use webpki::{EndEntityCert, KeyUsage};

use super::authorities::{CaBundle, fingerprint};
use super::certificate::Intermediate;
use super::chain_errors::{invalid, malformed, unsupported_algorithm};
use super::identities::{self, IdentityRule};
use super::svid;
use super::time::{MAX_TIME, system_time, unix_seconds};
use super::x509::Fields;
use crate::identity::NodeId;
use crate::identity::crypto::provider;
use crate::trust::{Certificate, CertificateError, SpiffeId};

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
    /// The bytes that are signed. They cover the realm, so a signature is invalid in any other.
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
#[derive(Clone)]
pub(crate) struct Signer {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: Arc<dyn SigningKey>,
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
        postcard::to_vec(&signed).map_err(|_| malformed())
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer(..)")
    }
}

/// What `policy.toml` says about certificates.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct CertificateRules {
    /// Rules that map a foreign SPIFFE id or a DNS name to an id of this cluster.
    pub(crate) identities: Vec<IdentityRule>,
    /// Certificates that violate the X509-SVID rules are rejected.
    pub(crate) is_strict: bool,
}

/// The CAs that a node trusts, for one realm and trust domain.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) bundle: CaBundle,
    pub(crate) rules: CertificateRules,
    /// The [fingerprints](Certificate::authority) of the CAs in `bundle`.
    pub(crate) authorities: Vec<String>,
    pub(crate) realm: String,
    trust_domain: String,
}

impl Verifier {
    pub(crate) fn new(
        bundle: CaBundle,
        rules: CertificateRules,
        realm: &str,
        trust_domain: &str,
    ) -> Self {
        Self {
            authorities: bundle.anchors.iter().map(fingerprint).collect(),
            bundle,
            rules,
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
        // The encoding starts with the length of the chain. Check it before the list is allocated.
        if postcard::take_from_bytes::<usize>(signed).is_ok_and(|(n, _)| n > MAX_CHAIN_LENGTH) {
            return Err(CertificateError::TooLarge);
        }
        let Ok((signed, [])) = postcard::take_from_bytes::<Signed<'_>>(signed) else {
            return Err(malformed());
        };

        let chain = Vec::from_iter(signed.chain.into_iter().map(CertificateDer::from));
        let (certificate, end_entity) = self.verify_chain(&chain, now)?;

        // As in TLS 1.3, only the first of the provider's algorithms for a scheme applies.
        let scheme = SignatureScheme::from(signed.scheme);
        let mapping = provider().signature_verification_algorithms.mapping;
        let algorithms =
            mapping.iter().find(|(known, _)| *known == scheme && SCHEMES.contains(known));
        let algorithm = algorithms.and_then(|(_, algorithms)| algorithms.first());
        let algorithm = algorithm.ok_or_else(unsupported_algorithm)?;
        let message = statement.message(&self.realm);
        if end_entity.verify_signature(*algorithm, &message, signed.signature).is_err() {
            return Err(CertificateError::Signature);
        }

        certificate.check_expiry(now)?;
        // Revocations are exempt from the X509-SVID rules, so that a stricter policy cannot undo
        // them.
        if matches!(statement, Statement::NodeKey(_)) {
            self.check_conformance(&certificate, now)?;
        }
        Ok(certificate)
    }

    /// Verifies that a trusted CA has issued the chain, for this realm and trust domain. Returns
    /// what it states, and the holder's parsed certificate, with which a signature can be checked.
    ///
    /// The caller must still check the holder's expiry, and any violation.
    pub(crate) fn verify_chain<'c>(
        &self,
        chain: &'c [CertificateDer<'c>],
        now: u64,
    ) -> Result<(Certificate, EndEntityCert<'c>), CertificateError> {
        let (first, intermediates) = chain.split_first().ok_or_else(malformed)?;
        let end_entity = EndEntityCert::try_from(first).map_err(invalid)?;
        let (issued, mut expires) = validity(&end_entity.der())?;
        // The chain is valid only once all its certificates are.
        let mut valid_from = issued;
        for intermediate in intermediates {
            let (not_before, _) = validity(intermediate)?;
            valid_from = valid_from.max(not_before);
        }

        // Clamp the time to the validity. So `notBefore` is not enforced, which lets a device
        // without a clock join. The holder's expiry is left to the caller, whose error can name the
        // holder.
        let time = now.max(valid_from).min(expires);
        let algorithms = provider().signature_verification_algorithms.all;
        let usage = KeyUsage::client_auth();
        let crls = None;
        let extra_path_check = None;
        let path = end_entity
            .verify_for_usage(
                algorithms,
                &self.bundle.anchors,
                intermediates,
                unix_time(time),
                usage,
                crls,
                extra_path_check,
            )
            .map_err(|error| invalid_path(error, first))?;

        // Walk the verified path for its earliest expiry and its first violation.
        let holder = Fields::parse(first).ok_or_else(malformed)?;
        let mut violation = svid::holder_violation(&holder).map(|rule| format!("it {rule}"));
        let mut issuers = Vec::new();
        for der in path.intermediate_certificates().map(webpki::Cert::der) {
            let issuer = Fields::parse(&der).ok_or_else(malformed)?;
            let (not_before, not_after) = validity(&der)?;
            expires = expires.min(not_after);
            let name = issuer.common_name.to_owned();
            issuers.push(Intermediate { name, issued: not_before, expires: not_after });
            if svid::belongs_to_node(&issuer) {
                return Err(CertificateError::Invalid(
                    "its issuer has the id of a node".to_owned(),
                ));
            }
            let rule = svid::intermediate_violation(&issuer);
            violation = violation.or(rule.map(|rule| format!("its intermediate CA {rule}")));
        }

        let (id, foreign_names) = identify(&end_entity, &self.rules.identities)?;
        if !self.bundle.may_certify(path.anchor(), &end_entity, &id) {
            return Err(CertificateError::UnknownIssuer);
        }
        self.check_scope(&id)?;

        let certificate = Certificate {
            id,
            issued: system_time(issued),
            expires: system_time(expires),
            authority: fingerprint(path.anchor()),
            key: key_fingerprint(&end_entity).ok_or_else(unsupported_algorithm)?,
            foreign_names,
            violation,
            intermediates: issuers,
        };
        Ok((certificate, end_entity))
    }

    /// Checks that the id belongs to this verifier's trust domain and realm.
    fn check_scope(&self, id: &SpiffeId) -> Result<(), CertificateError> {
        if id.trust_domain != self.trust_domain {
            return Err(CertificateError::OtherDomain(id.trust_domain.clone()));
        }
        if id.realm != self.realm {
            return Err(CertificateError::OtherRealm(id.realm.clone()));
        }
        Ok(())
    }

    /// Gives a certificate that was verified earlier the identity that the current rules assign.
    pub(crate) fn remap(&self, certificate: &mut Arc<Certificate>) -> Result<(), CertificateError> {
        if certificate.foreign_names.is_empty() {
            return Ok(());
        }
        let id = identities::map(&self.rules.identities, &certificate.foreign_names)?;
        self.check_scope(&id)?;
        if id != certificate.id {
            Arc::make_mut(certificate).id = id;
        }
        Ok(())
    }

    /// The error for a certificate whose chain or CA violates an X509-SVID rule.
    pub(crate) fn violation(
        &self,
        certificate: &Certificate,
        now: u64,
    ) -> Option<CertificateError> {
        let of_authority = || self.bundle.get(&certificate.authority)?.violation(now);
        let rule = certificate.violation.clone().or_else(of_authority)?;
        Some(CertificateError::Nonconforming { name: certificate.id.name.clone(), rule })
    }

    /// The warning for a certificate whose CA in `ca.crt` is due for renewal.
    pub(crate) fn authority_warning(&self, certificate: &Certificate, now: u64) -> Option<String> {
        let authority = self.bundle.get(&certificate.authority)?;
        authority.expiry_warning(unix_seconds(certificate.expires), now)
    }

    /// Fails for a violation of the X509-SVID rules, but only if the rules are strict.
    fn check_conformance(
        &self,
        certificate: &Certificate,
        now: u64,
    ) -> Result<(), CertificateError> {
        if !self.rules.is_strict {
            return Ok(());
        }
        self.violation(certificate, now).map_or(Ok(()), Err)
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
        certificate.check_expiry(now)?;
        self.check_conformance(certificate, now)
    }
}

/// Explains why no path leads from the holder's certificate to a trusted CA.
fn invalid_path(error: webpki::Error, holder: &CertificateDer<'_>) -> CertificateError {
    // If the holder allows `clientAuth`, an intermediate CA must be at fault.
    if matches!(error, webpki::Error::RequiredEkuNotFoundContext(_))
        && Fields::parse(holder).is_some_and(|fields| !fields.lacks_client_auth)
    {
        let reason =
            "the extended key usage of its intermediate CA must include `clientAuth`, or be absent";
        return CertificateError::Invalid(reason.to_owned());
    }
    invalid(error)
}

/// Returns the id in a certificate, without verifying the certificate.
pub(crate) fn unverified_id(
    der: &CertificateDer<'_>,
    rules: &CertificateRules,
) -> Result<SpiffeId, CertificateError> {
    if Fields::parse(der).is_some_and(|fields| fields.is_ca) {
        return Err(invalid(webpki::Error::CaUsedAsEndEntity));
    }
    let certificate = EndEntityCert::try_from(der).map_err(invalid)?;
    let (id, _foreign_names) = identify(&certificate, &rules.identities)?;
    Ok(id)
}

/// Returns the id and the [foreign names](Certificate::foreign_names) of a certificate.
///
/// A single URI that parses as a [`SpiffeId`] is the id. Otherwise the rules must map the foreign
/// SPIFFE id or a DNS name to one.
fn identify(
    certificate: &EndEntityCert<'_>,
    rules: &[IdentityRule],
) -> Result<(SpiffeId, Vec<String>), CertificateError> {
    let uris = Vec::from_iter(certificate.valid_uri_names());
    let error_if_unmapped = match uris[..] {
        [] => CertificateError::UriCount(0),
        [uri] => match uri.parse() {
            Ok(id) => return Ok((id, Vec::new())),
            Err(error) => CertificateError::Id(error),
        },
        _ => return Err(CertificateError::UriCount(uris.len())),
    };

    // URIs and DNS names share one list, in which another kind of URI could pass for a DNS name.
    let ids = uris.into_iter().filter(|uri| uri.starts_with("spiffe://")).map(str::to_owned);
    let names = Vec::from_iter(ids.chain(certificate.valid_dns_names().map(str::to_lowercase)));
    if rules.is_empty() || names.is_empty() {
        return Err(error_if_unmapped);
    }
    Ok((identities::map(rules, &names)?, names))
}

/// Returns `notBefore` and `notAfter`.
///
/// webpki reveals them only in errors, so this provokes both errors, by verifying at a time that is
/// too early and at one that is too late. webpki checks the time first, and so verifies no
/// signature.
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
