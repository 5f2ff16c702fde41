//! Decides whether the proofs of a peer are accepted: at admission, and whenever the proofs, the
//! trusted secrets and CAs, the revocations or the time change.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::Arc;

use bytes::Bytes;

use super::access::AccessPolicy;
use super::certificates::signed::Statement;
use super::files::folder::CertFolder;
use super::revocation::RevocationSet;
use super::{Certificate, CertificateError};
use crate::directory::NodeRecord;
use crate::identity::realm::{self, ConnectionRole};
use crate::identity::{NodeId, Realm};

/// What a node proves and accepts. It is replaced when the node's files change.
#[derive(Clone, Debug)]
pub(crate) struct TrustPolicy {
    pub(crate) realm: String,
    pub(crate) tag: [u8; 8],
    /// Increases with each change, starting at 1.
    pub(crate) version: u64,
    /// The cluster secret, followed by the accepted one. Empty if only certificates are accepted.
    pub(crate) cookies: Vec<Realm>,
    pub(crate) certs: Option<Arc<CertFolder>>,
    /// The signature of the node id by the certificate's key. Empty without certificates.
    pub(crate) credential: Bytes,
    /// What the admitted nodes may do. `None` if they may do anything.
    pub(crate) access: Option<Arc<AccessPolicy>>,
    /// Why the `policy.toml` on disk, which was therefore not adopted, rejects this node.
    pub(crate) rejected_by_file: Option<CertificateError>,
}

/// The values that bind the proofs of a cluster secret to one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Session {
    pub(crate) exporter: [u8; 32],
    pub(crate) local: NodeId,
    pub(crate) peer: NodeId,
    pub(crate) dialled: bool,
}

impl Session {
    /// The roles of this node and of the peer.
    fn roles(&self) -> (ConnectionRole, ConnectionRole) {
        if self.dialled {
            (ConnectionRole::Dialler, ConnectionRole::Listener)
        } else {
            (ConnectionRole::Listener, ConnectionRole::Dialler)
        }
    }

    pub(crate) fn prove(&self, cookie: &Realm) -> [u8; 32] {
        cookie.prove(self.roles().0, &self.exporter, self.local, self.peer)
    }

    fn verify(&self, cookie: &Realm, proof: &[u8; 32]) -> bool {
        cookie.verify(self.roles().1, &self.exporter, self.peer, self.local, proof)
    }
}

/// The latest proofs of the peer on one connection, and the result of verifying them.
#[derive(Debug)]
pub(crate) struct PeerProofs {
    pub(crate) session: Session,
    cookie_proofs: Vec<[u8; 32]>,
    pub(crate) credential: Bytes,
    /// The policy version under which the proofs were verified, or 0.
    verified_policy_version: u64,
    /// The position of the proved secret in [`TrustPolicy::cookies`].
    pub(crate) cookie_index: Option<usize>,
    /// The last certificate that was verified. It stays in use while a renewed one cannot be
    /// verified, because the renewal may arrive before this node has loaded a new CA.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// Why `credential` is rejected.
    error: Option<CertificateError>,
}

impl PeerProofs {
    pub(crate) fn new(session: Session, cookie_proof: [u8; 32], credential: Bytes) -> Self {
        Self {
            session,
            cookie_proofs: vec![cookie_proof],
            credential,
            verified_policy_version: 0,
            cookie_index: None,
            certificate: None,
            error: None,
        }
    }

    /// Replaces the proofs. They are verified by the next [`TrustPolicy::check_peer`].
    pub(crate) fn replace(&mut self, cookie_proofs: Vec<[u8; 32]>, credential: Bytes) {
        // A peer sends no proof of a secret until this node has proved one.
        if !cookie_proofs.is_empty() {
            self.cookie_proofs = cookie_proofs;
        }
        self.credential = credential;
        self.verified_policy_version = 0;
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.certificate.as_ref().is_some_and(|certificate| certificate.is_leaf())
    }
}

/// Why the proofs of a peer are not accepted.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum ProofError {
    #[error("the cluster secret that was proved is no longer accepted")]
    Cookie,
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

impl TrustPolicy {
    /// Creates a policy that accepts nothing yet.
    pub(crate) fn new(realm: &str) -> Self {
        Self {
            realm: realm.to_owned(),
            tag: realm::tag(realm),
            version: 1,
            cookies: Vec::new(),
            certs: None,
            credential: Bytes::new(),
            access: None,
            rejected_by_file: None,
        }
    }

    pub(crate) fn set_certs(
        &mut self,
        certs: CertFolder,
        node: NodeId,
    ) -> Result<(), CertificateError> {
        // Some signatures are randomized, and a new credential would be sent to all nodes.
        if self.certs.as_ref().is_none_or(|old| old.signer.chain != certs.signer.chain) {
            self.credential = certs.signer.sign(&self.realm, Statement::NodeKey(node))?.into();
        }
        self.certs = Some(Arc::new(certs));
        Ok(())
    }

