//! The `why` command, which explains which nodes are eligible for a call, and why the others are
//! not.
//!
//! The answer is for a call from the CLI's own node; `why_from` answers for another caller. The
//! CLI's client says which nodes it would call. The nodes' reports add the contract's selector, and
//! why a provider is unavailable, overloaded or failing.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::extend::bridging::any_cluster;
use nebula::extend::diagnostics::{Departure, IncidentKind};
use nebula::extend::inspect::{self, ServiceRoster};
use nebula::{Node, Selector};
use serde_json::json;
use tokio::time::timeout;

use crate::error::{CommandResult, not_run};
use crate::output::{self, Output};
use crate::rows::{NodeRow, failing_providers, quorums, remote_nodes};
use crate::survey::{
    REPORTS_TIMEOUT, ReportResponse, leaf_methods, query_within, reports, unknown_method_error,
};
use crate::values::MethodName;

/// The label by which `Node::why` marks an eligible node.
const ELIGIBLE_LABEL: &str = "can be asked";
/// The maximum number of eligible leaves in the table. `--json` lists all.
const MAX_LISTED_LEAVES: usize = 20;
/// How long an overload is still reported.
const OVERLOAD_WINDOW: Duration = Duration::from_secs(5);

/// Prints each node with the reason why it is eligible or not. `on` replaces the selector in the
/// contract.
pub(crate) async fn why(
    node: &Node,
    method: &MethodName,
    on: Option<&Selector>,
    output: Output,
) -> CommandResult {
    let name = format!("{}.{}", method.service, method.method);
    let (responses, history, leaf_methods) = tokio::join!(
        query_within(node, REPORTS_TIMEOUT),
        node.cluster().history(),
        leaf_methods(node, &method.service),
    );
    if leaf_methods.is_some() {
        return why_leaves(node, method, on, output).await;
    }

    let providers = node.cluster().instances(&method.service);
    let has_reported =
        |id| responses.iter().any(|response| response.id == id && response.report.is_ok());
    let is_selector_known = providers.iter().any(|provider| has_reported(provider.node));
    if on.is_none() && !providers.is_empty() && !is_selector_known {
        output::note("no provider has sent its report, so the contract's selector is unknown");
    }

    let from_contract = contract_selector(&responses, method).filter(|_| on.is_none());
    let on = on.or(from_contract.as_ref());
    let selector = on.cloned().unwrap_or_else(Selector::any);
    let roster = inspect::roster(node, &method.service, &selector).await;

    // A keyed call does not cross a bridge unless it names the other cluster.
    let stays_local = is_keyed_and_imported(node, &method.service).await;
    let report = match on {
        Some(selector) => {
            node.call_raw(&method.service, &method.method, json!([])).on(selector).why()
        }
        None => node.why(&method.service, &method.method),
    };

    let mut found = classify(report.nodes(), &responses, method, stays_local);
    found.add_absent(&history.departures, &roster, &method.service);

    // Without an eligible node, the command fails if the method is unknown, or if the selector in
    // its contract excludes all providers.
    let mut method_error = None;
    if found.eligible.is_empty() {
        method_error = unknown_method_error(node, method).await.or_else(|| {
            let selector = from_contract.as_ref().filter(|_| !providers.is_empty())?;
            Some(not_run(format!(
                "no provider of {name} matches its contract's selector `{selector}`"
            )))
        });
    }

    let reports = reports(&responses);
    found.failing = failing_providers(&reports, &name, None);
    found.failing.retain(|node, _| found.eligible.iter().any(|name| name == node));

    if output == Output::Json {
        found.print_json(&name, on)?;
        return method_error.map_or(Ok(()), Err);
    }

    let (eligible, count) = (found.eligible.len(), remote_nodes(node).len());
    let scope =
        from_contract.map(|selector| format!(", whose contract has the selector `{selector}`"));
    let scope = scope.unwrap_or_default();
    output::text(&format!("{eligible} of {count} nodes are eligible for {name}{scope}"))?;
    found.print_table()?;

    // The majority is shown only for a service that may be called by quorum.
    let is_called = quorums(&reports).any(|(_, quorum)| quorum.service == method.service);
    if (roster.has_count() && !roster.resyncs) || is_called {
        let (required, total) = (roster.required(), roster.total);
        let absences = roster.absences.map(|text| format!("; {text}")).unwrap_or_default();
        output::text(&format!("a majority is {required} of {total}{absences}"))?;
    }
    method_error.map_or(Ok(()), Err)
}

/// The names of the nodes in the view, by what a call would do with them.
#[derive(Default)]
struct Candidates<'r> {
    eligible: Vec<String>,
    /// The eligible nodes that are shedding load.
    overloaded: Vec<String>,
    /// The eligible nodes on which the method is failing, each with the cause.
    failing: BTreeMap<&'r str, &'static str>,
    /// Each with its reason.
    excluded: Vec<(String, String)>,
}

