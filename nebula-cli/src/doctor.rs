//! Looks for problems of the cluster, and says how to solve them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::time::{Duration, SystemTime};

use nebula::Node;
use nebula::diagnostics::ContractConflict;
use serde::Serialize;
use serde_json::json;

use crate::cli::ClusterOptions;
use crate::cluster::{NodeRow, age, node_rows, wait_for_figures};
use crate::connect::{choose_realm, connect};
use crate::output::{self, Output, cut, some_of};
use crate::reports::{NodeAnswer, ask_all};
use crate::{CommandError, CommandResult};

/// The difference of two clocks that is reported.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(2);

/// The result of one check.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
struct Finding {
    check: &'static str,
    is_problem: bool,
    text: String,
    /// What to do about it.
    remedy: Option<String>,
}

fn fine(check: &'static str, text: impl Into<String>) -> Finding {
    Finding { check, is_problem: false, text: text.into(), remedy: None }
}

/// What may be intended, or pass by itself.
fn notice(check: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding { remedy: Some(remedy.into()), ..fine(check, text) }
}

fn problem(check: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding { check, is_problem: true, text: text.into(), remedy: Some(remedy.into()) }
}

pub(crate) async fn doctor(options: &ClusterOptions, output: Output) -> CommandResult {
    let mut findings = vec![check_udp()];
    match connect(options).await {
        Ok(node) => {
            findings.push(fine("cluster", found(&node)));
            wait_for_figures(&node).await;
            let (nodes, answers) = (node_rows(&node), ask_all(&node).await);
            findings.extend(check_seeds(&node));
            findings.extend(check_answers(&answers));
            findings.extend(check_nodes(&nodes));
            findings.push(check_clocks(&answers));
            findings.extend(check_refusals(&answers));
            findings.extend(check_problems(&answers));
            findings.extend(check_contracts(&answers));
            findings.push(check_topology(&node));
            let _ = node.shutdown().await;
        }
        Err(error) => {
            let text = error.text().unwrap_or_default().to_owned();
            let realm = choose_realm(options).unwrap_or_default();
            findings.push(problem("cluster", text, remedy_for_no_node(&realm)));
        }
    }
    print(&findings, output)?;
    match findings.iter().filter(|finding| finding.is_problem).count() {
        0 => Ok(()),
        1 => Err(CommandError::Own("there is a problem".to_owned())),
        count => Err(CommandError::Own(format!("there are {count} problems"))),
    }
}

fn print(findings: &[Finding], output: Output) -> CommandResult {
    if output == Output::Json {
        return output::json(&json!(findings), output);
    }
    for finding in findings {
        let mark = match (finding.is_problem, &finding.remedy) {
            (true, _) => '✗',
            (false, Some(_)) => '!',
            (false, None) => '✓',
        };
        output::line(&format!("{mark} {}: {}", finding.check, cut(&finding.text, 1000)))?;
        if let Some(remedy) = &finding.remedy {
            output::line(&format!("    → {}", cut(remedy, 1000)))?;
        }
    }
    Ok(())
}

fn found(node: &Node) -> String {
    match node.mesh().view().nodes().len() {
        1 => "1 node is known".to_owned(),
        count => format!("{count} nodes are known"),
    }
}

fn remedy_for_no_node(realm: &str) -> String {
    let running = macula::local_realms(None);
    match running.is_empty() {
        true => "start a node on this machine as the same user, or name one of another machine with `--seed`, \
                 and set MACULA_COOKIE to the cookie of its realm"
            .to_owned(),
        false if running.iter().any(|known| known == realm) => {
            format!("nodes of `{realm}` run here: check that the cookie is that of the realm")
        }
        false => format!("nodes of these realms run here: {}", some_of(&running, 8)),
    }
}

/// Sends a datagram to this machine itself.
fn check_udp() -> Finding {
    let send = || -> std::io::Result<()> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send_to(b"nebula", socket.local_addr()?)?;
        socket.recv(&mut [0; 8]).map(drop)
    };
    match send() {
        Ok(()) => fine("UDP", "datagrams arrive on this machine"),
        Err(error) => problem(
            "UDP",
            format!("datagrams do not arrive on this machine: {error}"),
            "allow UDP on the loopback interface in the firewall or sandbox",
        ),
    }
}

