//! Raft bootstrap: one voter initializes the log once it sees all the voters.
//!
//! A mistyped name, or two processes with the same name, therefore cause a clear error instead of a
//! split brain with two independent Raft groups. If two groups form anyway, the younger group
//! [yields](crate::membership::older_group).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::util::Discard as _;
use tokio::time::{Instant, sleep, timeout};

use crate::disqualification::Disqualification;
use crate::engine::VoterEngine;
use crate::journal::writer::JournalWriter;
use crate::membership::older_group::OlderGroup;
use crate::peers::directory::describe_voters;
use crate::peers::exchange::{SERVICE, VoterInfo, format_names};

/// How often to poll the other voters: before bootstrap, and (`WATCH_INTERVAL`) after it.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(200);
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// How often to poll while a voter of another group runs, which may elect a leader at any time.
const FOREIGN_POLL_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for the node to join a cluster, because it may be the cluster's first node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before logging what blocks the bootstrap.
const LOG_DELAY: Duration = Duration::from_secs(5);

/// Initializes the log, or waits until another voter has done so. Then watches for voters of
/// another Raft group.
pub(crate) async fn bootstrap_and_watch(
    engine: Arc<VoterEngine>,
    among: Vec<String>,
    writer: JournalWriter,
) {
    let node = engine.node.clone();
    let started_at = Instant::now();
    let mut logged_reason = None;
    let mut has_checked_names = false;
    let mut older_group = OlderGroup::default();
    let mut voter_nodes = node.cluster().watch(|cluster| {
        cluster.instances(SERVICE).iter().map(|voter| voter.node).collect::<Vec<_>>()
    });

    // Other voters, if any, are unknown until the node has joined.
    timeout(JOIN_TIMEOUT, wait_until_joined(&node))
        .await
        .discard("a bootstrap needs all listed voters, and a second group yields later");

    while !engine.stopped.is_cancelled() && engine.failure.get().is_none() {
        let Ok(is_initialized) = engine.raft.is_initialized().await else { return };
        let other_voters = query_other_voters(&node, &among).await;
        let infos = other_voters.values().flatten().flatten();
        let infos = Vec::from_iter(infos.filter(|info| !info.is_duplicate));
        adopt_reports(&engine, &infos);

        let local =
            VoterInfo { among: among.clone(), voters: engine.voters(), ..engine.describe() };
        if let Some(info) = infos.iter().find(|info| local.is_expelled_by(info)) {
            return engine.disqualify(Disqualification::Expelled(info.expelled.clone()), &writer);
        }
        engine.is_spare.store(is_spare(node.name(), &local, &other_voters), Ordering::Release);

        // A voter that is being added has a term before it has received the membership.
        if is_initialized && !has_checked_names && !local.voters.is_empty() {
            has_checked_names = true;
            warn_if_names_differ(&local);
        }

        let unavailable_reason = if is_initialized {
            older_group.update(&local, &infos, started_at.elapsed())
        } else {
            initialize(&engine, &local, &other_voters).await.err()
        };

        // At their first start, voters are expected to wait for each other for a while.
        let may_log = is_initialized || started_at.elapsed() > LOG_DELAY;
        if may_log && logged_reason != unavailable_reason {
            if let Some(reason) = &unavailable_reason {
                tracing::warn!(target: "nebula_voter::first_start", "voter cannot grant locks: {reason}");
            }
            logged_reason.clone_from(&unavailable_reason);
        }

        if engine.failure.get().is_none() {
            let replace = |old: &mut _| {
                std::mem::replace(old, unavailable_reason.clone()) != unavailable_reason
            };
            engine.unavailable_reason.send_if_modified(replace);
            engine.was_initialized.store(is_initialized, Ordering::Release);
        }

        let has_foreign_voter = infos.iter().any(|info| info.is_foreign_to(&local));
        let interval = if !is_initialized {
            BOOTSTRAP_POLL_INTERVAL
        } else if unavailable_reason.is_some() || has_foreign_voter {
            FOREIGN_POLL_INTERVAL
        } else {
            WATCH_INTERVAL
        };
        tokio::select! {
            () = sleep(interval) => {}
            // A newly listed voter may belong to another group.
            Some(_) = voter_nodes.changed(), if is_initialized => {}
        }
    }
}

