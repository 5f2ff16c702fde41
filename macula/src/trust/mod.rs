//! Authentication of peers: by cluster secret, or by X.509 certificates that can be revoked.
//!
//! # Guarantee
//! A peer is admitted, and stays connected, only while it has proved a cluster secret that this
//! node accepts, or a certificate that is trusted, unexpired and not revoked. On a node that
//! accepts only certificates, every name and tag in the directory is proved by one.
//!
//! # Protocol
//! Certificates are not part of the TLS handshake, so that renewing one keeps the node id, and so
//! that nodes without one can still connect. Instead, the certificate's key signs the node id. The
//! chain and that signature form the node's *credential*, which it presents at admission and in its
//! directory record. When its files change, a node sends new proofs on its open connections, so a
//! rotation or a renewal interrupts no call.
//!
//! A [`Revocation`] is a statement signed by an admin. All nodes replicate the set of revocations.
//! A member that rejects a revoked node sends it the statement, so that the node finds out.
//!
//! A node stores revocations next to its identity file, or else in its configuration directory. It
//! logs them under the target `macula::trust`.
//!
//! # Limits
//! A credential is at most 6 KiB, with at most four intermediate certificates. `notBefore` is not
//! enforced, so that a device without a clock can join. A node holds at most 4096 revocations.
//!
//! A node whose clock is far ahead isolates itself.
//!
//! A policy file has at most 256 KiB, and each of its lists at most 256 rules. Rules compare names
//! byte for byte, without Unicode normalization.
//!
//! | subject | accepted |
//! |---|---|
//! | `ca.crt` | the trusted CAs; a node's certificate or a CRL is ignored with a warning |
//! | `tls.crt` | the node's certificate, followed by any intermediate CAs |
//! | `tls.key` | unencrypted PEM that is not world-readable |
//! | keys | Ed25519, ECDSA with P-256 or P-384, RSA with 2048 to 4096 bits |
//! | extended key usage | absent, or including `clientAuth` |
//! | names and tags in the URI | percent-encoded, except for letters, digits and `._-` |
//!
//! CRLs, OCSP, CAs with URI name constraints and ECDSA signatures with SHA-512 are not supported.
//! A certificate that violates the X509-SVID rules, or whose CA has expired, causes a warning. A
//! policy in mode `deny` rejects it, but still accepts the revocations that it has signed.
//!
//! # Expiry
//! Each certificate of a chain causes a warning in the last quarter of its own validity. For a CA,
//! that is a [`CertificateFlawed`](crate::IncidentKind::CertificateFlawed), because issuers such as
//! SPIRE routinely sign that late. It starts at most 180 days ahead, and not for a CA that is valid
//! for under 14 days, unless a root expires before `tls.crt`. Shortly before the CA ends the
//! validity of the node's certificate, it is also a
//! [`CertificateExpiring`](crate::IncidentKind::CertificateExpiring).
//!
//! # Reloading
//! A node keeps its previous certificate if the new files are invalid or half-written, or have
//! another name or other tags; if the new certificate is revoked; or if the new CAs have certified
//! none of the other members. It keeps its previous secrets if a file is invalid, if both files
//! have the same secret, or if it has accepted neither of the new secrets before. It logs why.
//! It keeps its previous policy if the new one would reject its own certificate, or those of all
//! other members.
//!
//! The cluster never sends a new secret, because a thief of the old one would receive it too.
//!
//! # X509-SVID rules
//!
//! | certificate | must have | must not have |
//! |---|---|---|
//! | a node's | a critical key usage with `digitalSignature`; both `serverAuth` and `clientAuth`, if it has an extended key usage | `keyCertSign` or `cRLSign` |
//! | an intermediate CA | a critical key usage with `keyCertSign` | a SPIFFE id with a path |
//! | a CA in `ca.crt` | `CA:TRUE`; `keyCertSign`, if it has a key usage | a SPIFFE id with a path; an expiry in the past |
//!
//! A node's certificate never acts as an issuer. A self-signed one in `ca.crt` vouches only for its
//! own id and key, and mode `deny` rejects it.
//!
//! # Identity rules
//!
//! An `[[identities]]` rule in `policy.toml` has a `uri` or `dns` pattern, such as Consul's
//! `spiffe://ID.consul/ns/*/dc/*/svc/{service}`, and gives a `realm`, `role`, `name` and optional
//! `tags`. The name and the tags can use the placeholders. Set `trust_domain` to the domain of the
//! cluster's own ids, if that is not `cluster.local`.
//!
//! A certificate's wildcard name matches nothing, and a certificate with an id of nebula's own form
//! is never mapped. When the rules change, a node disconnects the peers that no longer match.
//! Changing a member's own tags takes a restart.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub mod access;
pub(crate) mod certificates;
mod error;
pub(crate) mod files;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
pub(crate) mod policy;
pub(crate) mod revocation;
#[cfg(any(test, feature = "fuzzing"))]
mod samples;
mod status;
pub(crate) mod store;
#[cfg(test)]
mod tests;

pub use self::certificates::certificate::Certificate;
pub use self::certificates::spiffe::{Role, SpiffeId, SpiffeIdError};
pub(crate) use self::certificates::time::unix_seconds;
pub use self::files::token::Token;
pub use crate::wire_keys::FEED_EVENT_METADATA;
pub use access::policy::{PolicyMode, PolicyStatus};
pub use error::{CertificateError, RevokeError, TrustError};
pub use revocation::Revocation;
pub use status::TrustStatus;
