//! Reads a certificate directory, in the layout of a Kubernetes TLS Secret.
//!
//! The directory has the trusted CAs (`ca.crt`), the certificate of the node (the *holder*)
//! followed by its intermediate CAs (`tls.crt`), and the holder's private key (`tls.key`). An
//! optional `policy.toml` supplies the [`CertificateRules`].
//!
//! `now` is in seconds since the Unix epoch. Verification ignores `notBefore`, so passing an early
//! time for `now` turns off the check of the expiry.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nebula_util::text;
use nebula_util::utc::Utc;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SigningKey;
use zeroize::Zeroizing;

use crate::identity::crypto::provider;
use crate::identity::file::{PrivateFile, failed};
use crate::identity::{FileError, NodeId};
use crate::trust::access::load;
use crate::trust::certificates::authorities::{Authority, CaBundle};
use crate::trust::certificates::signed::{
    CertificateRules, Signer, Statement, Verifier, unverified_id,
};
use crate::trust::certificates::time::system_time;
use crate::trust::certificates::x509::{Fields, ec_key_defect};
use crate::trust::{Certificate, CertificateError, TrustError, unix_seconds};

pub(crate) const CA_FILE: &str = "ca.crt";
pub(crate) const CHAIN_FILE: &str = "tls.crt";
pub(crate) const KEY_FILE: &str = "tls.key";
pub(crate) const REVOCATIONS_FILE: &str = "revoked.pem";
/// Maximum size of a file with certificates or a key, in bytes.
pub(crate) const MAX_FILE_BYTES: usize = 256 << 10;

/// The content of a certificate directory whose files belong together: the key matches the
/// certificate, and a trusted CA has issued the certificate.
#[derive(Debug)]
pub(crate) struct CertFolder {
    /// Verifies certificates against `ca.crt` and the rules.
    pub(crate) verifier: Verifier,
    /// Signs with `tls.key`, and attaches `tls.crt`.
    pub(crate) signer: Signer,
    /// The verified content of `tls.crt`.
    pub(crate) certificate: Arc<Certificate>,
}

impl Certificate {
    /// Reads the certificate in a [directory](crate::TrustSettings::certs), and verifies it against
    /// the CAs, the key and the policy there. An expired certificate is not an error.
    ///
    /// ```no_run
    /// let certificate = macula::trust::Certificate::read("/etc/shop/certs")?;
    /// println!("{}", certificate.id);
    /// # Ok::<(), macula::trust::TrustError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// A file is missing or invalid, or the three files do not belong together.
    pub fn read(dir: impl AsRef<Path>) -> Result<Self, TrustError> {
        let folder = CertFolder::read(dir.as_ref(), unix_seconds(SystemTime::UNIX_EPOCH))?;
        Ok(Arc::unwrap_or_clone(folder.certificate))
    }

    /// Like [`read`](Self::read), but needs no key, and also returns the warnings that a node with
    /// these files would log. A violation of the X509-SVID rules is a warning under any policy.
    ///
    /// ```no_run
    /// let (certificate, warnings) = macula::trust::Certificate::inspect("db-1")?;
    /// println!("{}: {warnings:?}", certificate.id);
    /// # Ok::<(), macula::trust::TrustError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// A file is missing or invalid, or no CA in `ca.crt` has issued the certificate.
    pub fn inspect(dir: impl AsRef<Path>) -> Result<(Self, Vec<String>), TrustError> {
        let dir = dir.as_ref();
        let chain = read_chain(&dir.join(CHAIN_FILE))?;
        let verifier =
            verifier_for(dir, &chain, read_bundle(&dir.join(CA_FILE))?, read_rules(dir)?)?;
        let before_any_expiry = 0;
        let verified = verifier.verify_chain(&chain, before_any_expiry);
        let (certificate, _) = verified.map_err(|error| rejected(dir, &verifier.bundle, error))?;
        let warnings = warnings(&verifier, &certificate, unix_seconds(SystemTime::now()));
        Ok((certificate, warnings))
    }
}

impl CertFolder {
    pub(crate) fn read(dir: &Path, now: u64) -> Result<Self, TrustError> {
        Self::read_with(dir, read_rules(dir)?, now)
    }

    /// Like `read`, but with these rules instead of those in the directory's `policy.toml`.
    pub(crate) fn read_with(
        dir: &Path,
        rules: CertificateRules,
        now: u64,
    ) -> Result<Self, TrustError> {
        let chain = read_chain(&dir.join(CHAIN_FILE))?;
        let bundle = read_bundle(&dir.join(CA_FILE))?;
        let signer = Signer { chain, key: read_key(&dir.join(KEY_FILE))? };
        Self::new(dir, verifier_for(dir, &signer.chain, bundle, rules)?, signer, now)
    }

