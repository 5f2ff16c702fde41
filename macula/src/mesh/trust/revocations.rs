//! Replicates and stores the set of revocations.
//!
//! A revocation is an admin's signed statement that certificates are no longer valid. Nodes compare
//! their sets by anti-entropy, in three messages:
//!
//! 1. A node sends its *summary*, a hash of its set: on each new connection, on all connections
//!    after a change, and periodically on a random one. The summary of the empty set is zero, and a
//!    node without revocations sends none.
//! 2. A peer with another summary answers with its *digest*, the ids of the entries that it has.
//! 3. The node sends the entries that the digest lacks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use nebula_util::discard::Discard as _;
use rand::seq::IteratorRandom as _;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::TrustEnforcer;
use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::rpc::channel::Channel;
use crate::transport::link::PeerLink;
use crate::trust::files::folder::CertFolder;
use crate::trust::files::revocation_file;
use crate::trust::files::sources::TrustSources;
use crate::trust::revocation::Entry;
use crate::trust::{Revocation, RevokeError, unix_seconds};
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::{Message, TrustMessage};

const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(5);
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl Mesh {
    /// Revokes all certificates with this [name](crate::trust::SpiffeId::name) that were issued up
    /// to the given second. This cannot be undone, but a certificate that is issued later works.
    ///
    /// If `name` is the [fingerprint of a key](crate::trust::Certificate::key), this revokes all
    /// certificates with that key, whenever they are issued.
    ///
    /// The revocation spreads over the open connections, so this node must stay connected until a
    /// member has received it. Each node that receives it disconnects the holders and stores it. A
    /// hidden node stores its own revocation only once a member has confirmed it. A holder
    /// [finds out](Self::check_certificate) when it next dials a member.
    ///
    /// ```
    /// # fn example(admin: &macula::Mesh) -> Result<(), macula::trust::RevokeError> {
    /// admin.revoke("till-7", std::time::SystemTime::now())?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// This node's certificate does not have the role `admin` or expires before `issued_until`, or
    /// 4096 names are revoked already.
    ///
    /// # Limits
    ///
    /// - A certificate counts as issued at the start of its validity. If the issuer's clock is
    ///   ahead, that is in the future. `nebula revoke` allows for this only for connected nodes:
    ///   for an offline node, set `--before` to the time that `nebula cert show` prints.
    /// - Only the latest revocation of a name spreads. To replace it, as during a change of the CA,
    ///   give a time that is at least one second later. If its CA is removed, nodes return to an
    ///   earlier one of another CA that they had received, unless a hidden node has rewritten
    ///   their `.revoked` file. So repeat the revocations after a change of the CA.
    /// - A node that is partitioned, or starts without its `.revoked` file, admits the holder until
    ///   it connects to a node that has the revocation. `nebula doctor` warns if no node can write
    ///   that file.
    /// - While nodes also accept a cluster secret, the holder can return with that secret.
    /// - The holder's locks expire, but its writes to shared state stay. If it is readmitted, so do
    ///   those that it made while it was revoked.
    /// - An admin's revocations stay valid after that admin is revoked. Only a change of the CA
    ///   drops them. If this node's certificate is renewed by the new CA while it runs, it signs
    ///   its own revocations again, and nodes fetch them from it when they remove the old CA.
    pub fn revoke(&self, name: &str, issued_until: SystemTime) -> Result<(), RevokeError> {
        let policy = self.0.core.local.trust.policy.load();
        let certs = policy.certs.as_ref().ok_or(RevokeError::NoCertificate)?;
        let entry = Entry::sign(certs, name, unix_seconds(issued_until))?;
        self.0.core.local.trust.insert_revocation(entry, self.is_hidden())
    }

    /// Returns the revocations that this node knows, sorted by name. A hidden node also enforces
    /// those in its files, but neither returns them nor sends them to members.
    pub fn revocations(&self) -> Vec<Revocation> {
        self.0.core.local.trust.revocations.lock().iter().cloned().collect()
    }

    /// Returns the revocations in this hidden node's files that no member has sent it.
    pub fn private_revocations(&self) -> Vec<Revocation> {
        self.0.core.local.trust.revocations.lock().only_private().cloned().collect()
    }

    /// Returns up to 1024 former members that this node has removed as revoked, sorted by id.
    pub fn revoked_members(&self) -> Vec<NodeId> {
        self.0.core.cluster.state().revoked_members()
    }

    /// Returns the [revocations](Self::revocations) as the content of the file `revoked.pem` in a
    /// [certificate directory](crate::TrustSettings::certs). It is signed and not secret.
    pub fn export_revocations(&self) -> String {
        let entries = self.0.core.local.trust.revocations.lock().encoded();
        revocation_file::encode(&entries)
    }
}