/// Learns of later memberships, and of the voters that have stopped.
fn adopt_reports(engine: &VoterEngine, infos: &[&VoterInfo]) {
    infos.iter().for_each(|info| engine.adopt_membership(info));

    let stopped = infos.iter().filter(|info| info.health.has_stopped);
    let failures = stopped.filter_map(|info| Some((info.id, info.health.problem.clone()?)));
    engine.peer_failures.send_replace(failures.collect());
}

fn warn_if_names_differ(local: &VoterInfo) {
    let names = format_names(&local.voters);
    let listed = local.among.join(", ");
    if names != listed {
        tracing::warn!(
            target: "nebula_voter::first_start",
            "the voters are {names}, but `.among(..)` lists {listed}; use `nebula voters` to \
             change the membership"
        );
    }
}

/// Initializes the log if that is this voter's task. Otherwise says what the voter is waiting for.
async fn initialize(
    engine: &VoterEngine,
    local: &VoterInfo,
    other_voters: &FoundVoters,
) -> Result<(), String> {
    let voters = initial_voters(engine.node.name(), local, other_voters)?;
    if let Err(error) = engine.raft.initialize(voters).await {
        tracing::debug!(
            target: "nebula_voter::first_start",
            %error,
            "another voter bootstrapped the Raft log first"
        );
    }
    Ok(())
}

/// Waits until the node has joined its cluster and has a complete membership view.
async fn wait_until_joined(node: &Node) {
    let mut joining = node.membership().joining();
    let mut views = node.membership().watch_view();
    joining
        .wait_for(|joining| joining.joined && !node.membership().is_standalone())
        .await
        .discard("the node has stopped");
    while !node.membership().view().is_complete() && views.changed().await.is_ok() {}
}

/// The voters found under each node name. `None` stands for an unresponsive voter.
type FoundVoters = BTreeMap<String, Vec<Option<VoterInfo>>>;

async fn query_other_voters(node: &Node, among: &[String]) -> FoundVoters {
    let mut found: FoundVoters = among.iter().map(|name| (name.clone(), Vec::new())).collect();
    for (voter, info) in describe_voters(node, QUERY_TIMEOUT, |voter| !voter.local).await {
        found.entry(voter.node_name).or_default().push(info);
    }
    found
}

/// Whether a membership is known, and none includes this node. A voter that has lost its data is
/// still included by its name.
fn is_spare(name: &str, local: &VoterInfo, other_voters: &FoundVoters) -> bool {
    let infos = other_voters.values().flatten().flatten().chain([local]);
    let mut voters = infos.flat_map(|info| &info.voters).peekable();
    voters.peek().is_some() && voters.all(|(id, voter)| *id != local.id && voter != name)
}

