//! The `voters` and `locks` commands, which show and change the Raft voters and list their locks.

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::util::Discard as _;
use nebula_voter::{VoterError, VoterState, Voters};
use serde_json::json;

use crate::cli::VotersCommand;
use crate::commands::admin::classify_admin_error;
use crate::doctor;
use crate::doctor::cluster::voters::check_voters;
use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::output::{self, Output, join_limited, size};
use crate::rows::{VoterRow, incident_rows, voter_rows};
use crate::survey::{REPORTS_TIMEOUT, query_voters, query_within, reports, voters_or_departed};

const RECOVERY_WARNING: &str = "\
    Recovery releases all locks, and a periodic job may repeat its last run. The removed voters \
    can rejoin only with empty data directories. If they are partitioned rather than lost, and \
    can still reach each other, both groups grant the same locks until the partition heals. \
    Make sure that they are stopped, then add `--force`";

pub(crate) async fn voters(
    node: &Node,
    command: Option<&VotersCommand>,
    output: Output,
) -> CommandResult {
    if let Some(command) = command {
        change(node, command).await.map_err(|error| classify_admin_error(node, error))?;
    }
    let (voters, locks) = query_voters(node).await;
    if let Some(reason) = denied_voters_message(node).filter(|_| voters.is_empty()) {
        return Err(CommandError::Failed(reason));
    }

    let history = node.cluster().history().await;
    let voters = voters_or_departed(voters, &history.departures);
    // Only the nodes' reports show whether a copy of its key has displaced a missing voter.
    let is_any_missing = voters.iter().any(|voter| voter.state == VoterState::Missing);
    let responses = if is_any_missing && output == Output::Table {
        query_within(node, REPORTS_TIMEOUT).await
    } else {
        Vec::new()
    };
    let incidents = incident_rows(&reports(&responses), &history);
    let mut findings = check_voters(&voters, &locks, &incidents);
    findings.retain(|finding| finding.remedy.is_some());

    match output {
        Output::Json => output::json(&json!(voters))?,
        Output::Table if voters.is_empty() => output::line("the cluster has no voters")?,
        Output::Table => print(&voters).and_then(|()| doctor::print(&findings))?,
    }

    // A change counts as successful even if other problems remain.
    if command.is_none() && findings.iter().any(|finding| finding.is_problem) {
        Err(CommandError::Failed("the voters are unhealthy".to_owned()))
    } else {
        Ok(())
    }
}

fn print(voters: &[VoterRow]) -> CommandResult {
    let rows = voters.iter().map(|voter| {
        let cells = [
            voter.behind.map(|entries| entries.to_string()),
            voter.file_bytes.map(size),
            voter.free_bytes.map(size),
        ];
        let cells = cells.map(|text| text.unwrap_or_else(|| "-".to_owned()));
        [voter.name.clone(), voter.state.to_string()].into_iter().chain(cells).collect()
    });
    output::table(&["VOTER", "STATE", "BEHIND", "FILE", "DISK FREE"], &["FILE", "BEHIND"], rows)
}

async fn change(node: &Node, command: &VotersCommand) -> CommandResult {
    let voters = Voters::of(node);
    let current = voter_rows(node).await;
    let members = current.iter().filter(|voter| voter.state.has_vote());

    match (command, VoterRow::no_majority_reason(&current)) {
        _ if current.is_empty() => Err(not_run("no voter is running")),
        (VotersCommand::Recover { .. }, None) => Err(not_run(
            "nothing to recover: a majority of the voters is available; remove or replace \
             the others",
        )),
        (VotersCommand::Recover { force: false }, _) => {
            let (survivors, lost): (Vec<_>, Vec<_>) =
                members.partition(|voter| voter.state.votes());
            let [survivors, lost] = [survivors, lost].map(|voters| match &voters[..] {
                [] => "no voter".to_owned(),
                _ => join_limited(voters.iter().map(|voter| &voter.name), 8),
            });
            Err(usage(format!("{survivors} would continue without {lost}.\n{RECOVERY_WARNING}")))
        }
        (VotersCommand::Recover { force: true }, _) => {
            recover(node).await.map_err(command_error)?;
            // This call returns once the voters have a leader.
            node.cluster().held_locks().await.discard("the status that follows shows the outcome");
            Ok(())
        }
        (_, Some(reason)) => Err(not_run(format!(
            "cannot change the voters without a majority: {reason}; if these voters are \
             permanently lost, run `nebula voters recover`"
        ))),
        (VotersCommand::Replace { old, new }, None) => {
            voters.replace(old, new).await.map_err(command_error)
        }
        (VotersCommand::Add { nodes }, None) => {
            let others = members.map(|voter| &voter.name).filter(|name| !nodes.contains(name));
            voters.set(others.chain(nodes)).await.map_err(command_error)
        }
        (VotersCommand::Remove { nodes }, None) => {
            voters.set(remaining_names(&current, nodes)?).await.map_err(command_error)
        }
    }
}

