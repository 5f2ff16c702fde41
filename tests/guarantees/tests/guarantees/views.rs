//! After a faulty run, no view calls healthy what the history shows as failing.
//!
//! The views are the nodes' reports, from which `doctor`, `work`, `calls`, `why`, the dashboard and
//! the metrics are computed, and the snapshot of nodes.

use std::time::Duration;

use nebula::Node;
use nebula::extend::diagnostics::{NodeReport, OutgoingCalls, WorkKind, WorkReport};
use nebula::testing::{self, Cluster};
use test_support::isolate;
use tokio::time::sleep;

use crate::access::start_operations;
use crate::history::{History, ProviderId, Targets};
use crate::load::offer;
use crate::paths::{PATHS, Path};
use crate::selection::rotate;
use crate::work_record::belongs_to;
use crate::workload::Behaviour;
use crate::world::{FAR_ZONE, World, provider_id};

/// The other paths differ from `remote` only in how a call finds its provider.
const RECORDING_PATHS: [&str; 5] = ["local", "remote", "nested", "gateway", "bridged"];
/// A report covers 30 s.
const FAULT_TIME: Duration = Duration::from_secs(25);
const RATE: f64 = 4.0;
/// Fewer failures may be noise, and a shorter series may be a failover.
const MIN_FAILURES: usize = 15;
const MIN_FAILING_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// On all providers, because callers avoid a single bad one.
    Handlers(Behaviour),
    MajorityCrash,
}