fn check_seeds(node: &Node) -> Vec<Finding> {
    let joining = node.mesh().joining();
    let joining = joining.borrow();
    // The nodes of this machine that do not answer are reported as nodes.
    let seeds = joining.tried.iter().filter(|tried| !tried.target.ends_with(" on this machine"));
    let tried = seeds.map(|tried| {
        let text = format!("{}: {}", tried.target, tried.outcome);
        let remedy = "open its UDP port in the firewall, correct the address, or remove the seed";
        problem("seeds", text, remedy)
    });
    tried.collect()
}

/// Nodes that others see, but that do not answer here.
fn check_answers(answers: &[NodeAnswer]) -> Vec<Finding> {
    let silent = answers.iter().filter(|answer| answer.report.is_none());
    let problems: Vec<_> = silent
        .map(|answer| {
            let error = answer.error.as_deref().unwrap_or("no answer");
            let remedy = "open its UDP port between all nodes, use a relay, or upgrade it if it runs the first release";
            problem("reach", format!("{}: {error}", answer.name), remedy)
        })
        .collect();
    if !problems.is_empty() {
        return problems;
    }
    let slowest = answers.iter().map(|answer| answer.took).max().unwrap_or_default();
    vec![fine("reach", format!("all nodes answer, the slowest after {} ms", slowest.as_millis()))]
}

fn check_nodes(nodes: &[NodeRow]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut names = BTreeMap::<_, usize>::new();
    let mut versions = BTreeSet::new();
    for node in nodes {
        *names.entry(&node.name).or_default() += 1;
        if node.state == "silent" {
            let remedy = "look at its machine: it may be overloaded, stopped or cut off";
            findings.push(problem("nodes", format!("{} does not answer", node.name), remedy));
        }
        let Some(figures) = &node.figures else { continue };
        versions.insert(&*figures.version);
        if figures.cpu_permille >= 950 {
            let text = format!(
                "the machine of {} uses {} % of its CPU",
                node.name,
                figures.cpu_permille / 10
            );
            findings.push(notice(
                "load",
                text,
                "find the busy program there, or the busy methods with `nebula top`, or add machines",
            ));
        }
        if figures.memory_permille >= 950 {
            let text = format!(
                "the machine of {} uses {} % of its memory",
                node.name,
                figures.memory_permille / 10
            );
            findings.push(notice("load", text, "give the machine more memory, or run less on it"));
        }
    }
    for (name, count) in names.into_iter().filter(|(_, count)| *count > 1) {
        let text = format!("{count} nodes are called {name}");
        let remedy = "give each node a name of its own: a vote counts a name once";
        findings.push(problem("names", text, remedy));
    }
    findings.push(match versions.len() {
        0 | 1 => fine("versions", "all nodes run the same release of nebula"),
        _ => {
            let versions: Vec<_> = versions.into_iter().map(str::to_owned).collect();
            let text = format!("the nodes run several releases of nebula: {}", versions.join(", "));
            // They work together, for example during an upgrade.
            fine("versions", text)
        }
    });
    findings
}

fn check_clocks(answers: &[NodeAnswer]) -> Finding {
    fn difference(answer: &NodeAnswer) -> Option<(Duration, &str)> {
        let theirs = answer.report.as_ref()?.time;
        // The node has read its clock at some time while the call took place.
        let ours = answer.came.checked_sub(answer.took)?;
        let distance = |a: SystemTime, b: SystemTime| a.duration_since(b).unwrap_or_default();
        Some((distance(theirs, answer.came).max(distance(ours, theirs)), &answer.name))
    }
    let (most, name) = match answers.iter().filter_map(difference).max() {
        Some((most, name)) if most > MAX_CLOCK_DIFFERENCE => (most, name),
        _ => return fine("clocks", "the clocks of all nodes agree with that of this machine"),
    };
    let text =
        format!("the clock of {name} differs by {} from that of this machine", age(most.as_secs()));
    problem(
        "clocks",
        text,
        "synchronize the clocks by NTP: log lines and restarts of nodes depend on them",
    )
}