impl Candidates<'_> {
    /// Adds the former providers of a service, and the absent members of its roster.
    fn add_absent(&mut self, departures: &[Departure], roster: &ServiceRoster, service: &String) {
        let Self { eligible, excluded, .. } = self;
        let former = departures.iter().filter(|departed| departed.services.contains(service));
        for row in former.map(NodeRow::departed) {
            excluded.retain(|(name, _)| *name != row.name);
            excluded.push((row.name.clone(), format!("former provider; {}", row.state_text())));
        }

        for (member, state, _) in &roster.members {
            if !eligible.contains(member) && excluded.iter().all(|(name, _)| name != member) {
                excluded.push((member.clone(), state.description().to_owned()));
            }
        }
    }

    fn print_json(&self, method: &str, on: Option<&Selector>) -> CommandResult {
        let others =
            self.excluded.iter().map(|(node, reason)| json!({ "node": node, "reason": reason }));
        let value = json!({
            "method": method, "can_be_asked": self.eligible, "overloaded": self.overloaded,
            "others": Vec::from_iter(others), "selector": on.map(Selector::to_string),
            "failing": self.failing,
        });
        output::json(&value)
    }

    fn print_table(self) -> CommandResult {
        let eligible = self.eligible.into_iter().map(|node| {
            if self.overloaded.contains(&node) {
                (node, "eligible, but overloaded and shedding load".to_owned())
            } else if let Some(cause) = self.failing.get(&*node) {
                (node, format!("eligible, but failing: {cause}"))
            } else {
                (node, "eligible".to_owned())
            }
        });
        let rows = eligible.chain(self.excluded).map(|(node, reason)| vec![node, reason]);
        output::table(&["NODE", "REASON"], &[], rows)
    }
}

/// Splits `nodes` into eligible and excluded ones. Each is a name with the reason that the CLI's
/// client gives, which is replaced if the node's report has a more precise one. `responses` must be
/// sorted by name. With `stays_local`, bridges are excluded.
fn classify<'a, 'r>(
    nodes: impl Iterator<Item = (&'a str, &'a str)>,
    responses: &[ReportResponse],
    method: &MethodName,
    stays_local: bool,
) -> Candidates<'r> {
    let name = format!("{}.{}", method.service, method.method);
    let mut found = Candidates::default();
    for (peer, reason) in nodes {
        // A bridge is listed as `bridge-1 → hq`.
        if let Some((_, clusters)) = peer.split_once(" → ").filter(|_| stays_local) {
            let cluster = clusters.split(',').next().unwrap_or(clusters);
            let remote = format!("{}@{cluster}", method.service);
            let reason =
                format!("a keyed call stays in its own cluster unless it names `{remote}`");
            found.excluded.push((peer.to_owned(), reason));
            continue;
        }

        let response = responses.binary_search_by_key(&peer, |response| &response.name).ok();
        let response = response.map(|index| &responses[index]);
        if reason != ELIGIBLE_LABEL {
            let withdrawal =
                response.and_then(|response| unavailable_reason(response, &method.service));
            found.excluded.push((peer.to_owned(), withdrawal.unwrap_or_else(|| reason.to_owned())));
            continue;
        }

        if response.is_some_and(|response| is_overloaded(response, &name)) {
            found.overloaded.push(peer.to_owned());
        }
        found.eligible.push(peer.to_owned());
    }
    found
}

/// The method's selector in the contract of most providers. `None` if they declare none.
fn contract_selector(responses: &[ReportResponse], method: &MethodName) -> Option<Selector> {
    let reports = reports(responses);
    let services = reports.iter().flat_map(|(_, report)| &report.services);
    let mut counts = BTreeMap::<_, usize>::new();
    for service in services.filter(|service| service.name == method.service) {
        *counts.entry(service.selectors.get(&method.method)).or_default() += 1;
    }
    let (most_common, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    most_common?.parse().ok()
}

/// Like `why`, for a service that leaves provide. Only their hubs know them, so those are asked.
async fn why_leaves(
    node: &Node,
    method: &MethodName,
    on: Option<&Selector>,
    output: Output,
) -> CommandResult {
    let name = format!("{}.{}", method.service, method.method);
    let call = node.call_raw(&method.service, &method.method, json!([])).leaves();
    let targets =
        inspect::leaf_targets(&on.into_iter().fold(call, |call, selector| call.on(selector))).await;

    let eligible = Vec::from_iter(targets.nodes.iter().map(|leaf| leaf.name.to_string()));
    let excluded = Vec::from_iter(targets.missing.iter().map(|name| {
        let hub = targets.missing_hubs.get(name).map(|reason| format!("is a hub that {reason}"));
        (name.clone(), hub.unwrap_or_else(|| "is offline, or lacks the method".to_owned()))
    }));

    let mut found = Candidates { eligible, excluded, ..Candidates::default() };
    if output == Output::Json {
        found.print_json(&name, on)?;
    } else {
        output::text(&format!("leaves that are eligible for {name}: {}", found.eligible.len()))?;
        found.eligible.truncate(MAX_LISTED_LEAVES);
        found.print_table()?;
    }

    targets.why.map_or(Ok(()), |why| Err(not_run(why)))
}

async fn is_keyed_and_imported(node: &Node, service: &str) -> bool {
    if node.cluster().instances(&any_cluster(service)).is_empty() {
        return false;
    }
    let described = timeout(REPORTS_TIMEOUT, node.cluster().describe(service)).await;
    matches!(described, Ok(Ok(described)) if described.keyed)
}

fn is_overloaded(response: &ReportResponse, method: &str) -> bool {
    let mut incidents = response.report.iter().flat_map(|report| report.incidents.iter());
    incidents.any(|incident| {
        incident.kind == IncidentKind::Overloaded
            && incident.subject == method
            && incident.last <= OVERLOAD_WINDOW
    })
}

/// Why a node that has the service does not accept calls for it.
fn unavailable_reason(response: &ReportResponse, service: &str) -> Option<String> {
    let services = &response.report.as_ref().ok()?.services;
    let service = services.iter().find(|local| local.name == service && !local.takes_calls)?;
    Some(match &*service.state {
        "stands by" => "on standby for the lock of this singleton".to_owned(),
        "draining" => "drained; `nebula resume` returns it to service".to_owned(),
        "failed" => format!("the service has failed: {}", service.reason),
        state if service.reason.is_empty() => format!("the service is {state}"),
        state => format!("the service is {state}: {}", service.reason),
    })
}