    /// The same files under other rules. An expired certificate is not an error.
    pub(crate) fn with_rules(
        &self,
        dir: &Path,
        rules: CertificateRules,
        now: u64,
    ) -> Result<Self, TrustError> {
        let verifier = verifier_for(dir, &self.signer.chain, self.verifier.bundle.clone(), rules)?;
        let while_unexpired = now.min(unix_seconds(self.certificate.expires));
        Self::new(dir, verifier, self.signer.clone(), while_unexpired)
    }

    /// Signs a dummy node id and verifies the result as a peer would, so that errors appear on the
    /// node that can fix them. `dir` is only used in errors.
    pub(crate) fn new(
        dir: &Path,
        verifier: Verifier,
        signer: Signer,
        now: u64,
    ) -> Result<Self, TrustError> {
        let statement = Statement::NodeKey(NodeId::from_bytes([0; 32]));
        let signed = signer.sign(&verifier.realm, statement);
        let certificate = signed.and_then(|signed| verifier.verify(&signed, statement, now));
        let certificate = certificate.map_err(|error| rejected(dir, &verifier.bundle, error))?;
        Ok(Self { verifier, signer, certificate: Arc::new(certificate) })
    }

    /// The root CA, if its expiry will exclude the node before the certificate's own does. Only
    /// strict rules reject a certificate whose root CA has expired.
    fn limiting_authority(&self) -> Option<&Authority> {
        let authority = self.verifier.bundle.get(&self.certificate.authority)?;
        let is_earlier = authority.expires < unix_seconds(self.certificate.expires);
        (self.verifier.rules.is_strict && is_earlier).then_some(authority)
    }

    /// The time from which the certificate is rejected.
    pub(crate) fn expires(&self) -> SystemTime {
        self.limiting_authority().map_or(self.certificate.expires, |ca| system_time(ca.expires))
    }

    /// Whether the root CA limits the certificate's validity, and is due for renewal.
    pub(crate) fn is_authority_due_for_renewal(&self, now: u64) -> bool {
        self.limiting_authority().is_some_and(|ca| ca.is_due_for_renewal(now))
    }

    pub(crate) fn warnings(&self, now: u64) -> Vec<String> {
        warnings(&self.verifier, &self.certificate, now)
    }
}

/// Creates the verifier for the realm and trust domain of the chain's holder.
pub(crate) fn verifier_for(
    dir: &Path,
    chain: &[CertificateDer<'_>],
    bundle: CaBundle,
    rules: CertificateRules,
) -> Result<Verifier, TrustError> {
    let id = chain
        .first()
        .ok_or(CertificateError::Missing)
        .and_then(|holder| unverified_id(holder, &rules));
    let id = id.map_err(|error| rejected(dir, &bundle, error))?;
    Ok(Verifier::new(bundle, rules, &id.realm, &id.trust_domain))
}

/// The error for a directory whose own certificate fails verification. It blames `ca.crt` if a
/// node's certificate there was probably meant as the issuer.
fn rejected(dir: &Path, bundle: &CaBundle, source: CertificateError) -> TrustError {
    if source == CertificateError::UnknownIssuer && bundle.has_node_certificate {
        let reason = "none of its CAs has issued `tls.crt`, and the node's certificate in it cannot \
            act as an issuer; use a CA with `basicConstraints=CA:TRUE` and without a node's id";
        return invalid(&dir.join(CA_FILE), reason);
    }
    TrustError::Certificate { dir: dir.to_owned(), source }
}

/// What an operator should correct in files that work.
fn warnings(verifier: &Verifier, certificate: &Certificate, now: u64) -> Vec<String> {
    let mut warnings =
        Vec::from_iter(verifier.violation(certificate, now).map(|violation| violation.to_string()));

    for (issuer, expires) in certificate.expiring_intermediates(now) {
        warnings.push(format!(
            "`{issuer}` in `tls.crt` expires at {}; renew that CA, and then the certificates that \
             it has issued",
            Utc(expires)
        ));
    }
    warnings.extend(verifier.authority_warning(certificate, now));

    if verifier.bundle.has_crl {
        warnings.push("`ca.crt` has a CRL, which is not enforced; use `nebula revoke`".to_owned());
    }
    if verifier.bundle.has_node_certificate {
        warnings.push("`ca.crt` has a node's certificate, which is not trusted as a CA".to_owned());
    }
    warnings
}

fn read_rules(dir: &Path) -> Result<CertificateRules, TrustError> {
    Ok(CertificateRules::from_policy(load::read_unless_foreign(&load::path_in(dir))?.as_ref()))
}

fn read_bundle(path: &Path) -> Result<CaBundle, TrustError> {
    let text = read_text(path, MAX_FILE_BYTES)?.ok_or_else(|| missing(path))?;
    let mut bundle = CaBundle::new(&parse_certificates(path, &text)?)
        .map_err(|error| invalid(path, format!("cannot parse a CA certificate: {error}")))?;
    bundle.has_crl = text.lines().any(|line| line.starts_with("-----BEGIN X509 CRL-----"));
    Ok(bundle)
}

pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    parse_certificates(path, &read_text(path, MAX_FILE_BYTES)?.ok_or_else(|| missing(path))?)
}

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let chain = read_certificates(path)?;
    let is_ca = |der: &CertificateDer<'_>| Fields::parse(der).is_some_and(|fields| fields.is_ca);
    if chain.first().is_some_and(is_ca) && !chain.iter().all(is_ca) {
        let reason = "the chain is in the wrong order; put the node's certificate before its CAs";
        return Err(invalid(path, reason));
    }
    Ok(chain)
}