    /// Puts the node's credential and the fingerprint of its access policy into its record.
    pub(crate) fn declare_in(&self, record: &mut NodeRecord) {
        record.optional.credential = self.credential.clone();
        record.optional.policy = self.access_fingerprint().to_owned();
    }

    /// Whether every peer and every record needs a certificate.
    pub(crate) fn requires_certificates(&self) -> bool {
        self.cookies.is_empty()
    }

    /// Checks that the peer has proved an accepted cluster secret or a trusted certificate. A
    /// revoked certificate is rejected even if the secret is right.
    pub(crate) fn check_peer(
        &self,
        peer: &mut PeerProofs,
        check_revocation: impl FnOnce(&Certificate) -> Result<(), CertificateError>,
        now: u64,
    ) -> Result<(), ProofError> {
        if self.must_verify(peer) {
            self.verify(peer, now);
        }
        let mut error = peer.error.clone();
        if let (Some(certs), Some(certificate)) = (&self.certs, &peer.certificate) {
            check_revocation(certificate)?;
            match certs.verifier.recheck(certificate, now) {
                Ok(()) => return Ok(()),
                Err(outdated) => error = error.or(Some(outdated)),
            }
        }
        match error {
            _ if peer.cookie_index.is_some() => Ok(()),
            Some(error) => Err(error.into()),
            None if self.requires_certificates() => Err(CertificateError::Missing.into()),
            None => Err(ProofError::Cookie),
        }
    }

    /// Whether the next [`check_peer`](Self::check_peer) verifies signatures, which is slow.
    pub(crate) fn must_verify(&self, peer: &PeerProofs) -> bool {
        peer.verified_policy_version != self.version
    }

    fn verify(&self, peer: &mut PeerProofs, now: u64) {
        let is_proved =
            |cookie| peer.cookie_proofs.iter().any(|proof| peer.session.verify(cookie, proof));
        peer.cookie_index = self.cookies.iter().position(is_proved);
        peer.verified_policy_version = self.version;
        peer.error = None;
        if let Some(certs) = &self.certs {
            peer.certificate.take_if(|certificate| certs.verifier.remap(certificate).is_err());
        }
        if self.certs.is_some() && !peer.credential.is_empty() {
            match self.verify_credential(&peer.credential, peer.session.peer, now) {
                Ok(certificate) => peer.certificate = Some(certificate),
                Err(error) => peer.error = Some(error),
            }
        }
    }

    pub(crate) fn verify_credential(
        &self,
        credential: &[u8],
        node: NodeId,
        now: u64,
    ) -> Result<Arc<Certificate>, CertificateError> {
        let certs = self.certs.as_ref().filter(|_| !credential.is_empty());
        let verifier = &certs.ok_or(CertificateError::Missing)?.verifier;
        verifier.verify(credential, Statement::NodeKey(node), now).map(Arc::new)
    }

    /// Whether the CA under which a certificate was verified is still in `ca.crt`.
    pub(crate) fn has_ca_of(&self, certificate: &Certificate) -> bool {
        let certs = self.certs.as_ref();
        certs.is_some_and(|certs| certs.verifier.authorities.contains(&certificate.authority))
    }

    /// Checks that a verified certificate is still trusted, and not revoked.
    pub(crate) fn recheck(
        &self,
        certificate: &Certificate,
        revocations: &RevocationSet,
        now: u64,
    ) -> Result<(), CertificateError> {
        revocations.check(certificate)?;
        self.certs.as_ref().ok_or(CertificateError::Missing)?.verifier.recheck(certificate, now)
    }

    /// Like [`recheck`](Self::recheck), for the certificate of the member with this
    /// record. It first applies the current identity rules to the certificate.
    pub(crate) fn recheck_member(
        &self,
        certificate: &mut Arc<Certificate>,
        record: &NodeRecord,
        revocations: &RevocationSet,
        now: u64,
    ) -> Result<(), CertificateError> {
        self.certs.as_ref().ok_or(CertificateError::Missing)?.verifier.remap(certificate)?;
        self.recheck(certificate, revocations, now)?;
        certificate.check_member(&record.name, &record.tags)
    }

    /// The fingerprint of the access policy; empty without one.
    pub(crate) fn access_fingerprint(&self) -> &str {
        self.access.as_ref().map_or("", |access| &access.status.fingerprint)
    }

    /// Whether a directory record whose certificate has this error is accepted as unproved.
    pub(crate) fn tolerates(&self, error: &CertificateError) -> bool {
        !self.requires_certificates() && !error.is_revoked()
    }

    /// The markers of the realm on the LAN on `day`. The first is announced, and all are accepted.
    #[cfg(feature = "lan")]
    pub(crate) fn lan_markers(&self, day: u64) -> Vec<String> {
        let by_name = self.certs.as_ref().map(|_| realm::lan_marker(&self.realm, b"", day));
        self.cookies.iter().map(|cookie| cookie.lan_marker(day)).chain(by_name).collect()
    }
}
