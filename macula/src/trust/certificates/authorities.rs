//! The trusted CAs in `ca.crt`.
//!
//! A CA is identified by its *fingerprint*, a hash of its name and key. A renewed CA keeps both, so
//! the file may have several certificates (*copies*) with one fingerprint.
//!
//! A node's own certificate in the file is never trusted as a CA. If it is self-signed, it is
//! *pinned*: it vouches for its own id and key only. Otherwise it is skipped.
//!
//! Times are in seconds since the Unix epoch.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use nebula_util::text::Safe;
use nebula_util::utc::Utc;
use rustls::pki_types::{CertificateDer, TrustAnchor};
use webpki::EndEntityCert;

use super::svid;
use super::time::{MAX_TIME, is_ca_expiry_near, is_due_for_renewal, system_time};
use super::x509::Fields;
use crate::trust::SpiffeId;

/// Trust anchors, and the fields of their certificates that an anchor lacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct CaBundle {
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    authorities: Vec<Authority>,
    /// The file has the certificate of a node, which is not trusted as a CA.
    pub(crate) has_node_certificate: bool,
    /// The file also has a certificate revocation list, which is not enforced.
    pub(crate) has_crl: bool,
}

/// One certificate of `ca.crt` that serves as a trust anchor.
#[derive(Clone, Debug)]
pub(crate) struct Authority {
    fingerprint: String,
    /// The common name, which may be empty.
    name: String,
    issued: u64,
    pub(crate) expires: u64,
    /// The rule of the SPIFFE X509-SVID standard that this certificate violates, if any.
    violation: Option<&'static str>,
    /// The id in a node's self-signed certificate, which vouches only for that id and its own key.
    pinned_id: Option<SpiffeId>,
}

impl CaBundle {
    pub(crate) fn new(certificates: &[CertificateDer<'_>]) -> Result<Self, webpki::Error> {
        let mut bundle = Self::default();
        for der in certificates {
            let anchor = webpki::anchor_from_trusted_cert(der)?.to_owned();
            let fields = Fields::parse(der).ok_or(webpki::Error::BadDer)?;
            let pinned_id = self_signed_id(der, &fields);
            if svid::belongs_to_node(&fields) {
                bundle.has_node_certificate = true;
                if pinned_id.is_none() {
                    continue;
                }
            }

            let (issued, expires) = fields.validity.unwrap_or((0, MAX_TIME));
            let violation = svid::authority_violation(&fields);
            let fingerprint = fingerprint(&anchor);
            bundle.authorities.push(Authority {
                fingerprint,
                name: fields.common_name.to_owned(),
                issued,
                expires,
                violation,
                pinned_id,
            });
            bundle.anchors.push(anchor);
        }
        Ok(bundle)
    }

    /// Whether the anchor of a verified path may certify this holder. A CA may certify any holder,
    /// and a pinned certificate only itself.
    pub(crate) fn may_certify(
        &self,
        anchor: &TrustAnchor<'_>,
        holder: &EndEntityCert<'_>,
        id: &SpiffeId,
    ) -> bool {
        // An anchor stores its key without the header of the DER sequence.
        let has_same_key =
            holder.subject_public_key_info().ends_with(&anchor.subject_public_key_info);
        let fingerprint = fingerprint(anchor);
        let mut copies = self.authorities.iter().filter(|copy| copy.fingerprint == fingerprint);
        copies.any(|copy| copy.pinned_id.as_ref().is_none_or(|pinned| pinned == id && has_same_key))
    }

    /// The best copy with this fingerprint: preferably one without a violation, and then the one
    /// that expires last.
    pub(crate) fn get(&self, fingerprint: &str) -> Option<&Authority> {
        let copies = self.authorities.iter().filter(|copy| copy.fingerprint == fingerprint);
        copies.max_by_key(|copy| (copy.violation.is_none(), copy.expires))
    }
}

impl Authority {
    /// Describes this CA's expiry or its violation of an X509-SVID rule, in words that continue a
    /// message about a certificate that it has issued.
    pub(crate) fn violation(&self, now: u64) -> Option<String> {
        if now > self.expires {
            return Some(format!(
                "its CA in `ca.crt` expired at {}",
                Utc(system_time(self.expires))
            ));
        }
        self.violation.map(|rule| format!("its CA in `ca.crt` {rule}"))
    }

    pub(crate) fn is_due_for_renewal(&self, now: u64) -> bool {
        is_due_for_renewal(self.issued, self.expires, now)
    }

    /// The warning that this CA is due for renewal. `chain_expires` is the expiry of `tls.crt`.
    /// Returns `None` once the CA has expired, because that is a [violation](Self::violation).
    pub(crate) fn expiry_warning(&self, chain_expires: u64, now: u64) -> Option<String> {
        let limits_chain = self.expires < chain_expires;
        let is_relevant = limits_chain || is_ca_expiry_near(self.issued, self.expires, now);
        if !self.is_due_for_renewal(now) || !is_relevant || now > self.expires {
            return None;
        }

        let order = if limits_chain { ", before `tls.crt`" } else { "" };
        Some(format!(
            "the CA `{}` in `ca.crt` expires at {}{order}; a policy in mode `deny` then rejects its \
             certificates",
            Safe(&self.name),
            Utc(system_time(self.expires))
        ))
    }
}

/// The id to pin, if this certificate is not a CA, is its own issuer, and has one URI, a node's id.
fn self_signed_id(der: &CertificateDer<'_>, fields: &Fields<'_>) -> Option<SpiffeId> {
    let certificate = EndEntityCert::try_from(der).ok()?;
    let [uri] = fields.uris[..] else { return None };
    uri.parse().ok().filter(|_| !fields.is_ca && certificate.issuer() == certificate.subject())
}

/// See [`Certificate::authority`](crate::trust::Certificate::authority).
pub(crate) fn fingerprint(anchor: &TrustAnchor<'_>) -> String {
    let mut hash = blake3::Hasher::new_derive_key("macula 2026-12 CA fingerprint, version 1");
    hash.update(&(anchor.subject.len() as u64).to_le_bytes());
    hash.update(&anchor.subject).update(&anchor.subject_public_key_info);
    hash.finalize().to_hex().chars().take(32).collect()
}