impl TrustEnforcer {
    /// Signs the revocations that this process has issued again, with a certificate of a new CA, so
    /// that they outlast the old CA. Those of other admins are left alone, because a thief of an
    /// admin's key may have signed them.
    pub(super) async fn sign_revocations_again(&self, certs: &CertFolder) {
        let trust = &self.local.trust;
        let own = trust.revocations.lock().own_under_other_ca(&certs.certificate.authority);
        for Revocation { name, issued_until, .. } in own {
            // This fails if the node is no longer an admin. Removing the old CA then logs the loss.
            if let Ok(entry) = Entry::sign(certs, &name, unix_seconds(issued_until)) {
                trust.revocations.lock().replace_signature(entry);
                // A new signature leaves the summary unchanged, so mark the file as outdated.
                trust.stored.store(0, Ordering::Relaxed);
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Keeps the revocations whose CA is being removed, if their admin's chain also leads to a
    /// remaining CA, such as the root of a removed intermediate.
    pub(super) async fn verify_revocations_again(&self, certs: &CertFolder) {
        let revocations = &self.local.trust.revocations;
        let affected = revocations.lock().under_other_cas(&certs.verifier.authorities);
        for bytes in affected {
            if let Ok(entry) = Entry::verify(&bytes, &certs.verifier) {
                revocations.lock().update_authority(&entry);
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Asks all peers for the entries that this node lacks, without waiting for their summaries.
    pub(super) fn request_revocations(&self) {
        let digest = Bytes::from(self.local.trust.revocations.lock().digest());
        for channel in self.connections.all_channels() {
            if !channel.link.is_leaf && !self.local.is_via_hub() {
                let digest = Message::Trust(TrustMessage::RevocationDigest(digest.clone()));
                self.connections.send_counted(&channel.link, digest);
            }
        }
    }

    /// Answers a summary that differs from this node's with a digest.
    pub(super) fn on_revocation_summary(&self, link: &Arc<PeerLink>, remote_summary: u64) {
        let mut revocations = self.local.trust.revocations.lock();
        if revocations.set_hash() != remote_summary {
            let digest = TrustMessage::RevocationDigest(revocations.digest().into());
            drop(revocations);
            self.connections.send_counted(link, Message::Trust(digest));
        } else if std::mem::take(&mut revocations.is_unconfirmed) {
            drop(revocations);
            // A member has the same set, and thus the entry that this hidden node has signed. The
            // set may now be stored, so wake `store_revocations`.
            self.local.trust.changed.send_replace(());
        }
    }

    pub(super) fn on_revocation_digest(&self, link: &Arc<PeerLink>, digest: &[u8]) {
        let entries = self.local.trust.revocations.lock().missing_in(digest);
        self.connections
            .send_batch(link, entries, |entry| Message::Trust(TrustMessage::Revocation(entry)));
    }

    pub(super) fn on_revocation(&self, link: &PeerLink, entry: &[u8]) {
        if let Err(error) = self.local.trust.add_revocation(entry)
            && let Some(suppressed) =
                self.reporter.may_log(LogTopic::BadRevocation, LogSubject::Node(link.peer.id))
        {
            let from = self.cluster.name_of(&link.peer.id);
            tracing::warn!(target: "macula::trust", %from, %error, left_out = suppressed, "revocation rejected");
        }
    }

    /// Periodically sends the summary to a random peer. This repairs transfers that were dropped
    /// because a link was busy.
    pub(super) async fn compare_revocations(self: Arc<Self>) {
        loop {
            sleep(ANTI_ENTROPY_INTERVAL).await;
            let summary = self.local.trust.revocations.lock().set_hash();
            if summary != 0
                && let Some(channel) = self.random_channel()
            {
                let summary = Message::Trust(TrustMessage::RevocationSummary(summary));
                self.connections.send_counted(&channel.link, summary);
            }
        }
    }

    fn random_channel(&self) -> Option<Arc<Channel>> {
        self.connections.pool().all().choose(&mut rand::rng()).cloned()
    }

    /// Writes the set to its file after each change. Failures appear in the trust status.
    pub(super) async fn store_revocations(self: Arc<Self>, sources: Arc<TrustSources>) {
        let mut changed = self.local.trust.changed.subscribe();
        let mut logged_summary = None;
        loop {
            let unstored = {
                let revocations = self.local.trust.revocations.lock();
                let summary = revocations.set_hash();
                let is_stored = summary == self.local.trust.stored.load(Ordering::Relaxed);
                // A hidden node stores its own revocation only once a member has confirmed it.
                (!is_stored && !revocations.is_unconfirmed)
                    .then(|| (summary, revocations.to_store()))
            };

            if let Some((summary, entries)) = unstored {
                let sources = Arc::clone(&sources);
                match spawn_blocking(move || sources.store_revocations(&entries)).await {
                    Ok(Ok(true)) => self.local.trust.stored.store(summary, Ordering::Relaxed),
                    // The failure is logged once for each state of the set.
                    Ok(Err(error)) if logged_summary != Some(summary) => {
                        logged_summary = Some(summary);
                        tracing::warn!(
                            target: "macula::trust",
                            %error,
                            "cannot store revocations; they are lost if all nodes restart, unless \
                             `revoked.pem` has them"
                        )
                    }
                    // Includes `Ok(Ok(false))`: the node has no file for its revocations.
                    _ => {}
                }
            }

            timeout(STORE_RETRY_INTERVAL, changed.changed()).await.discard("the loop checks again");
        }
    }
}
