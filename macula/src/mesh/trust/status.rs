//! What a node reports about its own certificate and those of its peers.

use std::sync::Arc;
use std::time::SystemTime;

use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::trust::{Certificate, CertificateError, TrustStatus};

impl Mesh {
    /// Returns the fingerprints of this node's cluster secrets, its certificate and its CAs.
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh) {
    /// let is_rotating = mesh.trust_status().accepted_cookie.is_some();
    /// # }
    /// ```
    pub fn trust_status(&self) -> TrustStatus {
        let peers = self.0.hidden_peers.peer_certificates().into_iter();
        let (attached, others) = peers.partition(|(node, _)| self.is_attached(node));
        self.0.core.local.trust.status_with_peers(others, attached)
    }

    /// Checks that other nodes can still accept this node's certificate, if it has one.
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh) {
    /// if let Err(error) = mesh.check_certificate() {
    ///     eprintln!("this node is excluded: {error}");
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// This node has verified a revocation of its certificate, or the certificate has expired by
    /// this node's clock and the node has no cluster secret. A peer's mere claim is no error,
    /// unless this node's own `policy.toml` rejects the certificate too.
    pub fn check_certificate(&self) -> Result<(), CertificateError> {
        self.0.core.local.trust.check_own_certificate()
    }

    /// Whether this node accepts only certificates, so that all names and tags that it knows are
    /// proved.
    pub fn requires_certificates(&self) -> bool {
        self.0.core.local.trust.policy.load().requires_certificates()
    }

    /// Returns the verified certificate of this node, of a member, or of a hidden node that is
    /// connected to this node.
    ///
    /// ```
    /// # fn example(mesh: &macula::Mesh, caller: macula::identity::NodeId) {
    /// let role = mesh.certificate(&caller).map(|certificate| certificate.id.role);
    /// # }
    /// ```
    pub fn certificate(&self, node: &NodeId) -> Option<Arc<Certificate>> {
        if *node == self.id() {
            return Some(Arc::clone(
                &self.0.core.local.trust.policy.load().certs.as_ref()?.certificate,
            ));
        }
        let member = self.0.core.cluster.state().certificate(node);
        member.or_else(|| self.hidden_peer_certificate(node))
    }

    /// Returns the expiry of this node's certificate, or the earlier one of its root CA if the
    /// policy enforces that.
    pub fn certificate_expiry(&self) -> Option<SystemTime> {
        Some(self.0.core.local.trust.policy.load().certs.as_ref()?.expires())
    }

    /// Returns the members that the cluster has, but this hidden node rejects, each with the
    /// reason. Their names are not proved.
    pub fn omitted_members(&self) -> Vec<(String, CertificateError)> {
        self.0.core.cluster.state().omitted.values().cloned().collect()
    }

    /// Returns the verified certificate of a hidden node that is connected to this node.
    pub fn hidden_peer_certificate(&self, node: &NodeId) -> Option<Arc<Certificate>> {
        self.0.hidden_peers.peer_certificate(node)
    }
}
