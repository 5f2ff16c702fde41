//! The `doctor` command, which diagnoses cluster problems and suggests remedies.
//!
//! The command connects to the cluster, and collects a diagnostic *report* from each node into a
//! [`ClusterSnapshot`]. Each *check* turns the snapshot into [`Finding`]s. A finding says that the
//! check has passed (it then has no remedy), or is a *notice*, or a *problem*, which makes the
//! command fail. The [`Verdict`] groups the findings by their root cause.

mod causes;
pub(crate) mod cluster;
mod finding;
mod ids;
mod screen;
mod subject;
mod tolerance;
pub(crate) mod traffic;
mod trust;
mod verdict;

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Duration;

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::settings::local_realms;
use nebula::extend::util::Discard as _;
use serde_json::json;

use self::causes::Dependencies;
pub(crate) use self::finding::Finding;
use self::finding::{passed, problem};
use self::ids::FindingId;
pub(crate) use self::ids::{id_parser, list_ids};
pub(crate) use self::traffic::jobs::check_jobs;
pub(crate) use self::verdict::Verdict;
use crate::connect::{ClusterOptions, TargetCluster, VERSION_REMEDY, connect, is_version_mismatch};
use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output, join_limited, pluralize};
use crate::rows::{NodeRow, wait_for_metrics};
use crate::survey::{Attempts, ClusterSnapshot, note_unannounced_members};

/// Maximum number of findings that a check lists in JSON. Further findings are only counted, per id.
const MAX_FINDINGS_PER_CHECK: usize = 6;
/// The checks that rely on the nodes' reports, and so say nothing about a node that has sent none.
const CHECKS_OF_REPORTS: [&str; 5] = ["clocks", "contracts", "cookies", "calls", "work"];

pub(crate) async fn doctor(
    options: &ClusterOptions,
    ignored: &[String],
    is_verbose: bool,
    output: Output,
) -> CommandResult {
    let target = TargetCluster::find(options)?;
    let mut findings = vec![check_udp()];
    // Stays `None` if the CLI cannot connect.
    let mut examined = None;
    match connect(&target, "nebula-cli").await {
        Ok(node) => {
            note_unannounced_members(&node);
            wait_for_metrics(&node).await;
            let (snapshot, jobs) =
                tokio::join!(ClusterSnapshot::take(&node, Attempts::Two), check_jobs(&node));
            let snapshot = snapshot.with_issuers(target.certs.as_ref().map(|certs| &*certs.dir));
            findings.push(passed("cluster", describe_cluster(&target, &snapshot)));
            findings.extend(diagnose(&node, &snapshot, jobs));
            examined = Some(snapshot);
            node.shutdown().await.discard("a hidden node has nothing to hand over");
        }
        Err(error) => {
            let text = error.text().unwrap_or_default().to_owned();
            let remedy = if is_version_mismatch(&text) {
                VERSION_REMEDY.to_owned()
            } else {
                remedy_for_no_node(&target)
            };
            findings.push(problem(FindingId::ClusterUnreachable, text, remedy));
        }
    }

    findings.iter_mut().for_each(|finding| finding.apply_ignore_list(ignored));
    let verdict = match &examined {
        Some(snapshot) => Verdict::new(findings.clone(), snapshot),
        None => Verdict::from_parts(findings.clone(), &Dependencies::default(), None),
    };

    match output {
        Output::Json => {
            let mut findings = truncate_checks(findings);
            // In rising severity: passed checks, ignored findings, notices, problems.
            findings.sort_by_key(|finding| {
                (finding.is_problem, finding.remedy.is_some(), !finding.is_ignored)
            });
            output::json(&json!(findings))?;
        }
        Output::Table => {
            let lines = screen::render(&verdict, output::terminal_width(), is_verbose);
            output::line(&lines.join("\n"))?;
        }
    }

    match verdict.problem_count() {
        0 => Ok(()),
        count => Err(CommandError::Failed(format!("found {}", pluralize(count, "problem")))),
    }
}

/// All findings about the cluster that `node` has joined. `jobs` come from [`check_jobs`].
pub(crate) fn diagnose(
    node: &Node,
    snapshot: &ClusterSnapshot,
    jobs: Vec<Finding>,
) -> Vec<Finding> {
    let seeds =
        cluster::seeds::check_cli_seeds(&node.membership().joining().borrow().tried, snapshot);
    [seeds, cluster::bridges::check_bridges(node), run_checks(snapshot), jobs].concat()
}

/// Runs all cluster checks. Causes are listed before their symptoms.
fn run_checks(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let checks = [
        cluster::nodes::check_responses(snapshot),
        cluster::nodes::check_departures(snapshot),
        traffic::symptoms::check_crash_loops(snapshot),
        traffic::symptoms::check_links(snapshot),
        cluster::nodes::check_load(snapshot),
        cluster::hubs::check_hubs(snapshot),
        cluster::setup::check_names(snapshot),
        cluster::setup::check_addresses(snapshot),
        cluster::setup::check_duplicate_addresses(snapshot),
        cluster::setup::check_versions(snapshot),
        cluster::setup::check_clocks(snapshot),
        cluster::setup::check_contracts(snapshot),
        cluster::setup::check_selectors(snapshot),
        traffic::symptoms::check_signatures(snapshot),
        cluster::setup::check_topology(snapshot),
        cluster::replicas::check_replicas(snapshot),
        trust::check_trust(snapshot),
        trust::policy::check_policy(snapshot),
        traffic::symptoms::check_slow_errors(snapshot),
        cluster::warnings::check_warnings(snapshot),
        cluster::voters::check_voters_in_rollout(snapshot),
        cluster::nodes::check_services(snapshot),
        traffic::cycles::check_cycles(snapshot),
        traffic::calls::check_calls(snapshot),
        traffic::changes::check_changes(snapshot),
    ];

    let mut findings = checks.concat();
    limit_to_evidence(&mut findings, snapshot);
    findings
}

