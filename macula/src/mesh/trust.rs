//! Enforces the [trust policy](crate::trust) on open connections and on the directory.
//!
//! A peer proves at admission that it knows a cluster secret (a *cookie*) or has a certificate.
//! That can stop being enough: certificates expire or are revoked, and the policy is reloaded when
//! its files change. So one task, `enforce_trust`, repeats a *sweep*:
//!
//! 1. Check each connection's proofs. Close it, or send the peer this node's own changes.
//! 2. After a change of the policy, verify the directory records that have no valid certificate.
//! 3. Remove the members whose certificates are no longer accepted.
//! 4. Report the certificates and policy rules that need attention.
//!
//! A record is *proved* if its credential, the certificate chain inside it, vouches for its name
//! and tags. An unproved record is accepted only if certificates are optional. New records are
//! checked as they arrive, by `check_record`.

mod access;
mod adoption;
mod reload;
mod revocations;
mod status;
#[cfg(test)]
mod tests;
mod warnings;

use std::sync::Arc;

use bytes::Bytes;
use nebula_util::text::Safe;
use tokio::time::timeout_at;

use self::access::PolicyWarnings;
pub(crate) use self::reload::LoadedTrust;
use self::warnings::LoggedWarnings;
use super::base::Core;
use super::base::cluster::Cluster;
use super::base::connections::Connections;
use super::base::local::LocalNode;
use super::base::reporter::Reporter;
use super::gossip::members::MemberTracker;
use super::own_record::RecordPublisher;
use crate::directory::{NodeRecord, NodeStatus};
use crate::incidents::IncidentKind;
use crate::membership::{MembershipInput, MembershipOutput};
use crate::rpc::channel::Channel;
use crate::transport::link::PeerLink;
use crate::trust::certificates::signed::MAX_SIGNED_BYTES;
use crate::trust::policy::TrustPolicy;
use crate::trust::{Certificate, CertificateError};
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::{Message, TrustMessage};

/// Records with the certificates that their credentials prove.
type VerifiedRecords = Vec<(Arc<NodeRecord>, Arc<Certificate>)>;

/// Keeps the trust store current, and evicts the peers and records that it no longer accepts.
pub(crate) struct TrustEnforcer {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    reporter: Arc<Reporter>,
    connections: Arc<Connections>,
    publisher: Arc<RecordPublisher>,
    members: Arc<MemberTracker>,
}

