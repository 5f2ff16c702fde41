//! Checks the availability of nodes and services.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::diagnostics::Departure;

use super::finding::{Finding, fine, notice, problem};
use crate::output::{age, some_of};
use crate::rows::{MemberState, NodeRow, ServiceHealth};
use crate::survey::{Survey, reports};

/// How long a lost node is still mentioned if it needs no attention (see `Departure::is_missed`).
const MENTION_TIME: Duration = Duration::from_secs(15 * 60);
/// CPU or memory utilization at which a machine is reported.
const FULL_PERMILLE: u32 = 950;

/// Reports cluster members that do not respond.
pub(super) fn check_answers(survey: &Survey) -> Vec<Finding> {
    let living = || survey.nodes.iter().filter(|node| node.is_living());
    let has_relay = living().any(|node| node.is_relay() && node.state != MemberState::Silent);
    let rows: BTreeMap<_, _> = living().map(|node| (&node.id, node)).collect();
    let (mut silent, mut behind_nat) = (BTreeMap::<_, (Vec<_>, _)>::new(), Vec::new());
    for answer in &survey.answers {
        let Err(error) = &answer.report else { continue };
        match rows.get(&answer.id.to_string()) {
            // A node rejects all calls while it shuts down.
            Some(node) if node.state == MemberState::Draining => {}
            Some(node) if node.is_relayed() && !has_relay => behind_nat.push(&node.name),
            Some(node) => {
                silent.entry(node.host()).or_insert((Vec::new(), error)).0.push(&node.name)
            }
            None => {}
        }
    }
    let mut findings = Vec::from_iter(silent.into_iter().map(|(host, (names, error))| {
        let remedy = "look at that machine: the process may stand still, or the machine may be down or cut off. Nodes \
                      of 0.1.0-alpha never answer tools";
        problem("reach", format!("no answer from {} on {host}: {error}", some_of(&names, 8)), remedy)
    }));
    if !behind_nat.is_empty() {
        let text = format!("no relay runs for {}, behind a NAT", some_of(&behind_nat, 8));
        findings.push(problem("reach", text, super::warnings::START_A_RELAY));
    }
    let reports = reports(&survey.answers);
    let passed_on = reports.iter().filter(|(_, report)| report.through.is_some());
    let passed_on: Vec<_> = passed_on.map(|(name, _)| name).collect();
    if !passed_on.is_empty() {
        let text = format!("other nodes reach {}, and this tool does not", some_of(&passed_on, 8));
        let remedy = "to call them from here, open their UDP ports or run a relay";
        findings.push(notice("reach", text, remedy));
    }
    if survey.answers.is_empty() {
        findings.push(problem(
            "reach",
            "no node answers",
            "see whether they run, and whether this machine is cut off",
        ));
    }
    if findings.is_empty() {
        let slowest = survey.answers.iter().map(|answer| answer.took).max().unwrap_or_default();
        let text = format!("all nodes answer, the slowest after {} ms", slowest.as_millis());
        findings.push(fine("reach", text));
    }
    findings
}

/// Reports lost nodes, grouped by machine, and drained nodes.
pub(super) fn check_departures(survey: &Survey) -> Vec<Finding> {
    let mut missed = BTreeMap::<String, Vec<&Departure>>::new();
    for gone in survey.departures.iter().filter(|gone| gone.is_missed()) {
        missed.entry(NodeRow::gone(gone).host()).or_default().push(gone);
    }
    let living = survey.nodes.iter().filter(|node| node.is_living());
    let hosts = BTreeSet::from_iter(living.clone().map(NodeRow::host));
    // A node that exits within its first second has not announced its host name.
    let direct = living.clone().filter(|node| !node.is_relayed());
    let ips = BTreeSet::from_iter(direct.filter_map(|node| Some(node.address?.ip().to_string())));
    let has_living_nodes = |host: &String| hosts.contains(host) || ips.contains(host);
    let lost = missed.iter().map(|(host, lost)| lost_on(host, lost, has_living_nodes(host)));
    let mut findings: Vec<_> = lost.collect();

    let is_mentioned = |gone: &&Departure| {
        !gone.is_missed() && !gone.has_left && !gone.is_forgotten && gone.ago < MENTION_TIME
    };
    let ended = survey.departures.iter().filter(is_mentioned).map(|gone| match &gone.replaced_by {
        Some(new) => format!("{} (replaced by {new})", gone.name),
        None => gone.name.clone(),
    });
    let ended: Vec<_> = ended.collect();
    if !ended.is_empty() {
        let text = format!("{} vanished without a shutdown", some_of(&ended, 4));
        let remedy = "if that was no crash, end the program with `node.shutdown().await`";
        findings.push(notice("lost", text, remedy));
    }
    if !survey.knows_departures {
        let remedy = "try again, or upgrade: nodes of 0.1.0-beta do not remember it";
        findings.push(notice("lost", "no node has told whether others are lost", remedy));
    } else if findings.is_empty() {
        findings.push(fine("lost", "no node is missed"));
    }
    let drained = living.filter(|node| node.state == MemberState::Drained);
    let drained: Vec<_> = drained.map(|node| &node.name).collect();
    if let Some(first) = drained.first() {
        let remedy = format!("`nebula resume {first}` puts it back into use");
        findings.push(notice("drained", format!("out of use: {}", some_of(&drained, 8)), remedy));
    }
    findings
}

