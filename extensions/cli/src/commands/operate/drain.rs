//! Commands that change the expected state of a node: `drain`, `resume`, `forget` and `reclaim`.

mod quorums;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::diagnostics::is_internal_service;
use nebula::extend::util::Discard as _;
use nebula::nodes::NodeInfo;
use nebula::{CallError, Node};
use serde_json::json;
use tokio::time::{sleep, timeout};

use self::quorums::Quorum;
use crate::cli;
use crate::commands::admin::require_admin;
use crate::error::{CommandError, CommandResult, not_run, request_error};
use crate::output::{self, Output, join_limited};
use crate::rows::{MemberState, NodeRow, remote_nodes};
use crate::survey::{query_all, reports};

/// How long `forget` waits for an unresponsive node to leave the membership.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long `drain` waits for calls in flight before it checks the quorums again.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn drain(
    node: &Node,
    options: &cli::DrainCommand,
    output: Output,
) -> CommandResult {
    drain_with(node, options, io::stdin().is_terminal() && io::stderr().is_terminal(), output).await
}

async fn drain_with(
    node: &Node,
    options: &cli::DrainCommand,
    is_interactive: bool,
    output: Output,
) -> CommandResult {
    let selected = select(node, &options.nodes)?;
    let mut guarded = Vec::new();
    if !options.force {
        let without_other_provider = services_without_other_provider(node, &selected).await;
        if !without_other_provider.is_empty() {
            let names = join_limited(selected.iter().map(NodeInfo::name), 8);
            let (serves, it) =
                if selected.len() == 1 { ("serves", "it") } else { ("serve", "them") };
            let services = join_limited(&without_other_provider, 8);
            let text =
                format!("only {names} {serves} {services}; add `--force` to drain {it} anyway");
            return Err(not_run(text));
        }
        guarded = quorums::check(node, &selected, is_interactive).await?;
    }

    change_each(node, &selected, MemberState::Drained, async |peer| {
        if !guarded.is_empty() {
            withdraw(node, peer, &guarded, options.timeout.min(RECHECK_DELAY)).await?;
        }
        drain_one(node, peer, options.timeout, output).await
    })
    .await
}

/// Withdraws the node, and resumes it if another member of a quorum has dropped out meanwhile.
async fn withdraw(
    node: &Node,
    peer: &NodeInfo,
    guarded: &[Quorum],
    max_wait: Duration,
) -> CommandResult {
    node.cluster().drain(peer.id(), max_wait).await.map_err(admin_error)?;
    let Some(loss) = quorums::recheck(node, guarded, peer).await else { return Ok(()) };
    let name = peer.name();
    let failures =
        node.cluster().resume(peer.id()).await.unwrap_or_else(|error| vec![error.to_string()]);
    Err(if failures.is_empty() {
        not_run(format!("{loss}, so {name} was resumed; drain one replica at a time"))
    } else {
        CommandError::MayHaveRun(format!("{loss}; cannot resume {name}: {}", failures.join("; ")))
    })
}

/// Changes the nodes one by one, and stops at the first failure.
async fn change_each(
    node: &Node,
    selected: &[NodeInfo],
    expected: MemberState,
    change: impl AsyncFn(&NodeInfo) -> CommandResult,
) -> CommandResult {
    for (done, peer) in selected.iter().enumerate() {
        match change(peer).await {
            Ok(()) | Err(CommandError::OutputLost(_)) => {}
            Err(error) if done == 0 => return Err(error),
            Err(error) => {
                error.print();
                let text =
                    format!("stopped at {}, after {done} of {} nodes", peer.name(), selected.len());
                return Err(CommandError::Partial(text));
            }
        }
    }
    join_all(selected.iter().map(|peer| wait_until_visible(node, peer, expected))).await;
    Ok(())
}

async fn drain_one(
    node: &Node,
    peer: &NodeInfo,
    max_wait: Duration,
    output: Output,
) -> CommandResult {
    let busy = node.cluster().drain(peer.id(), max_wait).await.map_err(admin_error)?;
    if !busy.is_empty() {
        let name = peer.name();
        let busy = join_limited(&busy, 8);
        let text = format!(
            "{name} accepts no new calls, but {busy} still has work in flight, or is a singleton \
             that has aborted a stream; run the command again to keep waiting"
        );
        return Err(CommandError::Failed(text));
    }
    print(peer.name(), "drained", output)
}

/// Waits briefly until the new state is visible to later commands. The state propagates with the
/// load metrics.
async fn wait_until_visible(node: &Node, peer: &NodeInfo, expected: MemberState) {
    let expect_drained = expected == MemberState::Drained;
    let is_visible =
        |peer: NodeInfo| peer.runtime().is_some_and(|runtime| runtime.is_drained == expect_drained);
    let visible = async {
        while !node.nodes().get(peer.id()).is_none_or(is_visible) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(4), visible).await.discard("the node has confirmed the change");
}

/// The services that have no provider or standby on another node.
async fn services_without_other_provider(node: &Node, selected: &[NodeInfo]) -> Vec<String> {
    let is_selected = |id| selected.iter().any(|peer| peer.id() == id);
    let has_no_other_provider = |name: &&str| {
        node.cluster().instances(name).iter().all(|instance| is_selected(instance.node))
    };
    let services = BTreeSet::from_iter(selected.iter().flat_map(NodeInfo::services));
    let services = services.into_iter().filter(|name| !is_internal_service(name));
    let mut services: Vec<_> = services.filter(has_no_other_provider).map(str::to_owned).collect();
    if !services.is_empty() {
        let responses = query_all(node).await;
        let mut unselected_reports = reports(&responses);
        unselected_reports.retain(|(name, _)| selected.iter().all(|peer| peer.name() != *name));
        let all = unselected_reports.into_iter().flat_map(|(_, report)| &report.services);
        let standbys: Vec<_> = all.filter(|service| service.state == "stands by").collect();
        services.retain(|name| standbys.iter().all(|service| service.name != *name));
    }
    services
}

