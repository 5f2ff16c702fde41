//! Reports certificates that need attention.
//!
//! The trust task calls these functions in each of its periodic sweeps. An *incident*, which tools
//! such as `nebula doctor` show, is noted every time, whereas log lines are deduplicated. A *flaw*
//! is a lesser problem than an imminent expiry, such as a violation of the X509-SVID rules.

use std::time::{Duration, SystemTime};

use nebula_util::log_throttle::LogThrottle;
use nebula_util::text::Safe;
use nebula_util::utc::Utc;
use tokio::time::Instant;

use super::TrustEnforcer;
use crate::incidents::IncidentKind;
use crate::transport::link::PeerLink;
use crate::trust::Role;
use crate::trust::files::folder::CertFolder;

const EXPIRY_LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// The names of certificates, each with its expiry.
type Expiries = Vec<(String, SystemTime)>;

/// What the log already says about this node's certificate.
#[derive(Default)]
pub(super) struct LoggedWarnings {
    /// The certificates that were last found expiring, and the rate limit for logging them.
    expiring: Option<(Expiries, LogThrottle)>,
    /// The flaws of the previous sweep.
    flaws: Vec<String>,
    /// The certificate was unusable in the previous sweep.
    is_excluded: bool,
}

impl TrustEnforcer {
    /// Reports the certificates of this node's chain whose expiry is about to exclude it.
    pub(super) fn report_expiry(&self, certs: &CertFolder, logged: &mut LoggedWarnings) {
        let certificate = &certs.certificate;
        // An admin renews by hand, and uses the certificate only for the CLI.
        if self.local.is_hidden() && certificate.id.role == Role::Admin {
            return;
        }

        let mut expiring = certificate.expiring_in_chain(self.local.trust.time());
        // In the mode `deny`, the expiry of the root CA also excludes the node.
        if certs.is_authority_due_for_renewal(self.local.trust.now()) {
            expiring.push(("ca.crt".to_owned(), certs.expires()));
        }

        // A changed list resets the rate limit, so that a renewed certificate gets its own warning.
        logged.expiring.take_if(|(previous, _)| *previous != expiring);
        let (expiring, throttle) =
            logged.expiring.get_or_insert((expiring, LogThrottle::new(1, EXPIRY_LOG_INTERVAL)));
        let may_log = throttle.may_log(Instant::now()).is_some();

        for (name, expires) in expiring {
            let expires = Utc(*expires).to_string();
            self.reporter.note_incident(IncidentKind::CertificateExpiring, name, &expires);
            if may_log {
                tracing::warn!(
                    target: "macula::trust",
                    name = %Safe(name),
                    %expires,
                    "certificate is in the last quarter of its validity; renew it, or other nodes \
                     will disconnect this node when it expires"
                );
            }
        }
    }

    /// Reports the flaws of this node's certificate files, and logs those that are new.
    pub(super) fn report_own_flaws(&self, certs: &CertFolder, logged: &mut LoggedWarnings) {
        let flaws = certs.warnings(self.local.trust.now());
        for flaw in &flaws {
            self.reporter.note_incident(IncidentKind::CertificateFlawed, flaw, "");
            if !logged.flaws.contains(flaw) {
                tracing::warn!(target: "macula::trust", %flaw, "certificate files need attention");
            }
        }
        logged.flaws = flaws;
    }

    /// Reports the flaws of a peer's certificate, because leaves cannot report their own. The
    /// expiry of the peer's CA counts only if that is not also this node's CA.
    pub(super) fn report_peer_flaw(&self, certs: &CertFolder, link: &PeerLink) {
        let Some(certificate) = link.trust.lock().proofs.certificate.clone() else { return };
        let now = self.local.trust.now();

        let violation = certs.verifier.violation(&certificate, now).map(|error| error.to_string());
        let has_other_ca = certificate.authority != certs.certificate.authority;
        let expiry = certs.verifier.authority_warning(&certificate, now).filter(|_| has_other_ca);
        for flaw in violation.into_iter().chain(expiry) {
            self.reporter.note_incident(IncidentKind::CertificateFlawed, &flaw, "");
        }
    }

    /// Logs once each time that this node's own certificate becomes unusable.
    pub(super) fn report_exclusion(&self, logged: &mut LoggedWarnings) {
        let checked = self.local.trust.check_own_certificate();
        let was_excluded = std::mem::replace(&mut logged.is_excluded, checked.is_err());
        if let Err(error) = checked
            && !was_excluded
        {
            tracing::error!(target: "macula::trust", %error, "this node is excluded until its certificate is replaced");
        }
    }
}