/// Corrects the passed checks that rely on reports, which vouch only for the nodes that have
/// responded: names the other nodes in their text, or removes them if no node has responded.
fn limit_to_evidence(findings: &mut Vec<Finding>, snapshot: &ClusterSnapshot) {
    let is_vouching =
        |finding: &Finding| finding.remedy.is_none() && CHECKS_OF_REPORTS.contains(&finding.check);
    let missing = snapshot.responses.iter().filter(|response| response.report.is_err());
    let missing = Vec::from_iter(missing.map(|response| &response.name));

    if missing.len() == snapshot.responses.len() {
        findings.retain(|finding| !is_vouching(finding));
    } else if !missing.is_empty() {
        for finding in findings.iter_mut().filter(|finding| is_vouching(finding)) {
            finding.text += &format!(" (unknown for {})", join_limited(&missing, 4));
        }
    }
}

/// Applies [`truncate_findings`] to each run of adjacent findings of one check. Ignored findings
/// are truncated separately, so that they neither displace the others nor are displaced.
fn truncate_checks(mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.sort_by_key(|finding| finding.is_ignored);
    let groups = findings.chunk_by(|a, b| (a.check, a.is_ignored) == (b.check, b.is_ignored));
    groups.flat_map(|group| truncate_findings(group.to_vec())).collect()
}

/// Truncates the findings of one check, and counts the rest per id. Problems take priority.
fn truncate_findings(mut findings: Vec<Finding>) -> Vec<Finding> {
    const REMEDY: &str =
        "see `nebula history`, `nodes`, `services`, `calls` and `work` for the full list";
    if findings.len() > MAX_FINDINGS_PER_CHECK {
        findings.sort_by_key(|finding| !finding.is_problem);
        let mut rest = findings.split_off(MAX_FINDINGS_PER_CHECK - 1);

        // The rest become one finding per id, which counts them if there are several.
        rest.sort_by_key(|finding| finding.id);
        findings.extend(rest.chunk_by(|a, b| a.id == b.id).map(|group| match group {
            [only] => only.clone(),
            _ => Finding {
                text: format!("{} more findings of this kind", group.len()),
                remedy: group[0].remedy.is_some().then(|| REMEDY.to_owned()),
                ..group[0].clone()
            },
        }));
    }
    findings
}

/// Prints findings without a verdict.
pub(crate) fn print(findings: &[Finding]) -> CommandResult {
    screen::with_remedies(findings, "").iter().try_for_each(|line| output::line(line))
}

fn describe_cluster(target: &TargetCluster, snapshot: &ClusterSnapshot) -> String {
    let live_nodes = snapshot.live_nodes();
    // The pods of one machine have different addresses.
    let machine = |node: &NodeRow| node.machine.clone().unwrap_or_else(|| node.host());
    let hosts = BTreeSet::from_iter(live_nodes.clone().map(machine));
    let nodes = pluralize(live_nodes.count(), "node");
    let hosts = pluralize(hosts.len(), "machine");
    let context = target.context.as_ref().map(|name| format!(" (context `{name}`)"));
    format!("realm `{}`{} has {nodes} on {hosts}", target.realm, context.unwrap_or_default())
}

/// The advice if the CLI cannot connect, which depends on its seeds and on the realms that have
/// nodes on this machine.
fn remedy_for_no_node(target: &TargetCluster) -> String {
    let local_realms = local_realms(None);
    if local_realms.contains(&target.realm) && !target.only_seeds && !target.has_seeds() {
        return format!(
            "nodes of realm `{}` run on this machine; check that the CLI uses their cluster \
             secret",
            target.realm
        );
    }

    match (target.has_seeds(), local_realms.is_empty()) {
        (true, _) => {
            "check that a node runs at the seed address, that its UDP port is open, and that \
             the realm and cluster secret are correct"
                .to_owned()
        }
        (false, true) => {
            "start a node on this machine, or run the CLI as the node's user or as root. For a \
             remote cluster, set `--seed` and put its secret in MACULA_COOKIE"
                .to_owned()
        }
        (false, false) => format!(
            "select one of the realms on this machine with `--realm`: {}",
            join_limited(&local_realms, 8)
        ),
    }
}

/// Checks that UDP works by sending a datagram over loopback.
fn check_udp() -> Finding {
    let send = || -> std::io::Result<()> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send_to(b"nebula", socket.local_addr()?)?;
        socket.recv(&mut [0; 8]).map(drop)
    };
    match send() {
        Ok(()) => passed("UDP", "loopback datagrams are delivered"),
        Err(error) => problem(
            FindingId::UdpBlocked,
            format!("cannot send a datagram over loopback: {error}"),
            "allow UDP on the loopback interface in the firewall or sandbox",
        ),
    }
}

#[cfg(test)]
pub(crate) mod tests;
