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
//!
//! # Limits
//! A credential is at most 6 KiB, with at most four intermediate certificates. `notBefore` is not
//! enforced, so that a device without a clock can join. A node holds at most 4096 revocations.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod certificate;
mod error;
pub(crate) mod folder;
pub(crate) mod policy;
pub(crate) mod revocation;
pub(crate) mod revocation_file;
pub(crate) mod signed;
pub(crate) mod sources;
mod spiffe;
mod status;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod time;

pub use certificate::Certificate;
pub use error::{CertificateError, RevokeError, TrustError};
pub use revocation::Revocation;
pub use spiffe::{Role, SpiffeId, SpiffeIdError};
pub use status::TrustStatus;
#[doc(hidden)]
pub use time::Utc;
pub(crate) use time::unix_seconds;