impl TrustEnforcer {
    pub(crate) fn new(
        core: &Core,
        publisher: &Arc<RecordPublisher>,
        members: &Arc<MemberTracker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            reporter: core.reporter.clone(),
            connections: core.connections.clone(),
            publisher: publisher.clone(),
            members: members.clone(),
        })
    }

    /// Sweeps after each change of the policy or the revocations, and periodically.
    async fn enforce_trust(self: Arc<Self>) {
        let mut changed = self.local.trust.changed.subscribe();
        let mut logged = LoggedWarnings::default();
        let mut policy_warnings = PolicyWarnings::default();
        let mut has_changed = true;
        // The version of the policy under which the records were last verified.
        let mut verified_version = 0;
        for round in (0..=u8::MAX).cycle() {
            // After a change, every connection is checked. Otherwise, a hub checks only some of its
            // attached leaves in each round, since they may be many.
            let channels = if has_changed {
                self.connections.all_channels()
            } else {
                let pool = self.connections.pool();
                pool.all().chain(pool.attached_shard(round)).cloned().collect()
            };

            for channel in channels {
                let policy = self.local.trust.policy.load_full();
                let needs_verification = policy.must_verify(&channel.link.trust.lock().proofs);
                self.check_link(&policy, &channel);
                if let Some(certs) = &policy.certs {
                    channel.reauthorize();
                    self.report_peer_flaw(certs, &channel.link);
                }
                // The check has verified signatures, which is slow, so let other tasks run.
                if needs_verification {
                    tokio::task::yield_now().await;
                }
                tokio::task::coop::consume_budget().await;
            }

            // Records are verified again for each new policy, also for one that arrives meanwhile.
            let mut policy = self.local.trust.policy.load_full();
            let mut verified = Vec::new();
            while verified_version != policy.version {
                verified_version = policy.version;
                verified = self.verify_records_again(&policy).await;
                policy = self.local.trust.policy.load_full();
            }

            if let Some(certs) = &policy.certs {
                self.sweep_records(&policy, verified);
                self.sweep_providers();
                let is_check_due = has_changed || round % 4 == 0;
                self.report_policy_warnings(&policy, &mut policy_warnings, is_check_due);
                self.report_expiry(certs, &mut logged);
                self.report_own_flaws(certs, &mut logged);
                self.report_exclusion(&mut logged);
            }

            let next_sweep = self.local.next_idle_tick();
            has_changed = timeout_at(next_sweep, changed.changed()).await.is_ok();
        }
    }

    /// Closes a connection whose peer is no longer trusted, together with its TCP or Unix socket. A
    /// peer that is still trusted is sent this node's changes instead.
    fn check_link(&self, policy: &TrustPolicy, channel: &Channel) {
        let link = &channel.link;
        let checked = {
            let proofs = &mut link.trust.lock().proofs;
            self.local.trust.check_peer(policy, proofs).and_then(|()| match &proofs.certificate {
                // A renewed certificate must not turn a leaf into another role, or the reverse.
                Some(certificate) if certificate.is_leaf() != link.is_leaf => {
                    let action = "replace the role of an open connection";
                    Err(CertificateError::Role { role: certificate.id.role, action }.into())
                }
                _ => Ok(()),
            })
        };

        match checked {
            Ok(()) => self.send_trust_changes(policy, link, channel.has_attached_leaf()),
            Err(reason) => {
                link.close_distrusted(&reason.to_string());
                self.reporter.report_admission_failure(
                    link.remote_addr(),
                    &reason.into(),
                    link.has_hidden_node,
                );
            }
        }
    }

    /// Sends the peer this node's proofs and the summary of its revocations, if they have changed.
    /// `is_attached` means that the peer is a leaf of this hub. A hub and its leaves exchange no
    /// summaries.
    pub(crate) fn send_trust_changes(
        &self,
        policy: &TrustPolicy,
        link: &Arc<PeerLink>,
        is_attached: bool,
    ) {
        let mut messages = Vec::new();
        let mut trust = link.trust.lock();
        if std::mem::replace(&mut trust.sent_policy_version, policy.version) != policy.version {
            // The proof of a secret would let the peer guess that secret offline. So only a peer
            // that has itself proved a secret receives such proofs.
            let proofs = &trust.proofs;
            let cookies = policy.cookies.iter().filter(|_| proofs.cookie_index.is_some());
            let cookies = cookies.map(|cookie| proofs.session.prove(cookie)).collect();
            messages.push(TrustMessage::Proofs { cookies, credential: policy.credential.clone() });
        }

        let summary = self.local.trust.revocations.lock().set_hash();
        let shares_revocations = !is_attached && !self.local.is_via_hub();
        if shares_revocations
            && std::mem::replace(&mut trust.sent_revocations_hash, summary) != summary
        {
            messages.push(TrustMessage::RevocationSummary(summary));
        }
        drop(trust);

        for message in messages {
            link.send_if_open(Message::Trust(message));
        }
    }

    pub(crate) fn on_trust_message(&self, link: &Arc<PeerLink>, message: TrustMessage) {
        match message {
            TrustMessage::Proofs { credential, .. } if credential.len() > MAX_SIGNED_BYTES => {
                link.close_for_violation();
            }
            // The proofs are only stored. The next sweep verifies them, which limits the CPU time
            // that a peer can make this node spend.
            TrustMessage::Proofs { cookies, credential } => {
                link.trust.lock().proofs.replace(cookies, Bytes::copy_from_slice(&credential));
            }
            // The other messages are about revocations, which concern only nodes with certificates.
            _ if self.local.trust.policy.load().certs.is_none() => {}
            TrustMessage::RevocationSummary(theirs) => self.on_revocation_summary(link, theirs),
            TrustMessage::RevocationDigest(digest) => self.on_revocation_digest(link, &digest),
            TrustMessage::Revocation(_) if link.is_leaf => {}
            TrustMessage::Revocation(entry) => self.on_revocation(link, &entry),
        }
    }

    /// Reports that a peer has closed its connection because it no longer trusts this node.
    pub(crate) fn report_distrust(&self, link: &PeerLink) {
        let Some(reason) = link.distrust.get() else { return };
        self.local.trust.record_rejection();
        let peer = self.cluster.name_of(&link.peer.id);
        self.reporter.note_incident(IncidentKind::Distrusted, &peer, reason);
        if let Some(suppressed) = self.reporter.may_log(LogTopic::Distrusted, LogSubject::ThisNode)
        {
            let reason = Safe(reason);
            tracing::error!(target: "macula::trust", %peer, %reason, left_out = suppressed, "peer rejected this node");
        }
    }

    /// Returns the certificate that proves the record's name and tags, or `None` if this node
    /// accepts the record without one.
    pub(crate) fn check_record(
        &self,
        record: &NodeRecord,
    ) -> Result<Option<Arc<Certificate>>, CertificateError> {
        let policy = self.local.trust.policy.load();
        if policy.certs.is_none() {
            return Ok(None);
        }

        let now = self.local.trust.now();
        let presented = &record.optional.credential;

        // Most new records have an unchanged credential, which need not be verified again.
        let known = {
            let state = self.cluster.state();
            let previous = state.replica().get(&record.node);
            let same = previous.filter(|signed| signed.record().optional.credential == presented);
            same.and_then(|_| state.certificate(&record.node))
                .filter(|certificate| policy.has_ca_of(certificate))
        };
        let verify = || policy.verify_credential(presented, record.node, now);

        let checked = known.map_or_else(verify, Ok).and_then(|mut certificate| {
            let revocations = self.local.trust.revocations.lock();
            policy.recheck_member(&mut certificate, record, &revocations, now)?;
            Ok(certificate)
        });

        match checked {
            Ok(certificate) => Ok(Some(certificate)),
            Err(error) if policy.tolerates(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Rejects a record, so that it is not pulled again. If an earlier record of the node is
    /// stored, that one stays in effect. Otherwise the node is declared dead.
    pub(crate) fn reject_record(self: &Arc<Self>, record: &NodeRecord, error: &CertificateError) {
        let has_earlier = self.cluster.mark_rejected(record);
        if !has_earlier {
            self.declare_dead(record, error);
        }
        // Only a serving node is logged. After a migration to certificates, the last records of the
        // stopped nodes, which have none, still circulate for half a minute.
        if record.status == NodeStatus::Serving
            && let Some(suppressed) =
                self.reporter.may_log(LogTopic::BadRecord, LogSubject::Node(record.node))
        {
            let node = Safe(&record.name);
            tracing::warn!(target: "macula::trust", %node, %error, left_out = suppressed, "unproved record rejected");
        }
    }

    /// Verifies the records that are unproved, or whose CA was removed. A new CA or rule may prove
    /// them, and their nodes have no reason to send them again.
    async fn verify_records_again(&self, policy: &TrustPolicy) -> VerifiedRecords {
        let records = {
            let state = self.cluster.state();
            let is_proved = |node| {
                state.certificate(node).is_some_and(|certificate| policy.has_ca_of(&certificate))
            };
            let records = state.replica().iter().map(|signed| signed.record());
            let others = records.filter(|record| record.node != state.local_record().record().node);
            Vec::from_iter(others.filter(|record| !is_proved(&record.node)).cloned())
        };

        let mut verified = Vec::new();
        for record in records {
            let (presented, now) = (&record.optional.credential, self.local.trust.now());
            if let Ok(certificate) = policy.verify_credential(presented, record.node, now) {
                verified.push((record, certificate));
            }
            tokio::task::coop::consume_budget().await;
        }
        verified
    }

    /// Removes the nodes whose certificates have expired, were revoked, or lost their CA or rule.
    fn sweep_records(self: &Arc<Self>, policy: &TrustPolicy, verified: VerifiedRecords) {
        let now = self.local.trust.now();
        let mut distrusted = Vec::new();
        {
            let mut state = self.cluster.state();
            // The new certificates are stored and checked under one lock, so that none is used
            // before it has passed the checks below.
            for (record, certificate) in verified {
                state.set_certificate(&record, certificate);
            }

            let revocations = self.local.trust.revocations.lock();
            state.retain_certificates(|record, certificate| {
                let Err(error) = policy.recheck_member(certificate, record, &revocations, now)
                else {
                    return true;
                };
                if !policy.tolerates(&error) {
                    distrusted.push((Arc::clone(record), error));
                }
                false
            });
        }

        for (record, error) in distrusted {
            if error.is_revoked() {
                self.cluster.state().mark_revoked(record.node);
            }
            self.declare_dead(&record, &error);
            self.cluster.remove_uncertified(&record);
        }
        self.cluster.publish();
    }

    /// Declares a member dead without waiting for the failure detector.
    fn declare_dead(self: &Arc<Self>, record: &NodeRecord, error: &CertificateError) {
        let Some(member) = self.cluster.member(&record.node) else { return };
        // A hidden node tells no member, so the cluster may keep listing this one. It is noted as
        // omitted from this node's view.
        if self.local.is_hidden() && !self.local.is_via_hub() {
            self.cluster.state().omitted.insert(record.node, (record.name.clone(), error.clone()));
        }

        self.members.on_membership(MembershipOutput::Down(member));
        self.cluster.publish();
        if !self.local.is_hidden() {
            // Nodes keep dialling a dead member, but not one that has left.
            self.local.membership.send_detached(if error.is_revoked() {
                MembershipInput::Left(member)
            } else {
                MembershipInput::Dead(member)
            });
        }
    }
}
