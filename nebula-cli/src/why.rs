//! The `why` command, which explains which nodes are eligible for a call, and why the others are
//! not.

use std::time::Duration;

use macula::trust::access::Permission;
use nebula::diagnostics::IncidentKind;
use nebula::{CallError, Node, Selector};
use serde_json::json;
use tokio::time::timeout;

use crate::cli::MethodName;
use crate::error::{CommandError, CommandResult};
use crate::inspect::no_provider_error;
use crate::output::{self, Output, join_limited};
use crate::rows::{NodeRow, remote_nodes};
use crate::survey::{ReportResponse, query_all};

/// The label by which `Node::why` marks an eligible node.
const ELIGIBLE_LABEL: &str = "can be asked";
/// How long an overload is still reported.
const OVERLOAD_WINDOW: Duration = Duration::from_secs(5);
/// Node reports that take longer are omitted.
pub(crate) const REPORTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns an error if no node serves the method. The name may be a typo, so the error suggests
/// alternatives.
pub(crate) async fn unknown_method_error(node: &Node, name: &MethodName) -> Option<CommandError> {
    // The request would appear as a denial in the provider's audit log.
    let needed = Permission::to_call(&name.service, &name.method, |_| None);
    if needed.is_some_and(|it| !node.mesh().is_granted(node.id(), it))
        && !node.cluster().instances(&name.service).is_empty()
    {
        return None;
    }
    let service = match node.cluster().describe(&name.service).await {
        Ok(service) => service,
        Err(error @ CallError::NoProvider(_)) => {
            return Some(no_provider_error(node, &name.service, &error).await);
        }
        // The service has a provider, but cannot be described.
        Err(_) => return None,
    };
    let methods: Vec<_> = service.methods.into_iter().map(|method| method.name).collect();
    let MethodName { service, method } = name;
    let known = join_limited(&methods, 20);
    let text = format!("`{service}` has no method `{method}`; available methods: {known}");
    (!methods.contains(method)).then_some(CommandError::NotRun(text))
}

pub(crate) async fn why(
    node: &Node,
    method: &MethodName,
    on: Option<&Selector>,
    exit_zero: bool,
    output: Output,
) -> CommandResult {
    let name = format!("{}.{}", method.service, method.method);
    let selector = on.cloned().unwrap_or_else(Selector::any);
    let (responses, history, roster) = tokio::join!(
        timeout(REPORTS_TIMEOUT, query_all(node)),
        node.cluster().history(),
        node.cluster().roster(&method.service, &selector)
    );
    let responses = responses.unwrap_or_default();
    let mut eligible = Vec::new();
    let mut overloaded = Vec::new();
    let mut excluded = Vec::new();
    let stays_local = is_keyed_and_imported(node, &method.service).await;
    let report = match on {
        Some(selector) => {
            node.call_raw(&method.service, &method.method, json!([])).on(selector).why()
        }
        None => node.why(&method.service, &method.method),
    };
    for (peer, reason) in report.nodes() {
        // A bridge is listed as `bridge-1 → hq`.
        if let Some((_, clusters)) = peer.split_once(" → ").filter(|_| stays_local) {
            let cluster = clusters.split(',').next().unwrap_or(clusters);
            let remote = format!("{}@{cluster}", method.service);
            let reason =
                format!("a keyed call stays in its own cluster unless it names `{remote}`");
            excluded.push((peer.to_owned(), reason));
            continue;
        }
        let response = responses.binary_search_by_key(&peer, |response| &response.name).ok();
        let response = response.map(|index| &responses[index]);
        if reason != ELIGIBLE_LABEL {
            let withdrawal =
                response.and_then(|response| unavailable_reason(response, &method.service));
            excluded.push((peer.to_owned(), withdrawal.unwrap_or_else(|| reason.to_owned())));
            continue;
        }
        overloaded.extend(response.filter(|it| is_overloaded(it, &name)).map(|_| peer.to_owned()));
        eligible.push(peer.to_owned());
    }
    let departed =
        history.departures.iter().filter(|departed| departed.services.contains(&method.service));
    for row in departed.map(NodeRow::departed) {
        excluded.retain(|(name, _)| *name != row.name);
        excluded.push((row.name.clone(), format!("former provider; {}", row.state_text())));
    }
    let method_error =
        if eligible.is_empty() { unknown_method_error(node, method).await } else { None };
    if output == Output::Json {
        let others =
            excluded.iter().map(|(node, reason)| json!({ "node": node, "reason": reason }));
        let others: Vec<_> = others.collect();
        let value = json!({
            "method": name, "can_be_asked": eligible, "overloaded": overloaded, "others": others,
        });
        output::json(&value, output)?;
    } else {
        let count = remote_nodes(node).len();
        output::text(&format!("{} of {count} nodes are eligible for {name}", eligible.len()))?;
        let eligible = eligible.into_iter().map(|node| {
            if overloaded.contains(&node) {
                (node, "eligible, but overloaded and shedding load".to_owned())
            } else {
                (node, "eligible".to_owned())
            }
        });
        let rows = eligible.chain(excluded).map(|(node, reason)| vec![node, reason]);
        output::table(&["NODE", "REASON"], &[], rows)?;
        if roster.has_count()
            || roster.has_topology
            || (1..roster.required()).contains(&roster.voters.len())
        {
            let (required, total) = (roster.required(), roster.total);
            let absences = roster.absences.map(|text| format!("; {text}")).unwrap_or_default();
            output::text(&format!("a majority is {required} of {total}{absences}"))?;
        }
    }
    match method_error {
        Some(error) if exit_zero => {
            error.print();
            Ok(())
        }
        Some(error) => Err(error),
        None => Ok(()),
    }
}

async fn is_keyed_and_imported(node: &Node, service: &str) -> bool {
    if node.cluster().instances(&nebula::bridging::any_cluster(service)).is_empty() {
        return false;
    }
    let described = timeout(REPORTS_TIMEOUT, node.cluster().describe(service)).await;
    matches!(described, Ok(Ok(described)) if described.keyed)
}

fn is_overloaded(response: &ReportResponse, method: &str) -> bool {
    let mut incidents = response.report.iter().flat_map(|report| report.incidents.iter().flatten());
    incidents.any(|it| {
        it.kind == IncidentKind::Overloaded && it.subject == method && it.last <= OVERLOAD_WINDOW
    })
}

/// Why a node that has the service does not accept calls for it.
fn unavailable_reason(response: &ReportResponse, service: &str) -> Option<String> {
    let services = &response.report.as_ref().ok()?.services;
    let service = services.iter().find(|it| it.name == service && !it.takes_calls)?;
    Some(match &*service.state {
        "stands by" => "on standby for the lock of this singleton".to_owned(),
        "draining" => "drained; `nebula resume` returns it to service".to_owned(),
        "failed" => format!("the service has failed: {}", service.reason),
        state if service.reason.is_empty() => format!("the service is {state}"),
        state => format!("the service is {state}: {}", service.reason),
    })
}
