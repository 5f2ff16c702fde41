//! Checks the seeds of the CLI, and matches seeds with nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use nebula::extend::settings::{DEFAULT_PORT, Tried};

use crate::doctor::finding::{Finding, notice};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::Subject;
use crate::output::join_limited;
use crate::survey::ClusterSnapshot;

/// Reports the CLI's own seeds that did not work, although the cluster was found without them.
pub(crate) fn check_cli_seeds(tried: &[Tried], snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    // Unresponsive local nodes are reported by the node checks.
    for attempt in tried.iter().filter(|attempt| !attempt.target.ends_with(" this machine")) {
        let failures = by_node.entry(absent_node(&attempt.target, snapshot)).or_default();
        failures.push(format!("{}: {}", attempt.target, attempt.outcome));
    }

    let findings = by_node.into_iter().map(|(node, failures)| {
        let text = format!("the CLI cannot join via {}", join_limited(&failures, 3));
        let Some(name) = node else {
            let remedy =
                "open its UDP port in the firewall, correct the address, or remove the seed";
            return notice(FindingId::CliSeedUnresponsive, text, remedy);
        };
        let remedy = format!("this seed is {name}: restore that node, or remove the seed");
        notice(FindingId::CliSeedUnresponsive, text, remedy).about(Subject::Seed(name.to_owned()))
    });
    findings.collect()
}

/// The name of the seed's node, if that has departed or does not respond.
fn absent_node<'s>(seed: &str, snapshot: &'s ClusterSnapshot) -> Option<&'s str> {
    let nodes = snapshot.nodes.iter().filter(|node| {
        seed_matches(seed, node.address, node.machine.as_deref().unwrap_or_default())
    });
    // A live node may have taken over the address of a departed one.
    let node = nodes.min_by_key(|node| node.gone_seconds)?;

    let mut responses = snapshot.responses.iter().filter(|response| response.report.is_ok());
    let has_responded = responses.any(|response| response.id.to_string() == node.id);
    (!has_responded).then_some(&node.name)
}

/// Whether `seed` refers to the node at `address` on `machine`. A host name is compared with the
/// machine name instead of being resolved, because DNS may differ between the CLI and the node.
pub(crate) fn seed_matches(seed: &str, address: Option<SocketAddr>, machine: &str) -> bool {
    let Some(address) = address else { return false };
    if seed == address.to_string() {
        return true;
    }
    let (host, port) = match seed.split_once(':') {
        Some((host, port)) => (host, port.parse::<u16>().ok()),
        None => (seed, Some(DEFAULT_PORT)),
    };
    let host = host.to_ascii_lowercase();
    let machine = machine.to_ascii_lowercase();
    // Either name may be fully qualified.
    let is_same_host = host == machine
        || host.starts_with(&format!("{machine}."))
        || machine.starts_with(&format!("{host}."));
    port == Some(address.port()) && (is_same_host || host == address.ip().to_string())
}
