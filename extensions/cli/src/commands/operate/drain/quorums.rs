//! Keeps `nebula drain` from costing a service its quorum. A drained node accepts no calls, but
//! still counts towards the size of the quorum.
//!
//! `check` runs before any node is drained, and `recheck` after a node has withdrawn its services,
//! so of two concurrent drains at least one sees the other. Gossip lags, so a member counts as live
//! only if its own report says so.

use std::collections::BTreeSet;
use std::slice;

use nebula::Node;
use nebula::extend::diagnostics::NodeReport;
use nebula::nodes::NodeInfo;

use crate::error::{CommandError, not_run};
use crate::output::confirm::confirm;
use crate::output::{self, join_limited};
use crate::rows::{NamedReport, quorums, remote_nodes};
use crate::survey::{may_be_quorum, query, query_all, reports, rosters};

/// A quorum, as the CLI or one of its callers counts it.
#[derive(Clone)]
pub(super) struct Quorum {
    service: String,
    members: usize,
    required: usize,
    live: usize,
    live_names: Vec<String>,
    absences: Vec<String>,
}

impl Quorum {
    /// Discounts the members that have not responded or accept no calls, apart from `exempt`.
    fn verify(&mut self, reports: &[NamedReport<'_>], exempt: Option<&str>) {
        let accepts_calls = |report: &NodeReport| {
            report
                .services
                .iter()
                .all(|service| service.name != self.service || service.takes_calls)
        };
        let is_live = |name: &str| {
            exempt == Some(name)
                || reports.iter().any(|(node, report)| *node == name && accepts_calls(report))
        };

        let absent = Vec::from_iter(self.live_names.extract_if(.., |name| !is_live(name)));
        self.live = self.live.saturating_sub(absent.len());
        if !absent.is_empty() {
            self.absences.push(format!("unresponsive or drained: {}", join_limited(&absent, 8)));
        }
    }

    /// Describes how draining these nodes loses the quorum, or weakens one that is already lost.
    /// Returns `None` if it does neither.
    fn loss(&self, drained: &[NodeInfo]) -> Option<String> {
        let Self { service, members, required, live, live_names, absences } = self;
        let drained =
            live_names.iter().filter(|name| drained.iter().any(|node| node.name() == *name));
        let left = live.saturating_sub(drained.count());
        (left < *required.min(live)).then(|| {
            let text = format!(
                "this leaves {left} of the {members} members of {service} live, and a quorum needs {required}"
            );
            if absences.is_empty() { text } else { format!("{text} ({})", absences.join("; ")) }
        })
    }
}

/// Checks whether draining the `selected` nodes loses a quorum, and returns those to [`recheck`].
///
/// On a terminal, any loss needs a confirmation, after which nothing is rechecked. Without one, the
/// loss of the majority of a declared replica count is an error. The loss of any other quorum is
/// only a warning there, because it is known only from the calls of the last day, which may
/// have been made once by hand.
pub(super) async fn check(
    node: &Node,
    selected: &[NodeInfo],
    is_interactive: bool,
) -> Result<Vec<Quorum>, CommandError> {
    let services = BTreeSet::from_iter(selected.iter().flat_map(NodeInfo::services));
    let responses = query_all(node).await;
    let reports = reports(&responses);
    let rosters = rosters(node, services, &reports).await;

    // The majorities of declared replica counts, as the CLI counts them.
    let counted =
        rosters.into_iter().filter(|roster| roster.has_count() && may_be_quorum(roster, &reports));
    let mut declared = Vec::from_iter(counted.map(|roster| Quorum {
        members: roster.total,
        required: roster.required(),
        live: roster.voters.len(),
        service: roster.service,
        live_names: roster.voters,
        absences: Vec::from_iter(roster.absences),
    }));

    // The quorums that the nodes report as callers.
    let mut called = Vec::from_iter(quorums(&reports).map(|(_, quorum)| Quorum {
        service: quorum.service.clone(),
        members: quorum.members,
        required: quorum.required,
        live: quorum.live,
        live_names: quorum.live_names.clone(),
        absences: Vec::from_iter(quorum.absences.clone()),
    }));

    // A caller's count of a declared majority is enforced too, because only the callers know which
    // of its members keep failing.
    let is_declared = |quorum: &mut Quorum| {
        let key = (&quorum.service, quorum.members, quorum.required);
        declared.iter().any(|known| (&known.service, known.members, known.required) == key)
    };
    let majorities = Vec::from_iter(called.extract_if(.., is_declared));
    declared.extend(majorities);
    declared.iter_mut().chain(&mut called).for_each(|quorum| quorum.verify(&reports, None));

    let [refusal, warning] =
        [&declared, &called].map(|quorums| quorums.iter().find_map(|quorum| quorum.loss(selected)));
    let Some(text) = refusal.as_ref().or(warning.as_ref()) else { return Ok(declared) };
    if refusal.is_some() && !is_interactive {
        return Err(not_run(format!("{text}; add `--force` to drain anyway")));
    }

    output::note(text);
    if is_interactive {
        confirm("drain anyway?", "no node was drained").await?;
        declared.clear();
    }
    Ok(declared)
}

/// Describes a quorum that has come to need the `withdrawn` node since the [`check`].
pub(super) async fn recheck(
    node: &Node,
    quorums: &[Quorum],
    withdrawn: &NodeInfo,
) -> Option<String> {
    let names = BTreeSet::from_iter(
        quorums.iter().flat_map(|quorum| &quorum.live_names).map(String::as_str),
    );
    let mut members = remote_nodes(node);
    members.retain(|member| names.contains(member.name()));
    let responses = query(node, members).await;
    let reports = reports(&responses);

    quorums.iter().cloned().find_map(|mut quorum| {
        quorum.verify(&reports, Some(withdrawn.name()));
        quorum.loss(slice::from_ref(withdrawn))
    })
}
