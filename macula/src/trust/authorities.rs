//! The trusted CAs in `ca.crt`.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use rustls::pki_types::{CertificateDer, TrustAnchor};

use super::time::{MAX_TIME, system_time};
use super::x509::Fields;
use super::{Utc, svid};

/// Trust anchors, and the fields of their certificates that an anchor lacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct CaBundle {
    pub(super) anchors: Vec<TrustAnchor<'static>>,
    authorities: Vec<Authority>,
    /// The certificate of a node was left out.
    pub(super) has_node_certificate: bool,
    /// The file also has a certificate revocation list, which is not enforced.
    pub(super) has_crl: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Authority {
    fingerprint: String,
    issued: u64,
    pub(super) expires: u64,
    violation: Option<&'static str>,
}

impl CaBundle {
    pub(super) fn new(certificates: &[CertificateDer<'_>]) -> Result<Self, webpki::Error> {
        let mut bundle = Self::default();
        for der in certificates {
            let anchor = webpki::anchor_from_trusted_cert(der)?.to_owned();
            let fields = Fields::parse(der).ok_or(webpki::Error::BadDer)?;
            if svid::belongs_to_node(&fields) {
                bundle.has_node_certificate = true;
                continue;
            }
            let (issued, expires) = fields.validity.unwrap_or((0, MAX_TIME));
            let violation = svid::authority_violation(&fields);
            let fingerprint = fingerprint(&anchor);
            bundle.authorities.push(Authority { fingerprint, issued, expires, violation });
            bundle.anchors.push(anchor);
        }
        Ok(bundle)
    }

    /// A renewed CA keeps its fingerprint, so the best of its certificates counts.
    pub(super) fn get(&self, fingerprint: &str) -> Option<&Authority> {
        let copies = self.authorities.iter().filter(|it| it.fingerprint == fingerprint);
        copies.max_by_key(|it| (it.violation.is_none(), it.expires))
    }
}

impl Authority {
    /// The X509-SVID rule that this CA's certificates violate because of it.
    pub(super) fn violation(&self, now: u64) -> Option<String> {
        if now > self.expires {
            return Some(format!(
                "its CA in `ca.crt` expired at {}",
                Utc(system_time(self.expires))
            ));
        }
        self.violation.map(|rule| format!("its CA in `ca.crt` {rule}"))
    }

    /// Whether `now` is in the last quarter of the validity.
    pub(super) fn is_expiring(&self, now: u64) -> bool {
        (self.expires - self.expires.saturating_sub(self.issued) / 4..=self.expires).contains(&now)
    }
}

/// See [`Certificate::authority`](super::Certificate::authority).
pub(super) fn fingerprint(anchor: &TrustAnchor<'_>) -> String {
    let mut hash = blake3::Hasher::new_derive_key("macula 2026-12 CA fingerprint, version 1");
    hash.update(&(anchor.subject.len() as u64).to_le_bytes());
    hash.update(&anchor.subject).update(&anchor.subject_public_key_info);
    hash.finalize().to_hex().chars().take(32).collect()
}
