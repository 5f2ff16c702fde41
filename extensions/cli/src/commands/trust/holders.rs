//! Finds the connected nodes that a revocation would disconnect.
//!
//! A revocation names either a key, or the name in a certificate together with a cutoff time. The
//! *holders* are the nodes whose certificates it covers. The CLI knows the members' certificates
//! itself, and asks each member for those of its hidden nodes (leaves and other CLIs).
//!
//! A certificate's name can differ from its node's name, and a revocation cannot be undone. So this
//! module also detects arguments that mean a node, but would not revoke its certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt as _, stream};
use nebula::extend::{NodeExt as _, inspect};
use nebula::nodes::{self, NodeId, NodeInfo};
use nebula::trust::{Certificate, CertificateError};
use nebula::{Node, Selector};
use tokio::time::timeout;

use crate::error::{CommandError, not_run};
use crate::output::{join_limited, pluralize};
use crate::rows::remote_nodes;
use crate::survey::MAX_CONCURRENT_QUERIES;

/// How long a member has to report its leaves. A lost machine must not delay its own revocation.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The length of a node id in the log.
const SHORT_ID_DIGITS: usize = 10;

/// What a revocation covers.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    /// The name in the certificates, or the fingerprint of their key.
    pub(super) name: &'a str,
    /// Certificates of that name are covered if they were issued up to this time.
    pub(super) cutoff: SystemTime,
}

impl Scope<'_> {
    pub(super) fn is_key(&self) -> bool {
        self.name.to_ascii_lowercase().starts_with("sha256:")
    }

    pub(super) fn covers(&self, certificate: &Certificate) -> bool {
        certificate.key == self.name
            || (certificate.id.name == self.name && certificate.issued <= self.cutoff)
    }

    /// Whether this covers the earlier revocation for which the CLI has rejected a member. The CLI
    /// does not have that member's certificate, so `covers` cannot be used.
    fn repeats(&self, rejection: &CertificateError) -> bool {
        match rejection {
            CertificateError::Revoked { name, issued_until } => {
                name == self.name && *issued_until <= self.cutoff
            }
            CertificateError::KeyRevoked { key, .. } => key == self.name,
            _ => false,
        }
    }
}

/// The certificates of the members, and of the hidden nodes that are connected to them.
pub(super) struct Certificates {
    members: Vec<(NodeInfo, Option<Arc<Certificate>>)>,
    /// The members that the cluster admits but the CLI rejects, each with the reason. For example,
    /// the CLI's files may have a revocation that the cluster has lost.
    rejected: Vec<(String, CertificateError)>,
    hidden: BTreeMap<NodeId, Certificate>,
    /// The members that have not reported their hidden nodes.
    unreported: Vec<NodeInfo>,
}

/// Whom a revocation disconnects.
pub(super) struct Holders {
    pub(super) members: Vec<String>,
    /// Leaves and other hidden nodes, which have no names of their own.
    pub(super) hidden: Vec<NodeId>,
    /// The members that stay.
    pub(super) remaining: Vec<NodeInfo>,
    /// The remaining members whose hidden nodes are unknown.
    pub(super) unreported: Vec<String>,
}

