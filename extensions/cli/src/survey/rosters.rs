//! Collects the *rosters*: the members of each service, as a multicast call counts them.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use nebula::extend::diagnostics::is_internal_service;
use nebula::extend::inspect::{self, ServiceRoster, machine_with_majority};
use nebula::{Node, Selector};

use crate::rows::NamedReport;

/// A machine that holds a majority of a service.
#[derive(Debug)]
pub(crate) struct ColocatedMajority {
    pub(crate) service: String,
    pub(crate) machine: String,
    pub(crate) is_problem: bool,
}

/// The rosters of those of these services that belong to the application, one per replica group.
pub(crate) async fn rosters(
    node: &Node,
    services: BTreeSet<&str>,
    reports: &[NamedReport<'_>],
) -> Vec<ServiceRoster> {
    let (any, services) = (Selector::any(), services.into_iter());
    let services = services.filter(|name| !is_internal_service(name));
    let mut rosters = Vec::new();
    for roster in join_all(services.map(|name| inspect::roster(node, name, &any))).await {
        // The roster of all nodes is replaced by narrower ones, if there are selectors for them.
        let mut selectors = Vec::from_iter(roster.groups.iter().map(nebula::nodes::tag));
        // Without the contract's selector, the nodes of all roles in the topology would count.
        if roster.has_topology {
            selectors.extend(contract_scope(reports, &roster.service));
        }

        for selector in &selectors {
            rosters.push(inspect::roster(node, &roster.service, selector).await);
        }
        if selectors.is_empty() {
            rosters.push(roster);
        }
    }
    rosters
}

/// Whether the majority of a service can matter. The providers of one that resynchronizes are caches,
/// even with a replica count, unless a node has called them by quorum.
pub(crate) fn may_be_quorum(roster: &ServiceRoster, reports: &[NamedReport<'_>]) -> bool {
    let mut called = reports.iter().flat_map(|(_, report)| &report.quorums);
    !roster.resyncs
        || called.any(|quorum| quorum.service == roster.service && quorum.since_call.is_some())
}

/// The nodes that the selectors in the contract of a service match, if it has any.
fn contract_scope(reports: &[NamedReport<'_>], service: &str) -> Option<Selector> {
    let services = reports.iter().flat_map(|(_, report)| &report.services);
    let selectors =
        services.filter(|local| local.name == service).flat_map(|local| local.selectors.values());
    let selectors = BTreeSet::from_iter(selectors).into_iter();
    selectors.filter_map(|text| text.parse::<Selector>().ok()).reduce(|one, other| one | other)
}

/// Finds the machines whose failure would cost a service its majority.
///
/// That can be a problem only if the majority is in use: a caller reports the quorum, or the
/// service declares a replica count. A topology alone does not say so, and gives a notice.
pub(super) fn colocated_majorities(
    node: &Node,
    rosters: &[ServiceRoster],
    reports: &[NamedReport<'_>],
) -> Vec<ColocatedMajority> {
    let reported = reports.iter().flat_map(|(_, report)| &report.quorums);
    let reported = reported.map(|quorum| {
        let is_in_use = true;
        (&quorum.service, &quorum.live_names, (quorum.required, quorum.members), is_in_use)
    });

    let declared = rosters.iter().filter(|roster| roster.has_count() || roster.has_topology);
    let declared = declared.filter(|roster| may_be_quorum(roster, reports));
    let declared = declared.map(|roster| {
        (&roster.service, &roster.voters, (roster.required(), roster.total), roster.has_count())
    });

    // A service that is both called and declared is reported once per machine.
    let (nodes, mut found) = (node.nodes(), BTreeSet::new());
    Vec::from_iter(reported.chain(declared).filter_map(
        |(service, members, (required, total), is_in_use)| {
            let machine = machine_with_majority(&nodes, members, required, total)?;
            let is_new = found.insert((service, machine.clone()));
            is_new.then(|| ColocatedMajority {
                service: service.clone(),
                machine,
                is_problem: is_in_use,
            })
        },
    ))
}
