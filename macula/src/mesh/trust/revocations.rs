//! Replicates and stores the set of revocations.
//!
//! A node sends the summary of its set on each new connection, on all connections after a change,
//! and periodically on a random one. A peer with another summary answers with a digest, and then
//! receives the entries that it lacks. A node without revocations sends nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use rand::seq::IndexedRandom as _;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::TrustEnforcer;
use crate::mesh::Mesh;
use crate::text::Safe;
use crate::transport::link::PeerLink;
use crate::trust::revocation::Entry;
use crate::trust::sources::TrustSources;
use crate::trust::{Revocation, RevokeError, Utc, revocation_file, unix_seconds};
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::{Message, TrustMessage};

const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(5);
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl Mesh {
    /// Revokes all certificates with this [name](crate::trust::SpiffeId::name) that were issued up
    /// to the given second. This cannot be undone, but a certificate that is issued later works.
    ///
    /// The revocation spreads over the open connections, so this node must stay connected until a
    /// member has received it. Each node that receives it disconnects the holders and stores it.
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
    ///   ahead, that is in the future. `nebula revoke` allows for this only for connected members:
    ///   for a leaf or an offline node, set `--before` to the time that `nebula cert show` prints.
    /// - Only the latest revocation of a name is kept. To replace it, as during a change of the CA,
    ///   give a time that is at least one second later.
    /// - A node that is partitioned, or starts without its `.revoked` file, admits the holder until
    ///   it connects to a node that has the revocation. `nebula doctor` warns if no node can write
    ///   that file.
    /// - While nodes also accept a cluster secret, the holder can return with that secret.
    /// - The holder's locks expire, but its writes to shared state stay. If it is readmitted, so do
    ///   those that it made while it was revoked.
    /// - An admin's revocations stay valid after that admin is revoked. Only a change of the CA
    ///   drops them.
    pub fn revoke(&self, name: &str, issued_until: SystemTime) -> Result<(), RevokeError> {
        let policy = self.0.core.local.trust.policy.load();
        let certs = policy.certs.as_ref().ok_or(RevokeError::NoCertificate)?;
        self.0.enforcer.insert_revocation(Entry::sign(certs, name, unix_seconds(issued_until))?)
    }

    /// Returns the revocations that this node knows, sorted by name.
    pub fn revocations(&self) -> Vec<Revocation> {
        self.0.core.local.trust.revocations.lock().iter().cloned().collect()
    }

    /// Returns the revocations as the content of the file `revoked.pem` in a
    /// [certificate directory](crate::MeshBuilder::certs). It is signed and not secret.
    pub fn export_revocations(&self) -> String {
        let entries = self.0.core.local.trust.revocations.lock().encoded();
        revocation_file::encode(&entries)
    }
}

impl TrustEnforcer {
    pub(super) fn on_revocation_summary(&self, link: &Arc<PeerLink>, remote_summary: u64) {
        let revocations = self.local.trust.revocations.lock();
        if revocations.summary() != remote_summary {
            let digest = TrustMessage::RevocationDigest(revocations.digest().into());
            drop(revocations);
            // If the link closes in the meantime, another peer sends its summary.
            let _ = self.connections.send_counted(link, Message::Trust(digest));
        }
    }

    pub(super) fn on_revocation_digest(&self, link: &Arc<PeerLink>, digest: &[u8]) {
        let entries = self.local.trust.revocations.lock().missing_in(digest);
        self.connections
            .send_batch(link, entries, |entry| Message::Trust(TrustMessage::Revocation(entry)));
    }

    pub(super) fn on_revocation(&self, link: &PeerLink, entry: &[u8]) {
        if let Err(error) = self.add_revocation(entry)
            && let Some(suppressed) =
                self.reporter.may_log(LogTopic::BadRevocation, LogSubject::Node(link.peer.id))
        {
            let from = self.cluster.name_of(&link.peer.id);
            tracing::warn!(target: "macula::trust", %from, %error, left_out = suppressed, "revocation rejected");
        }
    }

    /// Verifies and adds an encoded entry, unless it is known.
    pub(super) fn add_revocation(&self, bytes: &[u8]) -> Result<(), RevokeError> {
        let policy = self.local.trust.policy.load();
        let certs = policy.certs.as_ref().ok_or(RevokeError::NoCertificate)?;
        if !self.local.trust.revocations.lock().wants(bytes) {
            return Ok(());
        }
        let added = Entry::verify(bytes, &certs.verifier).and_then(|it| self.insert_revocation(it));
        added.inspect_err(|_| self.local.trust.revocations.lock().reject(bytes))
    }

    fn insert_revocation(&self, entry: Entry) -> Result<(), RevokeError> {
        let Revocation { name, issued_until, signer } = entry.revocation.clone();
        if self.local.trust.revocations.lock().insert(entry)? {
            self.local.trust.changed.send_replace(());
            tracing::info!(
                target: "macula::trust",
                name = %Safe(&name),
                issued_until = %Utc(issued_until),
                signer = %Safe(&signer),
                "certificates revoked"
            );
        }
        Ok(())
    }

    /// Repairs transfers that were dropped because a link was busy.
    pub(super) async fn compare_revocations(self: Arc<Self>) {
        loop {
            sleep(ANTI_ENTROPY_INTERVAL).await;
            let summary = self.local.trust.revocations.lock().summary();
            if summary != 0
                && let Some(channel) = self.connections.all_channels().choose(&mut rand::rng())
                && channel.link.supports_trust_messages()
            {
                let summary = Message::Trust(TrustMessage::RevocationSummary(summary));
                // If the link closes in the meantime, the next round chooses another one.
                let _ = self.connections.send_counted(&channel.link, summary);
            }
        }
    }

    /// Writes the set to its file after each change. Failures appear in the trust status.
    pub(super) async fn store_revocations(self: Arc<Self>, sources: Arc<TrustSources>) {
        let mut changed = self.local.trust.changed.subscribe();
        let mut logged_summary = None;
        loop {
            let unstored = {
                let revocations = self.local.trust.revocations.lock();
                let summary = revocations.summary();
                let is_stored = summary == self.local.trust.stored.load(Ordering::Relaxed);
                (!is_stored).then(|| (summary, revocations.encoded()))
            };
            if let Some((summary, entries)) = unstored {
                let sources = Arc::clone(&sources);
                match spawn_blocking(move || sources.store_revocations(&entries)).await {
                    Ok(Ok(true)) => self.local.trust.stored.store(summary, Ordering::Relaxed),
                    Ok(Err(error)) if logged_summary.replace(summary) != Some(summary) => {
                        tracing::warn!(
                            target: "macula::trust",
                            %error,
                            "cannot store revocations; they are lost if all nodes restart, unless \
                             `revoked.pem` has them"
                        )
                    }
                    _ => {}
                }
            }
            let _ = timeout(STORE_RETRY_INTERVAL, changed.changed()).await;
        }
    }
}
