//! Applies the [access policy](crate::trust::access) to the providers of services.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::TrustEnforcer;
use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::incidents::IncidentKind;
use crate::mesh::Mesh;
use crate::rpc::HandlerError;
use crate::trust::PolicyStatus;
use crate::trust::access::audit;
use crate::trust::access::{Denial, Permission, Principal};
use crate::trust::policy::TrustPolicy;

impl Mesh {
    /// Checks an action of a node against this node's policy, and audits a denial.
    ///
    /// # Errors
    ///
    /// The policy has the mode `deny`, and does not grant the permission.
    pub fn authorize(&self, node: NodeId, permission: Permission<'_>) -> Result<(), Denial> {
        let Some(denial) = self.check_rules(node, permission) else { return Ok(()) };
        self.0.core.local.trust.audit.record(&denial);
        if denial.is_enforced { Err(denial) } else { Ok(()) }
    }

    /// Returns the error of [`authorize`](Self::authorize) without auditing it.
    pub fn denial(&self, node: NodeId, permission: Permission<'_>) -> Option<Denial> {
        self.check_rules(node, permission).filter(|denial| denial.is_enforced)
    }

    /// Whether the action would not even be logged, in either mode.
    pub fn is_granted(&self, node: NodeId, permission: Permission<'_>) -> bool {
        self.check_rules(node, permission).is_none()
    }

    /// Whether this node's policy has denied it the permission within this time.
    pub fn was_denied(&self, permission: Permission<'_>, within: Duration) -> bool {
        let node = self.id();
        let subject =
            audit::subject(&Principal { node, certificate: self.certificate(&node) }, permission);
        let incidents = self.0.core.local.trust.audit.incidents.lock().read(Instant::now());
        let mut denials = incidents.iter().filter(|incident| incident.kind == IncidentKind::Denied);
        denials.any(|denial| denial.subject == subject && denial.last <= within)
    }

    /// Why this node ignores the providers of a service, if it does.
    pub fn ignored_providers(&self, service: &str) -> Vec<Denial> {
        let denied = self.0.core.cluster.denied_services();
        let denials = denied.values().flat_map(|node| &node.denials);
        let denials = denials.filter(|(name, denial)| name == service && denial.is_enforced);
        denials.map(|(_, denial)| denial.clone()).collect()
    }

    /// Returns what a caller of the method needs, or `None` if any member may call it.
    pub fn permission_to_call<'a>(
        &self,
        service: &'a str,
        method: &'a str,
    ) -> Option<Permission<'a>> {
        Permission::to_call(service, method, |_| None, self.0.core.local.trust.method_access)
    }

    /// Whether a node has another policy than this one.
    pub fn has_other_policy(&self, record: &NodeRecord) -> bool {
        let trust = self.0.core.local.trust.policy.load();
        record.optional.policy != trust.access_fingerprint()
    }

    /// Whether a connected node has only the rights of a leaf.
    pub fn is_leaf_peer(&self, peer: &NodeId) -> bool {
        (!self.is_via_hub() && self.is_attached(peer))
            || self.hidden_peer_certificate(peer).is_some_and(|certificate| certificate.is_leaf())
    }

    /// A member's call can overtake its record, which has its tags and its certificate. The member
    /// must then retry, whereas a denial would be final.
    pub(crate) fn require_record(&self, node: &NodeId) -> Result<(), HandlerError> {
        let core = &self.0.core;
        let is_pending = core.cluster.record(node).is_none()
            && core
                .connections
                .any_channel(node)
                .is_some_and(|channel| !channel.link.has_hidden_node);
        if is_pending { Err(HandlerError::Draining) } else { Ok(()) }
    }

    /// Like [`authorize`](Self::authorize), for a handler.
    ///
    /// # Errors
    ///
    /// The policy denies the permission, or cannot decide without a member's record.
    pub fn require(
        &self,
        node: NodeId,
        permission: Option<Permission<'_>>,
    ) -> Result<(), HandlerError> {
        let Some(permission) = permission.filter(|needed| !self.is_granted(node, *needed)) else {
            return Ok(());
        };
        if self.denial(node, permission).is_some() {
            self.require_record(&node)?;
        }
        let authorized = self.authorize(node, permission);
        authorized.map_err(|denial| HandlerError::Denied(denial.to_reply()))
    }

    fn check_rules(&self, node: NodeId, permission: Permission<'_>) -> Option<Denial> {
        let trust = self.0.core.local.trust.policy.load();
        let policy = trust.access.as_ref()?;
        policy.check(&Principal { node, certificate: self.certificate(&node) }, permission).err()
    }
}

/// What is wrong with this node's policy, as last found and logged.
#[derive(Default)]
pub(super) struct PolicyWarnings(Vec<(IncidentKind, String)>);

impl TrustEnforcer {
    /// Reports rules that can never match, or that peers have a policy while this node has none.
    pub(super) fn report_policy_warnings(
        &self,
        trust: &TrustPolicy,
        PolicyWarnings(known): &mut PolicyWarnings,
        is_check_due: bool,
    ) {
        if is_check_due {
            let found = self.find_policy_warnings(trust);
            for (_, warning) in found.iter().filter(|warning| !known.contains(warning)) {
                tracing::warn!(target: "macula::audit", %warning, "policy.toml needs attention");
            }
            *known = found;
        }
        known.iter().for_each(|(kind, warning)| self.reporter.note_incident(*kind, warning, ""));
    }

    fn find_policy_warnings(&self, trust: &TrustPolicy) -> Vec<(IncidentKind, String)> {
        let view = self.cluster.view();
        let records = || view.nodes().iter().filter_map(|node| node.record.as_deref());
        let Some(policy) = &trust.access else {
            // The CLI says so itself, and a leaf with a token has no file.
            let is_missing = !self.local.is_hidden()
                && records().any(|record| !record.optional.policy.is_empty());
            let warning = "other members have a policy, but this node has none, so it permits all";
            return Vec::from_iter(
                is_missing.then(|| (IncidentKind::PolicyMissing, warning.into())),
            );
        };
        let local = Arc::clone(self.cluster.state().local_record().record());
        let local = Vec::from_iter(&local.services);
        let offered = records().flat_map(|record| &record.services).chain(local.iter().copied());
        let flaws = policy.flaws(&local, &Vec::from_iter(offered));
        flaws.iter().map(|flaw| (IncidentKind::PolicyFlawed, flaw.to_string())).collect()
    }

    /// Audits the services that members offer without permission, and aborts this node's streams
    /// to them.
    pub(super) fn sweep_providers(&self) {
        for (node, denied) in self.cluster.denied_services() {
            denied.denials.iter().for_each(|(_, denial)| self.local.trust.audit.record(denial));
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
        self.publisher.update_record(|_| ());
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
