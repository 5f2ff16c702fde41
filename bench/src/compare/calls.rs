//! Runs each workload with the candidates interleaved, so that background load affects all
//! candidates equally.

use harness::Failure;

use super::workload::{WORKLOADS, Workload};
use super::{Plan, Results};
use crate::peers::Candidate;
use crate::process::{Client, Server};

/// The warm-up time of each candidate, in milliseconds.
const WARM_UP: u128 = 100;

struct Pair {
    candidate: &'static Candidate,
    // Dropped before the server.
    client: Client,
    _server: Server,
}

/// Runs the workloads pinned to a single core if `core` is set, otherwise all other workloads.
///
/// # Errors
/// No candidate starts. If a single candidate fails, the error is printed and its results are
/// omitted.
pub fn run(plan: &Plan, results: &mut Results, core: Option<usize>) -> Result<(), Failure> {
    let mut pairs = Vec::new();
    for candidate in &plan.candidates {
        match pair(candidate, core) {
            Ok(pair) => pairs.push(pair),
            Err(error) => {
                results.absent.push((candidate.id, format!("{error}")));
                eprintln!("        cannot start {}: {error}", candidate.id);
            }
        }
    }
    if pairs.is_empty() {
        return Err("no candidate has started".into());
    }
    for workload in WORKLOADS.iter().filter(|workload| workload.pinned == core.is_some()) {
        eprintln!("        {}", workload.title);
        turns(plan, results, &mut pairs, workload);
    }
    Ok(())
}

fn pair(candidate: &'static Candidate, core: Option<usize>) -> Result<Pair, Failure> {
    let server = Server::start(&[candidate.id], core)?;
    let client = Client::start(candidate.id, &server, core)?;
    Ok(Pair { candidate, client, _server: server })
}

fn turns(plan: &Plan, results: &mut Results, pairs: &mut [Pair], workload: &Workload) {
    let mut able: Vec<_> = pairs.iter_mut().filter(|one| workload.suits(one.candidate)).collect();
    let failed = |pair: &Pair, error: Failure| {
        eprintln!("        {} failed: {error}", pair.candidate.id);
        false
    };
    able.retain_mut(|pair| match pair.client.order(&workload.order(WARM_UP)) {
        Ok(_) => true,
        Err(error) => failed(pair, error),
    });
    for _ in 0..plan.rounds {
        able.retain_mut(|pair| {
            let order = workload.order(plan.slice.as_millis());
            match pair.client.order(&order).and_then(|line| line.parse()) {
                Ok(sample) => {
                    let key = (workload.id, pair.candidate.id);
                    results.calls.entry(key).or_default().push(sample);
                    true
                }
                Err(error) => failed(pair, error),
            }
        });
    }
}
