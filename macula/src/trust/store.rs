//! The current policy and revocations of a running node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::SystemTime;

use arc_swap::ArcSwap;
use bytes::Bytes;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use nebula_util::utc::Utc;
use tokio::sync::watch;
use tokio::time::Instant;

use super::access::MethodAccessFn;
use super::access::audit::AuditLog;
use super::policy::{PeerProofs, ProofError, TrustPolicy};
use super::revocation::{Entry, RevocationSet};
use super::{Certificate, CertificateError, Revocation, RevokeError, unix_seconds};

#[derive(Debug)]
pub(crate) struct TrustStore {
    pub(crate) policy: ArcSwap<TrustPolicy>,
    /// No other lock is taken while this one is held.
    pub(crate) revocations: Mutex<RevocationSet>,
    /// The hash of the revocations that a restart of the node would restore.
    pub(crate) stored: AtomicU64,
    /// Notified when the policy or the revocations change.
    pub(crate) changed: watch::Sender<()>,
    pub(crate) audit: AuditLog,
    pub(crate) method_access: MethodAccessFn,
    /// Whether a peer has rejected this node since it was last admitted, or its files were corrected.
    pub(crate) is_distrusted: AtomicBool,
    /// On an in-memory network, the wall clock follows the runtime's clock, which tests pause.
    virtual_start: Option<(SystemTime, Instant)>,
}

impl TrustStore {
    pub(crate) fn new(policy: TrustPolicy, has_virtual_time: bool) -> Self {
        Self {
            policy: ArcSwap::new(Arc::new(policy)),
            revocations: Mutex::default(),
            stored: AtomicU64::new(0),
            changed: watch::Sender::new(()),
            audit: AuditLog::default(),
            method_access: |_, _| None,
            is_distrusted: AtomicBool::new(false),
            virtual_start: has_virtual_time.then(|| (SystemTime::now(), Instant::now())),
        }
    }

    pub(crate) fn time(&self) -> SystemTime {
        self.virtual_start.map_or_else(SystemTime::now, |(time, since)| time + since.elapsed())
    }

    pub(crate) fn now(&self) -> u64 {
        unix_seconds(self.time())
    }

    /// See [`TrustPolicy::check_peer`].
    pub(crate) fn check_peer(
        &self,
        policy: &TrustPolicy,
        peer: &mut PeerProofs,
    ) -> Result<(), ProofError> {
        policy.check_peer(
            peer,
            |certificate| self.revocations.lock().check(certificate),
            self.now(),
        )
    }

    /// See [`Mesh::check_certificate`](crate::Mesh::check_certificate).
    pub(crate) fn check_own_certificate(&self) -> Result<(), CertificateError> {
        let policy = self.policy.load();
        let Some(certs) = &policy.certs else { return Ok(()) };
        // Either alone proves nothing: the file may be wrong only here, and a peer may lie.
        let rejection =
            policy.rejected_by_file.as_ref().filter(|_| self.is_distrusted.load(Relaxed));
        let checked = policy.recheck(&certs.certificate, &self.revocations.lock(), self.now());
        match checked.and_then(|()| rejection.cloned().map_or(Ok(()), Err)) {
            Err(error) if policy.tolerates(&error) => Ok(()),
            checked => checked,
        }
    }

    /// Records that a peer has rejected this node's certificate.
    pub(crate) fn record_rejection(&self) {
        self.is_distrusted.store(true, Relaxed);
    }

    /// Records that a peer has admitted this node. If this node's own file rejects it, that peer may
    /// only be late in a rollout.
    pub(crate) fn record_admission(&self) {
        if self.policy.load().rejected_by_file.is_none() {
            self.is_distrusted.store(false, Relaxed);
        }
    }

    /// Returns an encoded entry that revokes the certificate.
    pub(crate) fn revocation_of(&self, certificate: &Certificate) -> Option<Bytes> {
        Some(self.revocations.lock().find(certificate)?.0.bytes.clone())
    }

    /// Whether any revocation is listed, which excludes the private ones of a hidden node.
    pub(crate) fn has_revocations(&self) -> bool {
        self.revocations.lock().iter().len() > 0
    }

    /// Verifies and adds an encoded entry, unless it is known.
    pub(crate) fn add_revocation(&self, bytes: &[u8]) -> Result<(), RevokeError> {
        let policy = self.policy.load();
        let certs = policy.certs.as_ref().ok_or(RevokeError::NoCertificate)?;
        if !self.revocations.lock().wants(bytes) {
            return Ok(());
        }
        let entry = Entry::verify(bytes, &certs.verifier);
        let added = entry.and_then(|entry| self.insert_revocation(entry, false));
        added.inspect_err(|_| self.revocations.lock().reject(bytes))
    }

    /// See [`RevocationSet::is_unconfirmed`] for `needs_confirmation`.
    pub(crate) fn insert_revocation(
        &self,
        entry: Entry,
        needs_confirmation: bool,
    ) -> Result<(), RevokeError> {
        let Revocation { name, issued_until, signer, .. } = entry.revocation.clone();
        let mut revocations = self.revocations.lock();
        if !revocations.insert(entry)? {
            return Ok(());
        }
        revocations.is_unconfirmed |= needs_confirmation;
        drop(revocations);
        self.changed.send_replace(());
        tracing::info!(
            target: "macula::trust",
            name = %Safe(&name),
            issued_until = %Utc(issued_until),
            signer = %Safe(&signer),
            "certificates revoked"
        );
        Ok(())
    }
}
