//! Decides which of the changed certificates and `policy.toml` a running node adopts.
//!
//! The policy says what a certificate means, so the two are tried together first. If that fails,
//! each is tried with the previous version of the other, so that a bad policy cannot block a
//! renewal, nor a bad certificate a new policy.

use std::sync::Arc;

use bytes::Bytes;

use super::TrustEnforcer;
use crate::directory::NodeRecord;
use crate::trust::access::AccessPolicy;
use crate::trust::certificates::signed::CertificateRules;
use crate::trust::files::folder::CertFolder;
use crate::trust::files::sources::{TrustSources, check_renewal};
use crate::trust::policy::TrustPolicy;
use crate::trust::revocation::check_own;
use crate::trust::{CertificateError, TrustError};

type ReadCerts = Result<Option<CertFolder>, TrustError>;

/// The content of the certificate directory after a change.
pub(super) struct Candidates {
    /// The new policy, and the new certificates under it.
    together: Result<(Option<Arc<AccessPolicy>>, ReadCerts), TrustError>,
    /// The new certificates under the current policy.
    certs: ReadCerts,
}

impl Candidates {
    pub(super) fn read(sources: &TrustSources, current: &TrustPolicy, now: u64) -> Self {
        let together = sources.read_access_policy(current.access.as_deref()).and_then(|access| {
            let certs = sources.read_certs(access.as_deref(), now);
            // Only an otherwise intact directory shows that the file was deleted on purpose.
            if access.is_none() && current.access.is_some() && certs.is_err() {
                return Err(
                    sources.unusable_policy("it is missing, and so are usable certificates")
                );
            }
            Ok((access, certs))
        });
        Self { together, certs: sources.read_certs(current.access.as_deref(), now) }
    }
}

impl TrustEnforcer {
    /// Updates `policy`, and returns the subjects and errors of the parts that it has not adopted.
    /// `revocations` is `None` if their files are invalid.
    pub(super) fn adopt(
        &self,
        policy: &mut TrustPolicy,
        sources: &TrustSources,
        candidates: Candidates,
        revocations: Option<&[Bytes]>,
    ) -> Vec<(&'static str, String)> {
        let adopt_certs = |policy: &mut TrustPolicy, certs: ReadCerts| {
            let Some(certs) = certs? else { return Ok(()) };
            let current = policy.certs.iter().flat_map(|certs| &certs.verifier.authorities);
            let is_new = |authority| current.clone().all(|known| known != authority);
            if revocations.is_none() && certs.verifier.authorities.iter().any(is_new) {
                return Err(sources.unusable_authorities(
                    "its new CA would admit revoked nodes, because the revocations cannot be \
                     read; the previous CAs and certificate stay in use until you correct their file",
                ));
            }
            let renewed = self.renew(policy, certs, revocations.unwrap_or_default());
            let renewed = renewed.map_err(|error| sources.certificate_error(error))?;
            if self.would_isolate(policy, &renewed) {
                return Err(sources.unusable_authorities(
                    "its CAs have certified none of the other members; keep the previous CA in \
                     the file until they are renewed, or restart the node",
                ));
            }
            *policy = renewed;
            Ok(())
        };
        policy.rejected_by_file = None;
        let with_new_policy = candidates.together.and_then(|(access, certs)| {
            let certs_error = adopt_certs(policy, certs).err();
            if certs_error.is_some() {
                self.adopt_rules(
                    policy,
                    sources,
                    CertificateRules::from_policy(access.as_deref()),
                )?;
            }
            policy.access = access;
            Ok(certs_error)
        });
        let (policy_error, certs_error) = match with_new_policy {
            Ok(certs_error) => (None, certs_error),
            Err(error) => (Some(error), adopt_certs(policy, candidates.certs).err()),
        };
        let errors = [("policy", policy_error), ("certificates", certs_error)].into_iter();
        errors.filter_map(|(subject, error)| Some((subject, error?.to_string()))).collect()
    }

    /// Applies new rules to the current certificates.
    fn adopt_rules(
        &self,
        policy: &mut TrustPolicy,
        sources: &TrustSources,
        rules: CertificateRules,
    ) -> Result<(), TrustError> {
        let affected = policy.certs.as_ref().filter(|certs| certs.verifier.rules != rules);
        let Some((certs, dir)) = affected.zip(sources.certs.as_ref()) else { return Ok(()) };
        let changed = certs
            .with_rules(dir, rules, self.local.trust.now())
            .and_then(|certs| {
                self.renew(policy, certs, &[]).map_err(|error| sources.certificate_error(error))
            })
            .map_err(|error| {
                if let TrustError::Certificate { source, .. } = &error {
                    policy.rejected_by_file = Some(source.clone());
                }
                sources.unusable_policy(&format!("it would exclude this node: {error}"))
            })?;
        if self.would_isolate(policy, &changed) {
            return Err(sources.unusable_policy(
                "it would reject the certificates of all other members; correct the rules or \
                 those certificates, or restart the node",
            ));
        }
        *policy = changed;
        Ok(())
    }

    /// Returns the policy with the new certificates. `in_files` has the revocations that were read
    /// with them.
    fn renew(
        &self,
        policy: &TrustPolicy,
        certs: CertFolder,
        in_files: &[Bytes],
    ) -> Result<TrustPolicy, CertificateError> {
        let record = Arc::clone(self.cluster.state().local_record().record());
        let member = (!self.local.is_hidden()).then(|| (&*record.name, &record.tags));
        let old = policy.certs.as_ref().ok_or(CertificateError::Missing)?;
        check_renewal(&old.certificate, &certs.certificate, member)?;
        // A node that is already revoked still follows the changes of its CAs.
        if certs.certificate != old.certificate {
            self.local.trust.revocations.lock().check(&certs.certificate)?;
            check_own(&certs, in_files)?;
        }
        let mut renewed = policy.clone();
        renewed.set_certs(certs, record.node)?;
        Ok(renewed)
    }

    /// Whether the new CAs or rules would reject every other member. The credentials are verified
    /// again, because a new CA may be the root of the previous one.
    fn would_isolate(&self, old: &TrustPolicy, new: &TrustPolicy) -> bool {
        let Some((old_certs, new_certs)) = old.certs.as_ref().zip(new.certs.as_ref()) else {
            return false;
        };
        let is_kept = |authority| new_certs.verifier.authorities.contains(authority);
        let accepts_as_before = old_certs.verifier.authorities.iter().all(is_kept)
            && old_certs.verifier.rules == new_certs.verifier.rules;
        if !new.requires_certificates() || accepts_as_before {
            return false;
        }
        let view = self.cluster.view();
        let others = view.nodes().iter().filter(|node| node.id != self.local.me().id);
        let mut records = others.filter_map(|node| node.record.as_deref()).peekable();
        let now = self.local.trust.now();
        let is_accepted = |record: &NodeRecord| {
            let verified = new.verify_credential(&record.optional.credential, record.node, now);
            verified.is_ok_and(|certificate| {
                certificate.check_member(&record.name, &record.tags).is_ok()
            })
        };
        records.peek().is_some() && !records.any(is_accepted)
    }
}
