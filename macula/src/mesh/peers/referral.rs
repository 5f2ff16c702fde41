//! Rejects leaves, and refers them to hubs.
//!
//! Every member does this, with or without the feature `fleets`, because a leaf's seed can be any
//! member. A leaf also relies on other members to learn that its hub has been revoked.

use std::sync::{Arc, Weak};
use std::time::Duration;

use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use crate::directory::{NodeRecord, NodeStatus, View};
use crate::incidents::IncidentKind;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reporter::Reporter;
use crate::rpc::channel::Channel;
use crate::trust::Certificate;
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::fleet_message::{CurrentHub, HubAddr, HubList, MAX_KNOWN_HUBS, Rejection};
use crate::wire::{FleetMessage, Message, TrustMessage};

/// The tag that makes a member a hub, and the name of its service.
pub const HUB: &str = "nebula.hub";
/// The time for a rejection to arrive before its connection is closed.
const REJECTION_LINGER: Duration = Duration::from_secs(2);

/// Whether the node may have leaves. A hub withdraws its service once it has handed all of them over.
pub fn is_hub(record: &NodeRecord) -> bool {
    record.tags.contains(HUB) && record.services.iter().any(|service| service.name == HUB)
}

pub(crate) struct Referrer {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    reporter: Arc<Reporter>,
    /// The other hubs in a view. The list is replaced only when it changes.
    other_hubs: Mutex<(Weak<View>, Arc<[HubAddr]>)>,
}

impl Referrer {
    pub(crate) fn new(core: &Core) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            cluster: core.cluster.clone(),
            reporter: core.reporter.clone(),
            other_hubs: Mutex::default(),
        })
    }

    /// Tells the leaf with this name why it is rejected and where else to go, and disconnects it.
    pub(crate) fn reject(&self, channel: &Channel, name: &str, reason: Rejection) {
        let hubs = sample(&self.other_hubs());
        let incident = match reason {
            Rejection::Full(_) => Some((IncidentKind::HubFull, "")),
            Rejection::Invalid(_) => Some((IncidentKind::LeafRejected, name)),
            Rejection::NotHub if hubs.0.is_empty() => Some((IncidentKind::LeafRejected, name)),
            Rejection::NotHub | Rejection::NotAccepting | Rejection::NoBetter => None,
        };
        if let Some((kind, subject)) = incident {
            let reason = reason.to_string();
            self.reporter.note_incident(kind, subject, &reason);
            if let Some(left_out) = self.reporter.may_log(LogTopic::Refused, LogSubject::ThisNode) {
                let leaf = Safe(&name[..name.floor_char_boundary(255)]);
                tracing::warn!(target: "macula::fleet", %leaf, reason = %Safe(&reason), left_out, "leaf rejected");
            }
        }

        channel.link.lane.push_if_open(&FleetMessage::Rejected { reason, hubs }.into());
        let link = Arc::clone(&channel.link);
        self.local.tasks.spawn(async move {
            link.closed.run_until_cancelled(sleep(REJECTION_LINGER)).await;
            link.close();
        });
    }

    /// Sends a leaf the revocation of its hub, and returns whether there is one.
    pub(crate) fn report_revoked_hub(&self, channel: &Channel, hub: &CurrentHub) -> bool {
        // Verifying the hub's certificate costs as much as verifying the leaf's.
        let trust = &self.local.trust;
        if !trust.has_revocations() {
            return false;
        }

        let certificate =
            trust.policy.load().verify_credential(&hub.credential, hub.id, trust.now());
        certificate.is_ok_and(|certificate| self.send_revocation(channel, &certificate))
    }

    /// Sends the revocation of a certificate, and returns whether there is one.
    pub(crate) fn send_revocation(&self, channel: &Channel, certificate: &Certificate) -> bool {
        let Some(entry) = self.local.trust.revocation_of(certificate) else { return false };
        channel.link.send(Message::Trust(TrustMessage::Revocation(entry))).is_ok()
    }

    pub(crate) fn other_hubs(&self) -> Arc<[HubAddr]> {
        let view = self.cluster.view();
        let (cached_view, cached) = &mut *self.other_hubs.lock();
        if cached_view.as_ptr() != Arc::as_ptr(&view) {
            *cached_view = Arc::downgrade(&view);
            let me = self.local.me().id;
            let hubs = Vec::from_iter(view.nodes().iter().filter_map(|node| {
                let record =
                    node.record.as_deref().filter(|record| is_hub(record) && record.node != me)?;
                let is_usable = record.status == NodeStatus::Serving && !record.needs_relay();
                is_usable.then(|| HubAddr { addr: node.addr, tcp_port: record.tcp_port() })
            }));
            if **cached != *hubs {
                *cached = hubs.into();
            }
        }
        Arc::clone(cached)
    }
}

/// Returns as many random hubs as a leaf remembers.
pub(crate) fn sample(hubs: &[HubAddr]) -> HubList {
    HubList(hubs.sample(&mut rand::rng(), MAX_KNOWN_HUBS).copied().collect())
}