#[test]
#[ignore = "slow"]
fn no_view_calls_failing_work_healthy() {
    isolate!();
    let handlers = [Behaviour::Errors, Behaviour::Panics, Behaviour::Hangs].map(Fault::Handlers);
    let faults = || handlers.into_iter().chain([Fault::MajorityCrash]);
    let paths = PATHS.iter().filter(|path| RECORDING_PATHS.contains(&path.name));
    let runs = paths.flat_map(|path| faults().map(move |fault| (path, fault)));
    let mut violations = Vec::new();
    for (path, fault) in rotate(runs.collect(), 7) {
        let run = || testing::run(1, async |cluster| run(cluster, path, fault).await);
        violations.extend(replay::run(1, run));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

async fn run(cluster: Cluster, path: &'static Path, fault: Fault) -> Vec<String> {
    // A plain subscription has no handler.
    let world =
        start_operations(cluster, path, |it| it.contract.targets != Targets::Subscribers).await;
    sleep(Duration::from_secs(5)).await;
    match fault {
        Fault::Handlers(behaviour) => {
            world.behaviours.iter().for_each(|it| it.send_modify(|it| *it = behaviour));
        }
        Fault::MajorityCrash => {
            for id in FAR_ZONE {
                world.kill(id).await;
            }
        }
    }
    let requests = offer(&world, FAULT_TIME, RATE).await;

    let report = async |node: Node| node.cluster().report(node.id()).await.unwrap();
    let caller = report(world.origin()).await;
    let mut providers = Vec::new();
    for id in world.running_providers() {
        providers.push((id, report(world.provider(id)).await));
    }
    let mut verdicts = Vec::new();
    for workload in &world.workloads {
        let (name, history) = (workload.operation.name, workload.history.lock());
        // A provider cannot tell a stream that timed out from one whose reader has left.
        let is_hung_stream = matches!(fault, Fault::Handlers(Behaviour::Hangs))
            && !history.contract.items.is_empty();
        let served = providers
            .iter()
            .filter(|_| !is_hung_stream)
            .flat_map(|(id, it)| judge_provider(name, &history, *id, it));
        let all = served.chain(judge_caller(name, path, &history, &caller));
        verdicts.extend(
            all.map(|it| it.map_err(|why| format!("{name}/{}/{fault:?}: {why}", path.name))),
        );
    }
    println!("{}/{fault:?}: {} views of failing work", path.name, verdicts.len());
    // Only some paths let their origin make multicast calls, which a crash of the majority fails.
    assert!(!verdicts.is_empty() || matches!(fault, Fault::MajorityCrash), "nothing has failed");
    verdicts.push(judge_snapshot(&world).await.map_err(|why| format!("{}: {why}", path.name)));
    // The cells check the recovery and the shutdown. These nodes end with the run's process.
    drop(requests);
    verdicts.into_iter().filter_map(Result::err).collect()
}

/// A provider's snapshot shows exactly the stopped providers as down, and a refresh names them.
async fn judge_snapshot(world: &World) -> Result<(), String> {
    let observer = world.provider(world.running_providers()[0]);
    let stale = observer.cluster().refresh_nodes(Duration::from_secs(5)).await;
    let stale = Vec::from_iter(stale.iter().filter_map(|node| provider_id(&node.name)));
    let down = observer.cluster().known_nodes().iter().filter(|node| !node.connected());
    let down = Vec::from_iter(down.filter_map(|node| provider_id(node.name())));

    let stopped = world.stopped_providers();
    if down == stopped && stale == stopped {
        return Ok(());
    }
    Err(format!("{stopped:?} have stopped, but {down:?} are down and {stale:?} are stale"))
}

/// `None` unless the history shows that the work has kept failing.
type Verdict = Option<Result<(), String>>;

fn is_lasting(mut starts: Vec<Duration>, history: &History) -> bool {
    starts.sort_unstable();
    let end = history.requests.last().map_or(Duration::ZERO, |it| it.started);
    starts.len() >= MIN_FAILURES && starts[0] + MIN_FAILING_TIME <= end
}

fn is_unhealthy(work: &WorkReport) -> Result<(), String> {
    match (work.conditions().is_empty(), work.recent.succeeded) {
        (false, 0) => Ok(()),
        (true, _) => Err(format!("{} has no condition: {:?}", work.name, work.recent)),
        (_, successes) => Err(format!("{} has {successes} successes", work.name)),
    }
}

/// If no handler on a provider has completed, its record has a condition and no success.
fn judge_provider(name: &str, history: &History, id: ProviderId, report: &NodeReport) -> Verdict {
    let runs = || history.executions().filter(|it| it.provider == id);
    if runs().any(|it| it.is_complete)
        || !is_lasting(runs().map(|it| it.started).collect(), history)
    {
        return None;
    }
    let work = report.work.iter().filter(|it| belongs_to(it, name));
    let busiest = work.max_by_key(|it| it.recent.finished() + u64::from(it.running));
    let verdict = busiest.map_or_else(|| Err("there is no record".to_owned()), is_unhealthy);
    Some(verdict.map_err(|why| format!("on p{id}, {why}")))
}

/// If all requests have failed, so have the caller's multicast calls. If no handler has completed
/// either, none of its calls has succeeded.
fn judge_caller(name: &str, path: &Path, history: &History, report: &NodeReport) -> Verdict {
    let returned = || history.requests.iter().filter(|it| it.returned.is_some());
    let has_success = returned().any(|it| it.success().is_some_and(|it| it.failures.is_empty()));
    if has_success || !is_lasting(returned().map(|it| it.started).collect(), history) {
        return None;
    }
    let mut work = report.work.iter();
    let is_own = |it: &&WorkReport| it.name.starts_with(&format!("{name}."));
    if let Some(multicast) = work.find(|it| it.kind == WorkKind::Multicast && is_own(it)) {
        // If every node replies to `first()` with an error, the item is not found, which is routine.
        if history.contract.targets == Targets::First && multicast.recent.not_found > 0 {
            return None;
        }
        return Some(is_unhealthy(multicast).map_err(|why| format!("the multicast {why}")));
    }
    // A stream counts when it opens, whatever its items are.
    let is_unary = history.contract.items.is_empty();
    let mut edges = report.outgoing.iter().filter(|it| it.service == name).peekable();
    if edges.peek().is_none() || !is_unary || history.executions().any(|it| it.is_complete) {
        return None;
    }
    let add = |(calls, failures), it: &OutgoingCalls| {
        (calls + it.calls, failures + it.errors + it.failed)
    };
    let (calls, failures) = edges.fold((0, 0), add);
    // A gateway's request for the description of a service counts as a call that succeeds.
    let successes = (calls - failures).saturating_sub(u64::from(path.name == "gateway"));
    Some(if successes == 0 { Ok(()) } else { Err(format!("the caller has {successes} successes")) })
}