fn lost_on(host: &str, lost: &[&Departure], has_living_nodes: bool) -> Finding {
    let names: Vec<_> = lost.iter().map(|gone| &gone.name).collect();
    let ago = lost.iter().map(|gone| gone.ago).min().unwrap_or_default();
    let mut jobs = BTreeSet::from_iter(lost.iter().flat_map(|gone| &gone.services).cloned());
    jobs.extend(lost.iter().any(|gone| gone.was_relay).then(|| "a relay".to_owned()));
    jobs.extend(lost.iter().any(|gone| gone.was_voter).then(|| "a voter".to_owned()));
    let verb = if lost.len() == 1 { "was" } else { "were" };
    let mut text =
        format!("{} on {host} {verb} lost {} ago", some_of(&names, 8), age(ago.as_secs()));
    if !jobs.is_empty() {
        text += &format!(", with {}", some_of(&Vec::from_iter(jobs), 8));
    }
    let look = match has_living_nodes {
        true => {
            "look at the process: restart it if it has ended, and continue or kill it if it stands still. \
             A program that ends without `node.shutdown().await`, as after an error at its start, is lost too"
        }
        false => {
            "no node of that machine is left: see whether it is down or cut off, and else restart the process. \
                  If it is cut off, its nodes go on by themselves"
        }
    };
    let names = Vec::from_iter(names.iter().take(8).map(|name| name.as_str())).join(" ");
    problem("lost", text, format!("{look}. If it is gone for good: `nebula forget {names}`"))
}

/// Reports services without a provider.
pub(super) fn check_services(survey: &Survey) -> Vec<Finding> {
    let mut by_reason = BTreeMap::<_, Vec<String>>::new();
    for row in survey.services.iter().filter(|row| row.state == ServiceHealth::NoNode) {
        if !row.is_retired {
            let key = (!row.is_missed, row.problem.as_deref().unwrap_or_default());
            by_reason.entry(key).or_default().push(format!("`{}`", row.service));
        }
    }
    if by_reason.is_empty() {
        return vec![fine("services", "each service has a node")];
    }
    let findings = by_reason.into_iter().map(|((is_meant, reason), names)| {
        let verb = if names.len() == 1 { "has" } else { "have" };
        let remedy = match reason.contains("stands by") {
            true => "a singleton runs only while the voters grant locks: see `nebula voters`",
            false => "start or resume a node that serves it",
        };
        let finding = notice("services", format!("{} {verb} {reason}", some_of(&names, 6)), remedy);
        Finding { is_problem: !is_meant, ..finding }
    });
    findings.collect()
}

/// Reports saturated machines: one line for CPU and one for memory.
pub(super) fn check_load(survey: &Survey) -> Vec<Finding> {
    let (mut cpu, mut memory) = (BTreeSet::new(), BTreeSet::new());
    for node in &survey.nodes {
        let Some(figures) = &node.figures else { continue };
        cpu.extend((u32::from(figures.cpu_permille) >= FULL_PERMILLE).then(|| node.host()));
        memory.extend((figures.memory_permille >= FULL_PERMILLE).then(|| node.host()));
    }
    let find_work =
        "find the busy program there, or the busy methods with `nebula top`, or add machines";
    let kinds = [(cpu, "CPU", find_work), (memory, "memory", "add memory, or run less there")];
    let full = kinds.into_iter().filter(|(hosts, ..)| !hosts.is_empty());
    let findings = full.map(|(hosts, what, remedy)| {
        let hosts = some_of(&Vec::from_iter(hosts), 4);
        notice("load", format!("95 % of the {what} or more is in use on {hosts}"), remedy)
    });
    findings.collect()
}
