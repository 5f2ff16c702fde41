//! The failure tolerance of a cluster: how many more nodes may fail, whichever they are.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::traffic::calls::live_edges;
use crate::output::{join_limited, pluralize};
use crate::rows::{ServiceHealth, VoterRow, instance_rows};
use crate::survey::ClusterSnapshot;

#[derive(Debug, Eq, PartialEq)]
pub(super) struct Tolerance {
    /// Negative if a service has already lost its last provider or its quorum.
    pub(super) nodes: i64,
    /// The services, or the voters, that tolerate no more than that.
    pub(super) weakest: Vec<String>,
}

impl Tolerance {
    /// `None` for a cluster without services and voters.
    pub(super) fn new(snapshot: &ClusterSnapshot) -> Option<Self> {
        let mut margins = service_margins(snapshot);
        margins.extend(voter_margin(&snapshot.voters).map(|margin| ("voters", margin)));
        let nodes = margins.iter().map(|(_, margin)| *margin).min()?;
        margins.retain(|(_, margin)| *margin <= nodes.max(-1));
        Some(Self { nodes, weakest: margins.iter().map(|(name, _)| (*name).to_owned()).collect() })
    }
}

/// An unfinished membership change needs a majority of both the old and the new voters.
fn voter_margin(voters: &[VoterRow]) -> Option<i64> {
    let margins = VoterRow::groups(voters).map(|members| {
        let voting = members.iter().filter(|voter| voter.state.votes()).count();
        voting as i64 - (members.len() / 2 + 1) as i64
    });
    margins.min()
}

fn service_margins(snapshot: &ClusterSnapshot) -> Vec<(&str, i64)> {
    let instances = instance_rows(&snapshot.reports());
    let edges = live_edges(snapshot);
    let failing = edges.iter().filter(|edge| edge.failure().or(edge.ejecting_error()).is_some());
    let failing =
        failing.filter_map(|edge| Some((&*edge.calls.service, edge.calls.node.as_deref()?)));
    let failing = BTreeSet::from_iter(failing);

    let mut services = BTreeMap::<&str, (BTreeSet<&str>, _)>::new();
    for row in &snapshot.services {
        if row.state != ServiceHealth::NoNode || row.is_unexpectedly_down {
            // A lost quorum that is not called any more harms nothing.
            let quorum = row.quorum.as_ref();
            let quorum = quorum.filter(|quorum| {
                quorum.tolerance >= 0 || quorum.since_call.is_none() || quorum.fails_calls()
            });
            let (providers, _) = services.entry(&row.service).or_insert((BTreeSet::new(), quorum));
            providers.extend(row.nodes.iter().map(String::as_str));
        }
    }

    let margins = services.into_iter().map(|(service, (providers, quorum))| {
        let standbys =
            instances.iter().filter(|row| row.service == service && row.state == "stands by");
        let working = providers.iter().filter(|node| !failing.contains(&(service, **node)));
        let margin = match quorum {
            // A report can predate a loss that the CLI has seen while it waited for the others.
            Some(quorum) => quorum.tolerance.min(providers.len() as i64 - quorum.required as i64),
            None if providers.is_empty() => -1,
            // The other methods of a failing provider may work.
            None => (working.count() + standbys.count()).saturating_sub(1) as i64,
        };
        (service, margin)
    });
    margins.collect()
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = usize::try_from(self.nodes);
        let nodes = nodes.map_or_else(|_| "exceeded".to_owned(), |nodes| pluralize(nodes, "node"));
        write!(f, "failure tolerance: {nodes} ({})", join_limited(&self.weakest, 2))
    }
}