impl Certificates {
    /// Asks all members for their hidden nodes. A large hub reports only a sample of its leaves,
    /// and is then also asked for all leaves that concern `name`, which may be a key.
    pub(super) async fn collect(node: &Node, name: &str) -> Self {
        let fetch = async |member: NodeInfo| {
            let peers = hidden_peers(node, member.id(), name).await;
            (member, peers)
        };
        let mut reports =
            stream::iter(remote_nodes(node)).map(fetch).buffer_unordered(MAX_CONCURRENT_QUERIES);

        let mut hidden = BTreeMap::new();
        let mut unreported = Vec::new();
        while let Some((member, peers)) = reports.next().await {
            match peers {
                Some(peers) => hidden.extend(peers),
                None => unreported.push(member),
            }
        }
        hidden.remove(&node.id());

        let with_certificate = |member: NodeInfo| {
            let certificate = node.trust().certificate(&member.id());
            (member, certificate)
        };
        Self {
            members: remote_nodes(node).into_iter().map(with_certificate).collect(),
            rejected: node.trust().omitted_members(),
            hidden,
            unreported,
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Certificate> {
        self.members
            .iter()
            .filter_map(|(_, certificate)| certificate.as_deref())
            .chain(self.hidden.values())
    }

    /// The cutoff that covers all known certificates of this name. That is `now`, unless one has a
    /// later issue time because the CA's clock is ahead.
    pub(super) fn latest_issue(&self, name: &str, now: SystemTime) -> SystemTime {
        self.iter()
            .filter(|held| held.id.name == name)
            .map(|held| held.issued)
            .fold(now, SystemTime::max)
    }

    /// Returns a warning if `name` could also mean nodes that its revocation leaves connected,
    /// because their certificates have other names, or because they have no certificate.
    pub(super) fn describe_spared(&self, name: &str) -> Option<String> {
        let selector = nodes::node(name);
        let others = self.iter().map(|certificate| &certificate.id).filter(|id| id.name != name);
        let spared = others.filter(|id| id.covers(name) || selector.matches(&id.name, &id.tags));
        let spared = BTreeSet::from_iter(spared.map(|id| format!("`{}`", id.name)));
        if !spared.is_empty() {
            let spared = join_limited(spared, 8);
            return Some(format!(
                "nodes that `{name}` can mean have other names in their certificates, which still \
                 work; if you meant them, revoke {spared}"
            ));
        }

        let mut uncertified = self.members.iter().filter(|(_, certificate)| certificate.is_none());
        let (member, _) = uncertified.find(|(member, _)| member.matches(&selector))?;
        Some(format!("{} has no certificate; rotate the cluster secret instead", member.name()))
    }

    /// Guesses which certificate name the operator meant by `alias`. Returns `None` if there is
    /// nothing to correct: `alias` is the exact name in a known certificate, or resembles none.
    fn suggest_name<'a>(&'a self, alias: &'a str) -> Option<&'a str> {
        if self.iter().any(|held| held.id.name == alias) {
            return None;
        }

        // A hidden node has no name apart from the one in its certificate.
        let members = self.members.iter().filter_map(|(member, certificate)| {
            Some((member.id(), member.name(), &certificate.as_deref()?.id))
        });
        let hidden = self.hidden.iter().map(|(node, peer)| (*node, &*peer.id.name, &peer.id));

        let bare = alias.trim_start_matches(['@', '#']);
        let selector = alias.parse::<Selector>().ok().filter(|_| alias.starts_with(['@', '&']));
        let meant = members.chain(hidden).find(|(node, name, id)| {
            // The name after `@` or `#`.
            id.name == bare
                // The SPIFFE id.
                || id.to_string() == alias
                // A selector that matches the node.
                || selector.as_ref().is_some_and(|selector| selector.matches(name, &id.tags))
                // A pattern such as `db-*`.
                || bare.strip_suffix('*').is_some_and(|prefix| id.name.starts_with(prefix))
                // The node id, or its start as the log shows it.
                || (bare.len() >= SHORT_ID_DIGITS && node.to_string().starts_with(bare))
        });

        // A path such as `certs/db-1/` suggests the name of its last directory.
        let directory_name = || alias.strip_suffix('/')?.rsplit('/').next();
        meant.map(|(_, _, id)| &*id.name).or_else(directory_name)
    }

    /// Fails if the name designates a node, but not its certificate.
    pub(super) fn check_name(&self, name: &str) -> Result<(), CommandError> {
        if let Some(meant) = self.suggest_name(name) {
            return Err(not_run(format!(
                "cannot revoke `{name}`: expected the exact name in a certificate, such as `{meant}`"
            )));
        }

        if name.starts_with("spiffe://") {
            return Err(not_run(format!(
                "cannot revoke `{name}`: expected the name in a certificate, not its SPIFFE id"
            )));
        }

        for (_, certificate) in self.members.iter().filter(|(member, _)| member.name() == name) {
            let reason = match certificate {
                Some(certificate) if certificate.id.name == name => continue,
                Some(certificate) => format!(
                    "its certificate has the name `{}`, under which its holder can take other \
                     names; renew the other holders, and revoke that name with `--before`, or the \
                     key {}",
                    certificate.id.name, certificate.key
                ),
                None => "it has no certificate; rotate the cluster secret instead".to_owned(),
            };
            return Err(not_run(format!("cannot revoke the node {name}: {reason}")));
        }
        Ok(())
    }

    /// Splits the nodes into those that the revocation disconnects and the members that stay.
    pub(super) fn holders(&self, scope: Scope<'_>) -> Holders {
        let revoked_again = self.rejected.iter().filter(|(_, rejection)| scope.repeats(rejection));
        let mut members = Vec::from_iter(revoked_again.map(|(name, _)| name.clone()));
        let mut remaining = Vec::new();
        for (member, certificate) in &self.members {
            if certificate.as_ref().is_some_and(|held| scope.covers(held)) {
                members.push(member.name().to_owned());
            } else {
                remaining.push(member.clone());
            }
        }

        let is_unreported =
            |member: &&NodeInfo| self.unreported.iter().any(|other| other.id() == member.id());
        let unreported =
            remaining.iter().filter(is_unreported).map(|member| member.name().to_owned());
        let hidden = self.hidden.iter().filter(|(_, certificate)| scope.covers(certificate));
        Holders {
            members,
            hidden: hidden.map(|(node, _)| *node).collect(),
            unreported: unreported.collect(),
            remaining,
        }
    }
}

/// The hidden nodes that are connected to a member. `None` if it does not respond in time.
async fn hidden_peers(
    node: &Node,
    member: NodeId,
    name: &str,
) -> Option<Vec<(NodeId, Certificate)>> {
    let status = timeout(REPORT_TIMEOUT, node.cluster().report(member)).await.ok()?.ok()?.trust?;
    let mut peers = status.hidden_peers?;
    if status.omitted_leaves > 0 {
        for (certificate, holders) in inspect::leaf_certificates(node, member, name).await.ok()? {
            peers.extend(holders.into_iter().map(|holder| (holder, certificate.clone())));
        }
    }
    Some(peers)
}

impl Holders {
    /// Names the members and counts the hidden nodes. `None` if there are no holders.
    pub(super) fn describe(&self) -> Option<String> {
        let members = (!self.members.is_empty()).then(|| join_limited(&self.members, 20));
        let hidden = (!self.hidden.is_empty())
            .then(|| format!("{} (leaves or CLIs)", pluralize(self.hidden.len(), "hidden node")));
        members
            .into_iter()
            .chain(hidden)
            .reduce(|members, hidden| format!("{members}, and {hidden}"))
    }
}
