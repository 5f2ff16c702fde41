//! Applies the [access policy](crate::trust::access) to the providers of services.

use super::TrustEnforcer;
use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::trust::PolicyStatus;
use crate::trust::access::{Denial, Permission, Principal};

impl Mesh {
    /// Checks an action of a node against this node's policy, and audits a denial.
    ///
    /// # Errors
    ///
    /// The policy has the mode `deny`, and does not grant the permission.
    #[doc(hidden)]
    pub fn authorize(&self, node: NodeId, permission: Permission<'_>) -> Result<(), Denial> {
        let Some(denial) = self.check_rules(node, permission) else { return Ok(()) };
        self.0.core.local.trust.audit.record(&denial);
        if denial.is_enforced { Err(denial) } else { Ok(()) }
    }

    /// Returns the error of [`authorize`](Self::authorize) without auditing it.
    #[doc(hidden)]
    pub fn denial(&self, node: NodeId, permission: Permission<'_>) -> Option<Denial> {
        self.check_rules(node, permission).filter(|denial| denial.is_enforced)
    }

    /// Whether the action would not even be logged, in either mode.
    #[doc(hidden)]
    pub fn is_granted(&self, node: NodeId, permission: Permission<'_>) -> bool {
        self.check_rules(node, permission).is_none()
    }

    fn check_rules(&self, node: NodeId, permission: Permission<'_>) -> Option<Denial> {
        let trust = self.0.core.local.trust.policy.load();
        let policy = trust.access.as_ref()?;
        policy.check(&Principal { node, certificate: self.certificate(&node) }, permission).err()
    }
}

impl TrustEnforcer {
    /// Audits the services that members offer without permission, and aborts this node's streams
    /// to them.
    pub(super) fn sweep_providers(&self) {
        for (node, denied) in self.cluster.denied_services() {
            denied.denials.iter().for_each(|denial| self.local.trust.audit.record(denial));
            // The provider is not trusted to honour a cancellation.
            if let Some(channel) = self.connections.channel(&node)
                && channel.link.items.has_call(|method| denied.withheld_methods.contains(&method))
            {
                channel.link.close();
            }
        }
    }

    pub(super) fn on_access_policy_changed(&self, policy: Option<&PolicyStatus>) {
        self.cluster.republish();
        match policy {
            Some(policy) => log_policy(policy),
            None => {
                tracing::warn!(target: "macula::audit", "policy removed; members have all rights")
            }
        }
    }
}

pub(super) fn log_policy(PolicyStatus { mode, fingerprint }: &PolicyStatus) {
    tracing::info!(target: "macula::audit", %mode, fingerprint, "policy loaded");
}
