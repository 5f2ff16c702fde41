//! The errors of certificates, their files and revocations.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::SystemTime;

use nebula_util::text::Safe;
use nebula_util::utc::Utc;

use super::certificates::signed::MAX_SIGNED_BYTES;
use super::revocation::MAX_REVOCATIONS;
use super::{Role, SpiffeIdError};
use crate::identity::FileError;

/// Why a certificate is rejected. The node that presented the certificate receives this message.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateError {
    /// The node has no certificate, and the verifier accepts no cluster secret.
    #[error(
        "a certificate is required, but none was presented; set MACULA_CERTS on the node that \
         lacks one, or MACULA_ALLOW_COOKIE=1 on the others during a migration"
    )]
    Missing,
    /// The chain exceeds 6 KiB, or has more than four intermediate certificates.
    #[error(
        "certificate chain exceeds {MAX_SIGNED_BYTES} bytes or four intermediate certificates; \
         omit the root, or use ECDSA keys"
    )]
    TooLarge,
    /// No trusted CA has issued the certificate.
    #[error(
        "certificate is not issued by a CA in the verifier's `ca.crt`; add the CA there, or the \
         intermediate certificates to `tls.crt`"
    )]
    UnknownIssuer,
    /// The chain is invalid, for the given reason.
    #[error("invalid certificate: {0}")]
    Invalid(String),
    /// The certificate has this number of URIs instead of one.
    #[error(
        "certificate must have one URI, its SPIFFE id, among its alternative names, but has {0}"
    )]
    UriCount(usize),
    /// The URI is not the id of a node.
    #[error(transparent)]
    Id(#[from] SpiffeIdError),
    /// The certificate is for this realm, which is not the node's.
    #[error("certificate is for another realm, `{0}`")]
    OtherRealm(String),
    /// The certificate is for this trust domain, which is not the node's.
    #[error("certificate is for another trust domain, `{0}`; use one domain for all nodes")]
    OtherDomain(String),
    /// The certificate's key has not signed this node id or revocation.
    #[error("signature was not made by the certificate's key; `tls.key` must belong to `tls.crt`")]
    Signature,
    /// The certificate or one of its intermediates has expired.
    #[error(
        "certificate `{}` expired at {}, and the verifier's clock says {}; renew it, or correct \
         the clock",
        Safe(name), Utc(*expires), Utc(*now)
    )]
    Expired {
        /// The name in the certificate.
        name: String,
        /// The end of the chain's validity.
        expires: SystemTime,
        /// The time on the verifying node.
        now: SystemTime,
    },
    /// The certificate is revoked.
    #[error(
        "certificate `{}` is revoked, like all of that name issued up to {}",
        Safe(name), Utc(*issued_until)
    )]
    Revoked {
        /// The name in the certificate.
        name: String,
        /// See [`Revocation::issued_until`](super::Revocation::issued_until).
        issued_until: SystemTime,
    },
    /// The certificate's key is revoked.
    #[error("certificate `{}` is revoked, like all with the key {}", Safe(name), Safe(key))]
    KeyRevoked {
        /// The name in the certificate.
        name: String,
        /// See [`Certificate::key`](super::Certificate::key).
        key: String,
    },
    /// The certificate does not cover the node's name.
    #[error(
        "certificate has the name `{}`, but the node is named `{}`",
        Safe(certified),
        Safe(node)
    )]
    Name {
        /// The name in the certificate.
        certified: String,
        /// The name of the node.
        node: String,
    },
    /// The certificate has other tags than the node.
    #[error("certificate has the tags [{}], but the node has [{}]", list(certified), list(node))]
    Tags {
        /// The tags in the certificate.
        certified: BTreeSet<String>,
        /// The tags of the node.
        node: BTreeSet<String>,
    },
    /// The certificate has this role, which does not permit the action.
    #[error("certificate has the role `{role}`, which cannot {action}")]
    Role {
        /// The role in the certificate.
        role: Role,
        /// What its holder tried to do.
        action: &'static str,
    },
    /// No rule of `policy.toml` maps these foreign names.
    #[error("no `[[identities]]` rule in the verifier's `policy.toml` matches `{}`", Safe(.0))]
    Unmapped(String),
    /// The certificate violates the X509-SVID specification, and the policy has the mode `deny`.
    #[error(
        "certificate `{}` is not a valid X509-SVID, which a policy in mode `deny` requires: {rule}",
        Safe(name)
    )]
    Nonconforming {
        /// The name in the certificate.
        name: String,
        /// The rule that it violates.
        rule: String,
    },
}

impl CertificateError {
    pub(crate) fn is_revoked(&self) -> bool {
        matches!(self, Self::Revoked { .. } | Self::KeyRevoked { .. })
    }
}

fn list(tags: &BTreeSet<String>) -> String {
    Vec::from_iter(tags.iter().map(|tag| Safe(tag).to_string())).join(", ")
}

/// An error loading a node's certificates or revocations. No file was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    /// A file cannot be read or written, or the private key is readable by other users.
    #[error(transparent)]
    File(#[from] FileError),
    /// A file is missing, or its content is invalid.
    #[error("invalid file `{}`: {reason}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong, and how to fix it.
        reason: String,
    },
    /// The node's own certificate is rejected.
    #[error("cannot use the certificate in `{}`: {source}", dir.display())]
    Certificate {
        /// The directory with the certificate.
        dir: PathBuf,
        /// Why it is rejected.
        source: CertificateError,
    },
    /// The node has both certificates and a cluster secret, which is given by this source.
    #[error(
        "this node has both certificates and a cluster secret ({0}); remove the secret, or set \
         MACULA_ALLOW_COOKIE to 1 to accept both during a migration, or to 0 to ignore it"
    )]
    UnexpectedCookie(String),
    /// `MACULA_ALLOW_COOKIE` has this value.
    #[error("invalid MACULA_ALLOW_COOKIE `{}`: expected `1` or `0`", Safe(.0))]
    AllowCookie(String),
    /// A [`Token`](super::Token) is invalid for this reason.
    #[error("cannot use the token: {0}")]
    Token(String),
    /// The node [requires a policy](crate::TrustSettings::require_policy), and has none for this reason.
    #[error("an access policy is required, but {0}")]
    PolicyRequired(String),
}

/// An error [revoking](crate::Mesh::revoke) certificates. Nothing was revoked.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RevokeError {
    /// This node has no certificate.
    #[error("cannot revoke without a certificate; use one with the role `admin`")]
    NoCertificate,
    /// This node's certificate is not that of an admin, or is not valid at the given time.
    #[error("cannot revoke: {0}")]
    Signer(#[from] CertificateError),
    /// The name cannot be that of a certificate.
    #[error("invalid name: expected 1 to 255 bytes without invisible characters")]
    Name,
    /// The set of revocations is full.
    #[error(
        "cannot revoke more than {MAX_REVOCATIONS} names; replace the CA, which empties the set"
    )]
    Full,
}