/// Returns the voters by id if this voter must initialize the log. Otherwise, the error says what
/// this voter is waiting for.
fn initial_voters(
    name: &str,
    local: &VoterInfo,
    other_voters: &FoundVoters,
) -> Result<BTreeMap<u64, String>, String> {
    let responses = other_voters
        .iter()
        .flat_map(|(name, found)| found.iter().flatten().map(move |info| (name, info)));
    if let Some((_, info)) = responses.clone().find(|(_, info)| !info.voters.is_empty()) {
        return Err(match info.voters.get(&local.id) {
            Some(_) => format!("{name} is waiting for the log from the other voters"),
            None => format!(
                "{name} is not a voter yet: its data directory is new and the voters {} \
                 already exist; run `nebula voters {}`, or call `set_voters` on one of them",
                format_names(&info.voters),
                if info.voters.values().any(|voter| voter == name) {
                    format!("replace {name} {name}")
                } else {
                    format!("add {name}")
                }
            ),
        });
    }

    let missing =
        |other: &&String| *other != name && other_voters.get(*other).is_none_or(Vec::is_empty);
    let missing: Vec<_> = local.among.iter().filter(missing).map(String::as_str).collect();
    if !missing.is_empty() {
        let unlisted = other_voters.keys().filter(|other| !local.among.contains(other));
        let unlisted: Vec<_> = unlisted.map(String::as_str).collect();
        let hint = if unlisted.is_empty() {
            String::new()
        } else {
            format!(" (found a voter named {})", unlisted.join(", "))
        };
        return Err(format!(
            "{name} is waiting for the first start of {}; start it, or correct the name in \
             `.among(..)`{hint}",
            missing.join(", ")
        ));
    }

    // An unresponsive voter may have a log, even if it is not listed.
    let is_unresponsive = |found: &[Option<VoterInfo>]| found.iter().any(Option::is_none);
    if let Some((other, _)) =
        other_voters.iter().find(|(other, found)| *other != name && is_unresponsive(found))
    {
        return Err(format!("{other} is not responding to {name}"));
    }

    let mut voters = BTreeMap::from([(local.id, name.to_owned())]);
    for other in local.among.iter().filter(|other| *other != name) {
        match other_voters.get(other).map_or(&[][..], |found| found) {
            [Some(info)] if info.among == local.among => {
                if let Some(first) = voters.insert(info.id, other.clone()) {
                    return Err(format!(
                        "{first} and {other} have copies of one data directory; give each voter \
                         an empty directory"
                    ));
                }
            }
            [Some(info)] => {
                return Err(format!(
                    "{name} lists the voters {}, but {other} lists {}; use the same names on \
                     all voters",
                    local.among.join(", "),
                    info.among.join(", ")
                ));
            }
            _ => return Err(format!("several nodes are named {other}; give each a unique name")),
        }
    }

    match local.among.first() {
        Some(first) if first != name => {
            Err(format!("{name} is waiting for {first} to bootstrap the Raft log"))
        }
        _ => Ok(voters),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(id: u64, among: &[&str], voters: &[(u64, &str)]) -> VoterInfo {
        let among = among.iter().map(ToString::to_string).collect();
        let voters = voters.iter().map(|(id, name)| (*id, name.to_string())).collect();
        VoterInfo { id, among, voters, ..VoterInfo::default() }
    }

    #[test]
    fn first_voter_bootstraps_when_each_voter_is_present_once() {
        let names = ["a", "b", "c"];
        let new = |id| Some(info(id, &names, &[]));
        let step = |name: &str, others: &[(&str, Vec<Option<VoterInfo>>)]| {
            let others = others.iter().map(|(name, found)| (name.to_string(), found.clone()));
            initial_voters(name, &info(1, &names, &[]), &others.collect())
        };
        let others = [("b", vec![new(2)]), ("c", vec![new(3)])];
        let voters = [(1, "a".to_owned()), (2, "b".to_owned()), (3, "c".to_owned())];
        assert_eq!(step("a", &others), Ok(voters.into()));

        let cases = [
            (
                "b",
                vec![("a", vec![new(2)]), ("c", vec![new(3)])],
                "b is waiting for a to bootstrap the Raft log",
            ),
            (
                "a",
                vec![("b", vec![new(2)]), ("c", vec![]), ("d", vec![new(4)])],
                "a is waiting for the first start of c; start it, or correct the name in \
                 `.among(..)` (found a voter named d)",
            ),
            (
                "a",
                vec![("b", vec![new(2), new(4)]), ("c", vec![new(3)])],
                "several nodes are named b; give each a unique name",
            ),
            (
                "a",
                vec![("b", vec![Some(info(2, &["a", "b"], &[]))]), ("c", vec![new(3)])],
                "a lists the voters a, b, c, but b lists a, b; use the same names on all voters",
            ),
            ("a", vec![("b", vec![None]), ("c", vec![new(3)])], "b is not responding to a"),
            (
                "a",
                vec![("b", vec![new(2)]), ("c", vec![new(3)]), ("d", vec![None])],
                "d is not responding to a",
            ),
            (
                "a",
                vec![("b", vec![new(2)]), ("c", vec![new(2)])],
                "b and c have copies of one data directory; give each voter an empty directory",
            ),
            (
                "a",
                vec![("b", vec![Some(info(2, &names, &[(2, "b"), (5, "a")]))])],
                "a is not a voter yet: its data directory is new and the voters a, b already \
                 exist; run `nebula voters replace a a`, or call `set_voters` on one of them",
            ),
        ];
        for (name, others, reason) in cases {
            assert_eq!(step(name, &others), Err(reason.to_owned()));
        }
    }
}
