//! A verified certificate. Times of type `u64` are in seconds since the Unix epoch.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use nebula_util::text::Safe;
use serde::{Deserialize, Serialize};

use super::time::{is_ca_expiry_near, is_due_for_renewal, system_time, unix_seconds};
use crate::trust::{CertificateError, Role, SpiffeId};

/// The last quarter of an intermediate CA's validity can be years, of which only the end is urgent.
const URGENT_CA_EXPIRY: Duration = Duration::from_secs(30 * 24 * 3600);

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
    /// `SubjectPublicKeyInfo` in lowercase hexadecimal digits.
    #[serde(default)]
    pub key: String,
    /// The foreign SPIFFE id and the DNS names in the certificate, if a rule of `policy.toml` has
    /// mapped one of them to `id`. Empty if the certificate itself has that id.
    #[serde(default)]
    pub foreign_names: Vec<String>,
    /// The first X509-SVID rule that the certificate or its intermediates violate, as a message.
    #[serde(default)]
    pub violation: Option<String>,
    /// The intermediate CAs of the verified path.
    #[serde(default)]
    pub(crate) intermediates: Vec<Intermediate>,
}

/// An intermediate CA on the path from a certificate to its trusted CA.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Intermediate {
    /// The common name, which may be empty.
    pub(crate) name: String,
    pub(crate) issued: u64,
    pub(crate) expires: u64,
}

impl Certificate {
    /// Whether `now` is in the last quarter of the validity, or later. cert-manager and SPIRE renew
    /// earlier than that.
    pub fn is_due_for_renewal(&self, now: SystemTime) -> bool {
        is_due_for_renewal(unix_seconds(self.issued), unix_seconds(self.expires), unix_seconds(now))
    }

    /// The certificates of the chain whose expiry is about to exclude the holder, each with that
    /// expiry. They are named as in an [incident](crate::IncidentKind::CertificateExpiring).
    pub fn expiring_in_chain(&self, now: SystemTime) -> Vec<(String, SystemTime)> {
        let own = self.is_due_for_renewal(now).then(|| (self.id.name.clone(), self.expires));

        // Any other CA that is due is only a flaw, which neither fails `doctor` nor pages anyone.
        let is_urgent = |(_, expires): &(String, SystemTime)| {
            let time_left = expires.duration_since(now).unwrap_or_default();
            *expires <= self.expires && time_left <= URGENT_CA_EXPIRY
        };
        let intermediates = self.expiring_intermediates(unix_seconds(now));
        own.into_iter().chain(intermediates.filter(is_urgent)).collect()
    }

    /// The display names and expiry times of the intermediate CAs that are due for renewal.
    ///
    /// Each CA is measured by its own validity, which a renewal of the holder does not change.
    pub(crate) fn expiring_intermediates(
        &self,
        now: u64,
    ) -> impl Iterator<Item = (String, SystemTime)> {
        let all = self.intermediates.iter();
        all.filter(move |ca| is_ca_expiry_near(ca.issued, ca.expires, now)).map(|ca| {
            let name = format!("intermediate CA {}", Safe(&ca.name));
            (name.trim_end().to_owned(), system_time(ca.expires))
        })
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
