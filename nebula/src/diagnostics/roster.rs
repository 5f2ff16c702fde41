//! The roster of a service, for the CLI.

use crate::call::plan::roster::settled_roster;
use crate::cluster::Selector;
use crate::cluster::logic::roster::MemberState;
use crate::node::Node;
use macula::directory::standing::service_hash;

/// The members of a service, as a multicast call counts them.
///
/// The members are the nodes that should serve the service, including those that are not live.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ServiceRoster {
    /// The name of the service.
    pub service: String,
    /// The members, sorted by name, each with the replica count that it declares, or 0.
    pub members: Vec<(String, MemberState, u16)>,
    /// The size of the group from which a majority is computed: see [`required`](Self::required).
    pub total: usize,
    /// Whether a topology declares the members.
    pub has_topology: bool,
    /// The live members that count towards the total.
    pub voters: Vec<String>,
    /// How many of the `total` replicas have no known member.
    pub vacancies: usize,
    /// How many declared replicas a call to all nodes can neither reach nor report as missing by
    /// name.
    pub unnamed: usize,
    /// The replica groups of the members, sorted.
    pub groups: Vec<String>,
    /// A message for operators about the members that count but are not live, with their states and
    /// the remedies. `None` if there are none.
    pub absences: Option<String>,
    /// Whether a live member [resynchronizes](crate::plugin::Plugin::resync).
    pub resyncs: bool,
}

impl ServiceRoster {
    /// The number of votes that make a majority.
    pub fn required(&self) -> usize {
        self.total / 2 + 1
    }

    /// Whether a member declares a replica count.
    pub fn has_count(&self) -> bool {
        self.members.iter().any(|(_, _, count)| *count > 0)
    }
}

/// Returns the matching members of a service, after waiting briefly for what the node lacks.
///
/// This function is cancel safe.
pub async fn roster(node: &Node, service: &str, selector: &Selector) -> ServiceRoster {
    let roster = settled_roster(node.calling_node(), service, selector);
    let roster = node.run_in_runtime(Box::pin(roster)).await;
    let members = roster.nodes.members.iter();
    let view = node.mesh().view();
    let mut records = view.nodes().iter().filter_map(|node| node.record.as_deref());
    ServiceRoster {
        service: service.to_owned(),
        members: members.map(|node| (node.name.clone(), node.state, node.replicas)).collect(),
        total: roster.nodes.total,
        has_topology: roster.topology.is_some(),
        voters: roster.nodes.voters.iter().map(|node| node.name.to_string()).collect(),
        vacancies: roster.absences.vacancies,
        unnamed: roster.nodes.unnamed,
        groups: roster.nodes.groups.clone(),
        absences: (!roster.absences.is_empty()).then(|| roster.absences.to_string()),
        resyncs: records.any(|record| record.resyncs(service_hash(service))),
    }
}