pub(crate) async fn resume(
    node: &Node,
    nodes: &cli::NodeSelection,
    output: Output,
) -> CommandResult {
    let selected = select(node, nodes)?;
    change_each(node, &selected, MemberState::Up, async |peer| resume_one(node, peer, output).await)
        .await
}

async fn resume_one(node: &Node, peer: &NodeInfo, output: Output) -> CommandResult {
    let failures = node.cluster().resume(peer.id()).await.map_err(admin_error)?;
    if failures.is_empty() {
        print(peer.name(), "up", output)
    } else {
        Err(CommandError::Failed(format!(
            "{} was resumed with errors: {}",
            peer.name(),
            failures.join("; ")
        )))
    }
}

pub(crate) async fn forget(node: &Node, names: &[String], output: Output) -> CommandResult {
    require_admin(node, "forget")?;
    let mut failures = Vec::new();
    for name in names {
        match forget_one(node, name, output).await {
            Err(CommandError::NotRun(reason)) => failures.push(reason),
            result => result?,
        }
    }

    match failures.len() {
        0 => Ok(()),
        count if count < names.len() => Err(CommandError::Partial(failures.join("; "))),
        _ => Err(not_run(failures.join("; "))),
    }
}

async fn forget_one(node: &Node, name: &str, output: Output) -> CommandResult {
    wait_until_departed(node, name).await?;
    let departures = node.cluster().history().await.departures;
    if !node.cluster().forget(name).await {
        let is_lost =
            departures.iter().any(|gone| gone.name == name && !gone.has_left && !gone.is_forgotten);
        let reason = if is_lost {
            "no node has accepted the request; under a policy, it needs admin rights"
        } else {
            "no lost node has this name; see `nebula nodes`"
        };
        return Err(not_run(format!("cannot forget {name}: {reason}")));
    }

    print(name, "forgotten", output)?;
    if departures.iter().any(|departure| departure.name == name && departure.was_voter) {
        eprintln!("nebula: forgetting a node does not remove its voter; see `nebula voters`");
    }
    Ok(())
}

pub(crate) async fn reclaim(node: &Node, output: Output) -> CommandResult {
    let reclaimed = node.reclaim_writer_ids().await;
    let count = reclaimed.map_err(not_run)?;
    match output {
        Output::Json => output::json(&json!({ "reclaimed": count })),
        Output::Table => output::line(&format!("writer ids reclaimed: {count}")),
    }
}

/// Waits until no member has this name, and fails if such a member responds. Failure detection and
/// gossip take time, so a node can still be listed here after `doctor` has reported it as lost.
async fn wait_until_departed(node: &Node, name: &str) -> CommandResult {
    let member = || node.nodes().by_name(name).map(|member| member.id());
    let departed = async {
        while member().is_some() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    let responded = async {
        loop {
            if let Some(id) = member()
                && node.cluster().report(id).await.is_ok()
            {
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    };

    let reason = tokio::select! {
        biased;
        () = departed => return Ok(()),
        () = responded => "the node is running",
        () = sleep(DEPARTURE_TIMEOUT) => {
            "the node is unresponsive, but still a member of the cluster; see `nebula doctor`"
        }
    };
    Err(not_run(format!("cannot forget {name}: {reason}")))
}

fn print(name: &str, state: &str, output: Output) -> CommandResult {
    match output {
        Output::Json => output::json(&json!({ "name": name, "state": state })),
        Output::Table => output::line(&output::escaped(&format!("{name} is {state}"))),
    }
}

/// Returns the named node, or the live nodes that match the selector, sorted by name.
fn select(node: &Node, nodes: &cli::NodeSelection) -> Result<Vec<NodeInfo>, CommandError> {
    let Some(selector) = &nodes.on else {
        return Ok(vec![find(node, nodes.node.as_deref().unwrap_or_default())?]);
    };
    if selector.without_labels() != *selector
        && let Some(name) = crate::connect::without_labels(node)
    {
        return Err(not_run(format!("the labels of {name} have not arrived; try again")));
    }

    let mut matching = remote_nodes(node);
    matching.retain(|peer| peer.matches(selector));
    if matching.is_empty() {
        Err(not_run(format!("no live node matches `{selector}`; see `nebula nodes`")))
    } else {
        Ok(matching)
    }
}

/// Finds a live node by its name, by the part of its name before `@`, or by its id.
fn find(node: &Node, name: &str) -> Result<NodeInfo, CommandError> {
    let all = remote_nodes(node);
    let mut found: Vec<_> =
        all.iter().filter(|peer| peer.name() == name || peer.id().to_string() == name).collect();
    if found.is_empty() {
        found = all.iter().filter(|peer| peer.short_name() == name).collect();
    }
    match found[..] {
        [only] => Ok(only.clone()),
        [] => {
            let names = join_limited(all.iter().map(NodeInfo::name), 20);
            Err(not_run(format!("unknown node {name}; live nodes: {names}")))
        }
        _ => {
            let ids = found.iter().map(|peer| {
                format!("{} ({} at {})", peer.id(), peer.name(), NodeRow::live(peer).location())
            });
            let ids = join_limited(ids, 8);
            Err(not_run(format!("ambiguous node name {name}; use a node id: {ids}")))
        }
    }
}

fn admin_error(error: CallError) -> CommandError {
    match error {
        CallError::NoProvider(_) => not_run(format!("the node is unreachable: {error}")),
        _ => request_error(&error),
    }
}
