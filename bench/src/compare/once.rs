//! Measures connection setup and node startup.

use harness::Failure;

use super::{Plan, Results};
use crate::peers::macula::CONNECT_NODES;
use crate::process::{Client, Process, Server};
use crate::sample::median;

/// The number of nodes to start.
const STARTS: usize = 9;

/// Measures new connections with their first call.
///
/// # Errors
/// Never fails. If a candidate fails, the error is printed and its results are omitted.
pub fn connect(plan: &Plan, results: &mut Results) -> Result<(), Failure> {
    let nodes = CONNECT_NODES.to_string();
    let pair = |id| {
        let server = Server::start(&[id, &nodes], None)?;
        Ok::<_, Failure>((id, Client::start(id, &server, None)?, server))
    };
    let mut pairs = Vec::new();
    for candidate in plan.candidates.iter().filter(|one| one.many) {
        match pair(candidate.id) {
            Ok(pair) => pairs.push(pair),
            Err(error) => eprintln!("        cannot start {}: {error}", candidate.id),
        }
    }
    let order = format!("connect {}", plan.slice.as_millis());
    for _ in 0..plan.rounds {
        for (id, client, _server) in &mut pairs {
            match client.order(&order).and_then(|line| line.parse()) {
                Ok(sample) => results.connect.entry(id).or_default().push(sample),
                Err(error) => eprintln!("        {id} failed: {error}"),
            }
        }
    }
    Ok(())
}

/// Measures a server's memory per idle connected peer.
///
/// # Errors
/// Never fails. If a candidate fails, the error is printed and its results are omitted.
pub fn idle(plan: &Plan, results: &mut Results) -> Result<(), Failure> {
    for candidate in plan.candidates.iter().filter(|one| one.many) {
        let peers = if candidate.nodes { plan.idle_nodes } else { plan.idle };
        eprintln!("        {peers} idle peers: {}", candidate.id);
        match memory_per_peer(candidate.id, peers) {
            Ok(kib) => {
                results.idle.insert(candidate.id, (kib, peers));
            }
            Err(error) => eprintln!("        {} failed: {error}", candidate.id),
        }
    }
    Ok(())
}

fn memory_per_peer(id: &str, peers: usize) -> Result<f64, Failure> {
    let server = Server::start(&[id], None)?;
    let mut client = Client::start(id, &server, None)?;
    Ok(client.order(&format!("idle {peers}"))?.parse()?)
}

/// Measures the time from process start until its node receives the first response.
///
/// # Errors
/// A process fails.
pub fn start(_: &Plan, results: &mut Results) -> Result<(), Failure> {
    let server = Server::start(&["nebula"], None)?;
    let mut times = Vec::new();
    for _ in 0..STARTS {
        let mut process = Process::start(&["start", &server.addr], None)?;
        times.push(process.line()?.parse()?);
    }
    results.start = Some(median(times));
    Ok(())
}
