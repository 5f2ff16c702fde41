//! Reads a certificate directory, in the layout of a Kubernetes TLS Secret.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor};
use rustls::sign::SigningKey;
use zeroize::Zeroizing;

use super::signed::{Signer, Statement, Verifier, unverified_id};
use super::{Certificate, CertificateError, TrustError, unix_seconds};
use crate::identity::crypto::provider;
use crate::identity::file::{PrivateFile, failed};
use crate::identity::{FileError, NodeId};
use crate::text;

pub(super) const CA_FILE: &str = "ca.crt";
pub(super) const CHAIN_FILE: &str = "tls.crt";
pub(super) const KEY_FILE: &str = "tls.key";
pub(super) const REVOCATIONS_FILE: &str = "revoked.pem";
/// Maximum size of a file with certificates or a key, in bytes.
pub(super) const MAX_FILE_BYTES: usize = 256 << 10;

/// The content of a certificate directory, which is consistent in itself.
#[derive(Debug)]
pub(crate) struct CertFolder {
    pub(crate) verifier: Verifier,
    pub(crate) signer: Signer,
    pub(crate) certificate: Arc<Certificate>,
}

impl Certificate {
    /// Reads the certificate in a [directory](crate::MeshBuilder::certs), and verifies it against
    /// the CAs and the key there. An expired certificate is not an error.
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
}

impl CertFolder {
    pub(crate) fn read(dir: &Path, now: u64) -> Result<Self, TrustError> {
        let rejected = |source| TrustError::Certificate { dir: dir.to_owned(), source };
        let chain = read_certificates(&dir.join(CHAIN_FILE))?;
        let anchors = read_anchors(&dir.join(CA_FILE))?;
        let signer = Signer { chain, key: read_key(&dir.join(KEY_FILE))? };
        let id = signer.chain.first().ok_or(CertificateError::Missing).and_then(unverified_id);
        let id = id.map_err(rejected)?;
        let verifier = Verifier::new(anchors, &id.realm, &id.trust_domain);
        // Verify what peers will verify, so that errors appear on the node that can fix them.
        let statement = Statement::NodeKey(NodeId::from_bytes([0; 32]));
        let signed = signer.sign(&id.realm, statement).map_err(rejected)?;
        let certificate = verifier.verify(&signed, statement, now).map_err(rejected)?;
        Ok(Self { verifier, signer, certificate: Arc::new(certificate) })
    }
}

fn read_anchors(path: &Path) -> Result<Vec<TrustAnchor<'static>>, TrustError> {
    let anchor = |der: &CertificateDer<'_>| match webpki::anchor_from_trusted_cert(der) {
        Ok(anchor) => Ok(anchor.to_owned()),
        Err(error) => Err(invalid(path, format!("cannot parse a CA certificate: {error}"))),
    };
    read_certificates(path)?.iter().map(anchor).collect()
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let text = read_text(path, MAX_FILE_BYTES)?.ok_or_else(|| missing(path))?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(invalid(
            path,
            "expected a PEM block that starts with `-----BEGIN CERTIFICATE-----`",
        )),
        certificates => certificates.map_err(|error| invalid_pem(path, &error)),
    }
}

fn read_key(path: &Path) -> Result<Arc<dyn SigningKey>, TrustError> {
    let bytes = PrivateFile::new(path).read(MAX_FILE_BYTES)?.ok_or_else(|| missing(path))?;
    let text = Zeroizing::new(decode(path, &bytes)?);
    if text.contains("ENCRYPTED") {
        return Err(invalid(path, "the key is encrypted; decrypt it with `openssl pkey`"));
    }
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes());
    let key = key.map_err(|error| invalid_pem(path, &error))?;
    provider().key_provider.load_private_key(key).map_err(|_| {
        invalid(path, "expected an Ed25519, P-256 or P-384 key, or an RSA key of 2048 to 4096 bits")
    })
}

/// Reads a text file that is not secret. Returns `None` if it does not exist.
pub(super) fn read_text(path: &Path, limit: usize) -> Result<Option<String>, TrustError> {
    read_bytes(path, limit)?.map(|bytes| decode(path, &bytes)).transpose()
}

pub(super) fn read_bytes(path: &Path, limit: usize) -> Result<Option<Vec<u8>>, TrustError> {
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
    let not_text = |_| invalid(path, "expected PEM text; convert DER with `openssl … -inform DER`");
    let text = Zeroizing::new(text::decode(bytes).map_err(not_text)?);
    // Files that were joined with `cat` may have byte order marks between their blocks, or nothing.
    let text = Zeroizing::new(text.replace("----------BEGIN", "-----\n-----BEGIN"));
    let lines = text.split(['\r', '\n', '\u{feff}']).map(str::trim).filter(|it| !it.is_empty());
    Ok(Vec::from_iter(lines).join("\n"))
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

pub(super) fn invalid(path: &Path, reason: impl Into<String>) -> TrustError {
    TrustError::Content { path: path.to_owned(), reason: reason.into() }
}