fn parse_certificates(path: &Path, text: &str) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    check_block_starts(path, text)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(invalid(
            path,
            "expected a PEM block that starts with `-----BEGIN CERTIFICATE-----`",
        )),
        certificates => certificates.map_err(|error| invalid_pem(path, &error)),
    }
}

pub(crate) fn read_key_der(path: &Path) -> Result<PrivateKeyDer<'static>, TrustError> {
    let bytes = PrivateFile::new(path).read(MAX_FILE_BYTES)?.ok_or_else(|| missing(path))?;
    let text = Zeroizing::new(decode(path, &bytes)?);
    if text.contains("ENCRYPTED") {
        return Err(invalid(path, "the key is encrypted; decrypt it with `openssl pkey`"));
    }
    check_block_starts(path, &text)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| invalid_pem(path, &error))
}

fn read_key(path: &Path) -> Result<Arc<dyn SigningKey>, TrustError> {
    let key = read_key_der(path)?;
    let reason = ec_key_defect(&key)
        .unwrap_or("expected an Ed25519, P-256 or P-384 key, or an RSA key of 2048 to 4096 bits");
    provider().key_provider.load_private_key(key).map_err(|_| invalid(path, reason))
}

/// Reads a text file that is not secret. Returns `None` if it does not exist.
pub(crate) fn read_text(path: &Path, limit: usize) -> Result<Option<String>, TrustError> {
    read_bytes(path, limit)?.map(|bytes| decode(path, &bytes)).transpose()
}

/// Reads a file of at most `limit` bytes. Returns `None` if it does not exist.
pub(crate) fn read_bytes(path: &Path, limit: usize) -> Result<Option<Vec<u8>>, TrustError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(limit as u64 + 1).read_to_end(&mut bytes)) {
        Ok(length) if length > limit => {
            Err(FileError::TooLarge { path: path.to_owned(), limit }.into())
        }
        Ok(_) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("read", path, error).into()),
    }
}

fn decode(path: &Path, bytes: &[u8]) -> Result<String, TrustError> {
    let reason = "expected PEM text in UTF-8; convert DER with `openssl … -inform DER`";
    text::decode(bytes).map_err(|_| invalid(path, reason))
}

/// Rejects a block that the PEM parser would skip, such as a CA that was appended to a file without
/// a final newline.
pub(super) fn check_block_starts(path: &Path, text: &str) -> Result<(), TrustError> {
    let is_skipped = |line: &str| !line.starts_with('#') && line.find("-----BEGIN") > Some(0);
    let Some(index) = text.lines().position(is_skipped) else { return Ok(()) };
    let reason =
        format!("line {}: `-----BEGIN` must start a line; put a line break before it", index + 1);
    Err(invalid(path, reason))
}

/// Omits the details of the parser's error, which may quote a private key.
fn invalid_pem(path: &Path, error: &pem::Error) -> TrustError {
    let reason = match error {
        pem::Error::NoItemsFound => "expected a PEM block with a private key",
        pem::Error::MissingSectionEnd { .. } => "a PEM block has no end; the file is truncated",
        _ => "a PEM block is malformed",
    };
    invalid(path, reason)
}

fn missing(path: &Path) -> TrustError {
    let reason = format!(
        "it does not exist; the directory must have `{CA_FILE}`, `{CHAIN_FILE}` and `{KEY_FILE}`, \
         as `nebula cert new` writes them"
    );
    invalid(path, reason)
}

pub(crate) fn invalid(path: &Path, reason: impl Into<String>) -> TrustError {
    TrustError::Content { path: path.to_owned(), reason: reason.into() }
}
