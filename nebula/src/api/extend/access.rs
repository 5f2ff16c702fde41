//! Authorization and authentication, as one node sees them.

use std::sync::Arc;
use std::time::SystemTime;

use macula::Mesh;
use macula::identity::NodeId;
use macula::trust::access::{Denial, Permission};
use macula::trust::{Certificate, CertificateError, Revocation, RevokeError, TrustStatus};

/// A node's access policy: see [`NodeExt::access`](super::NodeExt::access).
#[derive(Clone, Debug)]
pub struct Access(pub(super) Mesh);

impl Access {
    /// Checks a permission of a node, and writes a missing grant to the audit log.
    ///
    /// # Errors
    ///
    /// The policy has the mode `deny`, and does not grant the permission.
    pub fn authorize(&self, node: NodeId, permission: Permission<'_>) -> Result<(), Denial> {
        self.0.authorize(node, permission)
    }

    /// Returns the error of [`authorize`](Self::authorize) without auditing it.
    pub fn denial(&self, node: NodeId, permission: Permission<'_>) -> Option<Denial> {
        self.0.denial(node, permission)
    }

    /// Whether the action would be neither denied nor audited.
    pub fn is_granted(&self, node: NodeId, permission: Permission<'_>) -> bool {
        self.0.is_granted(node, permission)
    }

    /// Whether this node [is granted](Self::is_granted) what a call of the method needs.
    pub fn may_call(&self, service: &str, method: &str) -> bool {
        let needed = self.0.permission_to_call(service, method);
        needed.is_none_or(|permission| self.is_granted(self.0.id(), permission))
    }

    /// Why this node ignores the providers of a service, if it does.
    pub fn ignored_providers(&self, service: &str) -> Vec<Denial> {
        self.0.ignored_providers(service)
    }
}

/// The certificates and revocations that a node knows: see [`NodeExt::trust`](super::NodeExt::trust).
#[derive(Clone, Debug)]
pub struct Trust(pub(super) Mesh);

impl Trust {
    /// This node's credentials and policy.
    pub fn status(&self) -> TrustStatus {
        self.0.trust_status()
    }

    /// The verified certificate of a node, which may be this one.
    pub fn certificate(&self, node: &NodeId) -> Option<Arc<Certificate>> {
        self.0.certificate(node)
    }

    /// Checks this node's own certificate.
    ///
    /// # Errors
    ///
    /// The certificate is revoked, or it has expired and the node has no cluster secret.
    pub fn check_certificate(&self) -> Result<(), CertificateError> {
        self.0.check_certificate()
    }

    /// Whether this node accepts only certificates, so that all names and tags are proved.
    pub fn requires_certificates(&self) -> bool {
        self.0.requires_certificates()
    }

    /// The members that this hidden node rejects, each with the reason. Their names are not proved.
    pub fn omitted_members(&self) -> Vec<(String, CertificateError)> {
        self.0.omitted_members()
    }

    /// The revocations that this node shares with the members, sorted by name.
    pub fn revocations(&self) -> Vec<Revocation> {
        self.0.revocations()
    }

    /// The revocations in this hidden node's files that no member has sent it.
    pub fn private_revocations(&self) -> Vec<Revocation> {
        self.0.private_revocations()
    }

    /// The [revocations](Self::revocations) as the content of the file `revoked.pem`.
    pub fn export_revocations(&self) -> String {
        self.0.export_revocations()
    }

    /// Revokes the certificates with this name that were issued until that time.
    ///
    /// # Errors
    ///
    /// As for [`Mesh::revoke`].
    pub fn revoke(&self, name: &str, issued_until: SystemTime) -> Result<(), RevokeError> {
        self.0.revoke(name, issued_until)
    }
}
