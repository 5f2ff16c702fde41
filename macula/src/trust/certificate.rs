//! A verified certificate.

use std::collections::BTreeSet;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::time::{system_time, unix_seconds};
use super::{CertificateError, Role, SpiffeId};

/// What a verified X.509 certificate states.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Certificate {
    /// The identity of the holder.
    pub id: SpiffeId,
    /// The `notBefore` time. It is not enforced, and serves as the time of issue.
    pub issued: SystemTime,
    /// The earliest `notAfter` time of the certificate and its intermediates.
    pub expires: SystemTime,
    /// The fingerprint of the root CA's name and key, in hexadecimal digits.
    pub authority: String,
    /// The fingerprint of the holder's public key, by which it can be
    /// [revoked](crate::Mesh::revoke): `sha256:`, and the SHA-256 hash of its
    /// `SubjectPublicKeyInfo` in lowercase hexadecimal digits. Empty in the reports of nodes up to
    /// 0.1.1.
    #[serde(default)]
    pub key: String,
    /// The foreign SPIFFE id and the DNS names in the certificate, if a rule of `policy.toml` has
    /// mapped one of them to `id`. Empty if the certificate itself has that id.
    #[serde(default)]
    pub foreign_names: Vec<String>,
    /// The first X509-SVID rule that the certificate or its intermediates violate, as a message.
    #[serde(default)]
    pub violation: Option<String>,
}

impl Certificate {
    /// Whether `now` is in the last quarter of the validity, or later. cert-manager and SPIRE renew
    /// earlier than that.
    pub fn is_due_for_renewal(&self, now: SystemTime) -> bool {
        let expires = unix_seconds(self.expires);
        let validity = expires.saturating_sub(unix_seconds(self.issued));
        unix_seconds(now) > expires - validity / 4
    }

    pub(crate) fn check_expiry(&self, now: u64) -> Result<(), CertificateError> {
        if now <= unix_seconds(self.expires) {
            return Ok(());
        }
        let name = self.id.name.clone();
        Err(CertificateError::Expired { name, expires: self.expires, now: system_time(now) })
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.id.role == Role::Leaf
    }

    /// Checks that the holder may be a member.
    pub(crate) fn check_role(&self) -> Result<(), CertificateError> {
        if self.is_leaf() {
            return Err(CertificateError::Role { role: Role::Leaf, action: "be a member" });
        }
        Ok(())
    }

    /// Checks that the holder may be a member with this name and these tags.
    pub(crate) fn check_member(
        &self,
        name: &str,
        tags: &BTreeSet<String>,
    ) -> Result<(), CertificateError> {
        self.check_role()?;
        self.check_holder(name, tags)
    }

    /// Checks that the certificate has this name and these tags.
    pub(crate) fn check_holder(
        &self,
        name: &str,
        tags: &BTreeSet<String>,
    ) -> Result<(), CertificateError> {
        if !self.id.covers(name) {
            let certified = self.id.name.clone();
            return Err(CertificateError::Name { certified, node: name.to_owned() });
        }
        if self.id.tags != *tags {
            let certified = self.id.tags.clone();
            return Err(CertificateError::Tags { certified, node: tags.clone() });
        }
        Ok(())
    }
}
