//! A device's certificates, key and seeds in one string.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::folder::{self, CA_FILE, CHAIN_FILE, CertFolder, KEY_FILE};
use crate::identity::crypto::provider;
use crate::trust::access::{AccessPolicy, load};
use crate::trust::certificates::authorities::CaBundle;
use crate::trust::certificates::identities::{IdentityRule, IdentityTable};
use crate::trust::certificates::signed::{CertificateRules, Signer};
use crate::trust::{Certificate, TrustError};

/// Names the format, and lets secret scanners find tokens.
const PREFIX: &str = "nebula1_";
const CHECKSUM_BYTES: usize = 4;
const MAX_TOKEN_BYTES: usize = 64 << 10;

/// Everything that a leaf needs to join: its certificate, its private key, the CAs and the seeds.
///
/// A token is a secret, like an API key, and `Debug` does not print it. Parsing ignores white space
/// and a byte order mark, and rejects more than 64 KiB. A token is not reloaded, so renewing its
/// certificate, or changing the CA or the identity rules, needs a new token and a restart.
///
/// ```no_run
/// use macula::trust::Token;
///
/// let text = Token::read("till-7", ["hubs.example.com:443"])?.expose().to_owned();
/// let token: Token = text.parse()?;
/// assert_eq!(token.certificate().id.name, "till-7");
/// # Ok::<(), macula::trust::TrustError>(())
/// ```
#[derive(Clone)]
pub struct Token {
    text: Zeroizing<String>,
    seeds: Vec<String>,
    certs: Arc<CertFolder>,
}

/// Certificates and the key are in DER.
#[derive(Deserialize, Serialize)]
struct Content<'a> {
    seeds: Vec<String>,
    authorities: Vec<&'a [u8]>,
    chain: Vec<&'a [u8]>,
    key: &'a [u8],
}

impl Token {
    /// Creates a token from a [certificate directory](crate::TrustSettings::certs). It includes the
    /// `identities` of the directory's `policy.toml`, by which the device recognises its callers.
    ///
    /// # Errors
    ///
    /// Those of [`Certificate::read`]; a role other than `leaf`; a name that is a prefix; an invalid
    /// seed.
    pub fn read(
        dir: impl AsRef<Path>,
        seeds: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, TrustError> {
        let dir = dir.as_ref();
        Certificate::read(dir)?;
        let authorities = folder::read_certificates(&dir.join(CA_FILE))?;
        let chain = folder::read_certificates(&dir.join(CHAIN_FILE))?;
        let key = Zeroizing::new(folder::read_key_der(&dir.join(KEY_FILE))?);
        let content = Content {
            seeds: seeds.into_iter().map(Into::into).collect(),
            authorities: authorities.iter().map(|der| &**der).collect(),
            chain: chain.iter().map(|der| &**der).collect(),
            key: key.secret_der(),
        };
        let content = Zeroizing::new(postcard::to_vec(&content).map_err(invalid)?);
        let policy = load::read_unless_foreign(&load::path_in(dir))?;
        to_text(&with_identities(&content, policy.as_ref())?).parse()
    }

    /// Returns the string, which contains the private key.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// The certificate, which has the device's realm, name and tags. It may have expired.
    pub fn certificate(&self) -> &Certificate {
        &self.certs.certificate
    }

    /// The seeds.
    pub fn seeds(&self) -> &[String] {
        &self.seeds
    }

    pub(crate) fn certs(&self, now: u64) -> Result<CertFolder, TrustError> {
        let verifier = &self.certs.verifier;
        verify(verifier.bundle.clone(), verifier.rules.clone(), self.certs.signer.clone(), now)
    }
}

/// Appends the policy's identity rules, if it has any.
pub(crate) fn with_identities(
    content: &[u8],
    policy: Option<&AccessPolicy>,
) -> Result<Zeroizing<Vec<u8>>, TrustError> {
    let rules = CertificateRules::from_policy(policy).identities;
    let suffix = if rules.is_empty() { Ok(Vec::new()) } else { postcard::to_vec(&rules) };
    Ok(Zeroizing::new([content, &suffix.map_err(invalid)?].concat()))
}

pub(crate) fn to_text(content: &[u8]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(PREFIX.to_owned());
    URL_SAFE_NO_PAD
        .encode_string(Zeroizing::new([content, &checksum(content)].concat()), &mut text);
    text
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    blake3::hash(content).as_bytes().first_chunk().copied().unwrap_or_default()
}

fn verify(
    bundle: CaBundle,
    rules: CertificateRules,
    signer: Signer,
    now: u64,
) -> Result<CertFolder, TrustError> {
    let dir = Path::new("");
    let verifier = folder::verifier_for(dir, &signer.chain, bundle, rules);
    verifier.and_then(|verifier| CertFolder::new(dir, verifier, signer, now)).map_err(|error| {
        match error {
            TrustError::Certificate { source, .. } => invalid(source),
            other => other,
        }
    })
}

pub(crate) fn invalid(reason: impl fmt::Display) -> TrustError {
    TrustError::Token(reason.to_string())
}

impl FromStr for Token {
    type Err = TrustError;

    fn from_str(text: &str) -> Result<Self, TrustError> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(invalid(format!("it exceeds {MAX_TOKEN_BYTES} bytes")));
        }
        let text = Zeroizing::new(text.replace(|c: char| c.is_whitespace() || c == '\u{feff}', ""));
        let encoded = text.strip_prefix(PREFIX).ok_or_else(|| {
            invalid(format!("it must start with `{PREFIX}`, as `nebula cert token` prints it"))
        })?;
        let damaged = || invalid("it is truncated or mistyped; copy it again");
        let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(encoded).map_err(|_| damaged())?);
        let (content, _) = bytes
            .split_last_chunk()
            .filter(|(content, sum)| checksum(content) == **sum)
            .ok_or_else(damaged)?;

        let (Content { seeds, authorities, chain, key }, rest) =
            postcard::take_from_bytes(content).map_err(invalid)?;
        let tables: Vec<IdentityTable> = if rest.is_empty() {
            Vec::new()
        } else {
            postcard::from_bytes(rest).map_err(invalid)?
        };
        let identities = tables.into_iter().map(IdentityRule::new).collect::<Result<_, _>>();
        let rules = CertificateRules { identities: identities.map_err(invalid)?, is_strict: false };
        seeds.iter().try_for_each(|seed| crate::join::check_seed(seed)).map_err(invalid)?;

        let to_der = |all: Vec<&[u8]>| {
            Vec::from_iter(all.into_iter().map(|der| CertificateDer::from(der.to_vec())))
        };
        let key = PrivateKeyDer::try_from(key).map_err(invalid)?.clone_key();
        let signer = Signer {
            chain: to_der(chain),
            key: provider().key_provider.load_private_key(key).map_err(invalid)?,
        };
        let certs =
            verify(CaBundle::new(&to_der(authorities)).map_err(invalid)?, rules, signer, 0)?;

        if !certs.certificate.is_leaf() || certs.certificate.id.is_prefix() {
            return Err(invalid("its certificate must have the role `leaf` and one device's name"));
        }
        Ok(Self { text, seeds, certs: Arc::new(certs) })
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("id", &self.certificate().id)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}