/// Nodes that others have not admitted.
fn check_refusals(answers: &[NodeAnswer]) -> Vec<Finding> {
    let mut reasons = BTreeMap::<&str, BTreeSet<String>>::new();
    for refused in answers
        .iter()
        .filter_map(|answer| answer.report.as_ref())
        .flat_map(|report| &report.refused_peers)
    {
        let host = refused.addr.rsplit_once(':').map_or(&*refused.addr, |(host, _)| host);
        reasons.entry(&refused.reason).or_default().insert(host.to_owned());
    }
    if reasons.is_empty() {
        return vec![fine("cookies", "no node was refused")];
    }
    let problems = reasons.into_iter().map(|(reason, hosts)| {
        let hosts: Vec<_> = hosts.into_iter().collect();
        let text = format!("nodes at {} were refused: {reason}", some_of(&hosts, 8));
        if ["realm", "cookie", "versions", "key"].iter().any(|cause| reason.contains(cause)) {
            let remedy = "give the nodes there the same realm, cookie and release, or stop them";
            return problem("cookies", text, remedy);
        }
        let remedy = "if that goes on, look at the load of both machines and at the network";
        notice("refusals", text, remedy)
    });
    problems.collect()
}

/// What nodes say of themselves.
fn check_problems(answers: &[NodeAnswer]) -> Vec<Finding> {
    let problems = answers.iter().flat_map(|answer| {
        let problems = answer.report.iter().flat_map(|report| &report.problems);
        problems.map(|text| {
            problem("storage", format!("{}: {text}", answer.name), "look at the disk of this node")
        })
    });
    problems.collect()
}

/// Traits that have one name. Many nodes may report each pair.
fn check_contracts(answers: &[NodeAnswer]) -> Vec<Finding> {
    let mut pairs = BTreeMap::<_, (&str, &ContractConflict)>::new();
    for answer in answers {
        for conflict in answer.report.iter().flat_map(|report| &report.contract_conflicts) {
            let modules = BTreeSet::from([&conflict.module, &conflict.other_module]);
            let shown =
                pairs.entry((&conflict.service, modules)).or_insert((&answer.name, conflict));
            if conflict.is_served && !shown.1.is_served {
                *shown = (&answer.name, conflict);
            }
        }
    }
    if pairs.is_empty() {
        return vec![fine("contracts", "no two contracts have the same name")];
    }
    let findings = pairs.into_values().map(|(node, conflict)| {
        let text = format!("{node}: {conflict}");
        // A client may have a newer copy of the trait.
        let finding = notice("contracts", text, ContractConflict::REMEDY);
        Finding { is_problem: conflict.is_served, ..finding }
    });
    findings.collect()
}

fn check_topology(node: &Node) -> Finding {
    let view = node.mesh().view();
    let records = view.nodes().iter().filter_map(|node| node.record.as_ref());
    let topologies: BTreeSet<_> = records.filter_map(|record| record.topology).collect();
    match topologies.len() {
        0 | 1 => fine("topology", "no two nodes have different topologies"),
        count => problem(
            "topology",
            format!("the nodes have {count} different topologies, so that majorities are refused"),
            "give all nodes the same topology: `Node::reload_topology` changes it while they run",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(name: &str, clock_ahead: Duration) -> NodeAnswer {
        let report = json!({
            "time": SystemTime::now() + clock_ahead, "window": { "secs": 1, "nanos": 0 }, "methods": [],
            "refused_calls": {}, "failed_calls": [], "events": [],
            "refused_peers": [{ "addr": "10.0.0.7:1", "reason": "its cookie is not that of this realm" }],
        });
        let report = Some(serde_json::from_value(report).unwrap());
        let (took, came) = (Duration::from_millis(1), SystemTime::now());
        NodeAnswer { name: name.into(), report, error: None, took, came }
    }

    #[test]
    fn clocks_that_differ_are_a_problem() {
        let fine =
            check_clocks(&[answer("a", Duration::ZERO), answer("b", Duration::from_secs(1))]);
        assert!(!fine.is_problem, "{fine:?}");
        let late =
            check_clocks(&[answer("a", Duration::ZERO), answer("b", Duration::from_secs(100))]);
        assert!(late.is_problem && late.text.contains("clock of b differs by 1 min"), "{late:?}");
    }

    #[test]
    fn refused_nodes_and_silent_ones_are_problems_with_a_remedy() {
        let refused = check_refusals(&[answer("a", Duration::ZERO)]);
        assert!(refused[0].text.contains("10.0.0.7") && refused[0].remedy.is_some(), "{refused:?}");
        let silent =
            NodeAnswer { report: None, error: Some("gone".into()), ..answer("b", Duration::ZERO) };
        let found = check_answers(&[answer("a", Duration::ZERO), silent]);
        assert_eq!((found.len(), found[0].is_problem, &*found[0].text), (1, true, "b: gone"));
    }
}
