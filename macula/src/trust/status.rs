//! The summary of a node's trust settings for operators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::store::TrustStore;
use super::{Certificate, PolicyStatus};
use crate::identity::{NodeId, Realm};

/// Maximum number of attached leaves that a status lists for each CA. A hub is a member to which
/// many devices (leaves) attach, and all their certificates would take megabytes.
const MAX_LEAVES_PER_AUTHORITY: usize = 32;

type Peers = Vec<(NodeId, Arc<Certificate>)>;

/// What a node currently proves and accepts. It contains no secret. See
/// [`Mesh::trust_status`](crate::Mesh::trust_status).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct TrustStatus {
    /// The [fingerprint](crate::identity::Cookie::fingerprint) of the cluster secret. `None` if the node
    /// accepts only certificates.
    pub cookie: Option<String>,
    /// The fingerprint of the [accepted secret](crate::TrustSettings::accepted_cookie).
    pub accepted_cookie: Option<String>,
    /// The node's own certificate.
    pub certificate: Option<Certificate>,
    /// The [fingerprints](Certificate::authority) of the trusted CAs.
    pub authorities: Vec<String>,
    /// The number of revoked names.
    pub revocations: usize,
    /// A hash of the revocations, which is equal on nodes that know the same ones.
    pub revocations_hash: u64,
    /// Whether the node would restore all of its revocations from a file after a restart.
    pub has_stored_revocations: bool,
    /// The leaves and other hidden nodes that are connected to this member with a certificate: at
    /// most 1280, and of the leaves that are attached to a hub, the 32 per CA whose renewal is most
    /// urgent. `None` in a status that omits them.
    #[serde(default)]
    pub hidden_peers: Option<Vec<(NodeId, Certificate)>>,
    /// The number of attached leaves with a certificate that are not in `hidden_peers`.
    #[serde(default)]
    pub omitted_leaves: usize,
    /// The `policy.toml` that is in force, if any.
    #[serde(default)]
    pub policy: Option<PolicyStatus>,
}

impl TrustStore {
    /// The status with its `hidden_peers`. `attached` are the leaves of this hub, of which only the
    /// most urgent are listed. `unattached` are all other hidden peers.
    pub(crate) fn status_with_peers(&self, unattached: Peers, mut attached: Peers) -> TrustStatus {
        let now = self.time();
        let omitted_leaves = keep_most_urgent(&mut attached, now);
        let peers = unattached.into_iter().chain(attached);
        let peers = peers.map(|(node, peer)| (node, Arc::unwrap_or_clone(peer))).collect();
        TrustStatus { hidden_peers: Some(peers), omitted_leaves, ..self.status() }
    }

    /// The status without `hidden_peers`, which the store does not know.
    pub(crate) fn status(&self) -> TrustStatus {
        let policy = self.policy.load();
        let revocations = self.revocations.lock();
        let certs = policy.certs.as_deref();
        TrustStatus {
            cookie: policy.cookies.first().map(Realm::cookie_fingerprint),
            accepted_cookie: policy.cookies.get(1).map(Realm::cookie_fingerprint),
            certificate: certs.map(|certs| Certificate::clone(&certs.certificate)),
            authorities: certs.map(|certs| certs.verifier.authorities.clone()).unwrap_or_default(),
            revocations: revocations.iter().len(),
            revocations_hash: revocations.set_hash(),
            has_stored_revocations: self.stored.load(Ordering::Relaxed) == revocations.set_hash(),
            hidden_peers: None,
            omitted_leaves: 0,
            policy: policy.access.as_ref().map(|access| access.status.clone()),
        }
    }
}

/// Keeps the leaves whose renewal is most urgent, and returns the number of leaves removed. The
/// limit applies per CA, so that every CA that is in use stays visible.
fn keep_most_urgent(leaves: &mut Peers, now: SystemTime) -> usize {
    let mut all = std::mem::take(leaves);
    // First the leaves that are due themselves, then those with an intermediate CA that is due,
    // then the rest, each by expiry. Many leaves share an intermediate, and must not displace the
    // first.
    all.sort_by_cached_key(|(_, leaf)| {
        (!leaf.is_due_for_renewal(now), leaf.expiring_in_chain(now).is_empty(), leaf.expires)
    });

    let mut counts = BTreeMap::<&str, usize>::new();
    for leaf @ (_, certificate) in &all {
        let count = counts.entry(&certificate.authority).or_default();
        *count += 1;
        if *count <= MAX_LEAVES_PER_AUTHORITY {
            leaves.push(leaf.clone());
        }
    }
    all.len() - leaves.len()
}