/// The members that stay if the voters on these `nodes` are removed.
fn remaining_names(current: &[VoterRow], nodes: &[String]) -> Result<Vec<String>, CommandError> {
    let mut members =
        Vec::from_iter(current.iter().filter(|voter| voter.state.has_vote()).cloned());
    let is_member = |name: &String| members.iter().any(|voter| voter.name == *name);
    if let Some(unknown) = nodes.iter().find(|name| !is_member(name)) {
        let names = join_limited(members.iter().map(|voter| &voter.name), 8);
        return Err(not_run(format!(
            "cannot remove {unknown}: it is not among the voters {names}"
        )));
    }

    members.retain(|voter| !nodes.contains(&voter.name));
    if members.is_empty() {
        return Err(not_run("cannot remove the last voter"));
    }

    // The rest could neither finish nor undo such a change.
    members.iter_mut().for_each(|voter| voter.is_outside = [false; 2]);
    if let Some(reason) = VoterRow::no_majority_reason(&members) {
        return Err(not_run(format!(
            "cannot remove the voters: the rest would have no majority: {reason}"
        )));
    }
    Ok(members.into_iter().map(|voter| voter.name).collect())
}

/// Forces recovery. If the response is lost, checks the voters and retries unless they have
/// recovered.
async fn recover(node: &Node) -> Result<(), VoterError> {
    for _ in 0..2 {
        match Voters::of(node).recover().await {
            Err(VoterError::Unconfirmed(_)) => {}
            response => return response.map(drop),
        }
        let current = voter_rows(node).await;
        if current.iter().any(|voter| voter.state.votes())
            && VoterRow::no_majority_reason(&current).is_none()
        {
            return Ok(());
        }
    }
    Voters::of(node).recover().await.map(drop)
}

fn command_error(error: VoterError) -> CommandError {
    match error {
        VoterError::Unconfirmed(_) => {
            CommandError::MayHaveRun(format!("{error}; see `nebula voters`"))
        }
        _ => not_run(error),
    }
}

fn denied_voters_message(node: &Node) -> Option<String> {
    let ignored = node.access().ignored_providers(nebula::extend::locks::SERVICE);
    Some(format!("the policy ignores the voters: {}", ignored.first()?))
}

/// If no voter is running, returns a message that lists the voters that ran in the last day.
pub(crate) async fn absent_voters_message(node: &Node) -> Option<String> {
    let departed = voters_or_departed(Vec::new(), &node.cluster().history().await.departures);
    let names = Vec::from_iter(departed.iter().map(|voter| &voter.name));
    (!names.is_empty()).then(|| format!("no voter is running; restart {}", join_limited(&names, 8)))
}

/// Lists locks and singletons.
pub(crate) async fn locks(node: &Node, output: Output) -> CommandResult {
    let unavailable = |reason| not_run(format!("{reason}; see `nebula voters`"));
    let (voters, locks) = query_voters(node).await;
    if let Some(reason) = denied_voters_message(node).filter(|_| voters.is_empty()) {
        return Err(CommandError::Denied(reason));
    }
    if voters.is_empty()
        && let Some(reason) = absent_voters_message(node).await
    {
        return Err(not_run(reason));
    }

    let locks = locks.map_err(unavailable)?;
    if output == Output::Json {
        let locks = locks.iter().map(|lock| {
            let node = &lock.leader.node;
            let token = lock.leader.token.to_string();
            json!({ "lock": lock.name, "node": node, "token": token, "waiting": lock.waiting,
                    "waiting_nodes": lock.waiting_nodes })
        });
        return output::json(&locks.collect());
    }
    if locks.is_empty() {
        return output::line("no locks are held");
    }

    let rows = locks.into_iter().map(|lock| {
        let token = lock.leader.token.to_string();
        let waiting = if lock.waiting_nodes.is_empty() {
            lock.waiting.to_string()
        } else {
            join_limited(&lock.waiting_nodes, 8)
        };
        vec![lock.name, lock.leader.node, token, waiting]
    });
    output::table(&["LOCK", "NODE", "TOKEN", "WAITING"], &["TOKEN"], rows)
}
