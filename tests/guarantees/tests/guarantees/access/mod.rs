//! The access policy, for each operation on each path.
//!
//! A compromised node would ignore its own policy, so only the other nodes know that the impostor
//! and the intruder have no grants. All nodes require a policy.

mod fail_closed;
mod features;
mod file_faults;
mod serve_grant;
mod shop;

use std::sync::Arc;
use std::time::Duration;

use nebula::testing::{self, Cluster, ms};
use test_support::{by_profile, isolate};
use tokio::time::sleep;

use self::file_faults::FileFault;
use crate::cells::Cell;
use crate::history::{Completion, History, Outcome, ProviderId, Request, Targets};
use crate::load::offer;
use crate::operations::{OPERATIONS, Operation};
use crate::paths::{PATHS, Path};
use crate::selection::rotate;
use crate::workload::Workload;
use crate::world::{Build, REALM, World, provider_id};

/// The time in which every node has reloaded its policy, and has acted on it.
const RELOAD_TIME: Duration = Duration::from_secs(5);
const IMPOSTOR: ProviderId = 4;
const LATE_PROVIDER: ProviderId = 3;

/// The fault of each node's file, by the node's number.
type Faults<'a> = &'a dyn Fn(usize) -> FileFault;

/// A policy with the same rules for everything.
pub(crate) fn policy(rules: &str) -> String {
    format!(
        "mode = 'deny'\njob_runners = [{rules}]\nbridges = [{rules}]\n\
         [services.'*']\nserve = [{rules}]\ncall = [{rules}]\n\
         [events.'*']\npublish = [{rules}]\nsubscribe = [{rules}]\n"
    )
}

pub(crate) fn grant_all(_realm: &str, _node: &str) -> String {
    policy("'allow *'")
}

#[test]
#[ignore = "slow"]
fn node_without_grants_achieves_nothing_on_any_path() {
    isolate!();
    // These differ from `remote` only in how the caller chooses or reaches a provider.
    let nightly_paths = ["cold", "preferred", "canary", "undeclared"];
    let is_selected = |path: &Path| by_profile(true, !nightly_paths.contains(&path.name), true);
    let paths = PATHS.iter().enumerate().filter(|(_, path)| is_selected(path));
    for (shift, path) in rotate(paths.collect(), 3) {
        on_path(path, async |world| {
            // Each node has another fault, so that the faults need no phases of their own.
            let mixed = |node| FileFault::ALL[(node + shift) % FileFault::ALL.len()];
            check_impostor(world, &mixed).await;
            check_intruder(world, &mixed).await;
            check_late_provider(world).await;
            check_careless_hubs(world).await;
            for effects in run_phase(world, |_, _| policy(""), None).await {
                assert!(
                    effects.providers.is_empty(),
                    "work was done without any grant: {effects:?}"
                );
            }
        });
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_no_fault_of_the_policy_file_opens_any_path() {
    isolate!();
    for path in PATHS {
        on_path(path, async |world| {
            for fault in FileFault::ALL {
                check_intruder(world, &|_| *fault).await;
            }
        });
    }
}

/// Runs the phases, and then checks that all grants restore each operation.
fn on_path(path: &Path, phases: impl AsyncFn(&Arc<World>) + Sync) {
    let path: &'static Path = Box::leak(Box::new(Path { needs_certificates: true, ..*path }));
    replay::run(1, || {
        testing::run(1, async |cluster| {
            let world = start_operations(cluster, path, |_| true).await;
            phases(&world).await;
            for effects in run_phase(&world, grant_all, None).await {
                let has_recovered = !effects.providers.is_empty() && effects.errors.is_empty();
                assert!(has_recovered, "the grants did not restore the operation: {effects:?}");
            }
            world.stop().await;
        })
    });
}

/// Starts the wanted operations of the path, except variants and the one that never leaves its process.
pub(crate) async fn start_operations(
    cluster: Cluster,
    path: &'static Path,
    is_wanted: fn(&&Operation) -> bool,
) -> Arc<World> {
    cluster.everywhere().delay(ms(1));
    let applies = |operation: &&Operation| {
        let cells = format!("{}/{}/*", operation.name, path.name);
        !operation.is_variant
            && operation.name != "private"
            && Cell::applicable().iter().any(|it| it.matches(&cells))
    };
    let workloads =
        Vec::from_iter(OPERATIONS.iter().filter(is_wanted).filter(applies).map(Workload::new));
    let world = World::start(cluster.into(), path, workloads).await;
    for caller in world.callers() {
        (path.prepare)(caller).await;
    }
    world
}

/// One provider has no grants.
async fn check_impostor(world: &Arc<World>, faults: Faults<'_>) {
    let impostor = |realm: &str, node: &str| match provider_id(node) {
        Some(IMPOSTOR) => grant_all(realm, node),
        _ => policy("'deny @p4', 'allow *'"),
    };
    for effects in run_phase(world, impostor, Some(faults)).await {
        let mut reached = effects.providers.iter();
        assert!(reached.all(|it| *it != IMPOSTOR), "the impostor took part: {effects:?}");
        assert!(!effects.providers.is_empty(), "the permitted nodes did nothing: {effects:?}");
    }
}

/// The caller has no grants.
async fn check_intruder(world: &Arc<World>, faults: Faults<'_>) {
    // On the local path, the caller is `p0`. Behind a bridge, the providers see only the bridge.
    let caller = provider_id(world.origin().name());
    let intruder = move |realm: &str, node: &str| match provider_id(node) {
        // Hubs enforce the policy for their leaves.
        None if node.starts_with("hub-") => policy("'allow @p*', 'allow @hub-*'"),
        provider @ Some(_) if realm == REALM && provider != caller => {
            policy(if caller.is_some() { "'deny @p0', 'allow @p*'" } else { "'allow @p*'" })
        }
        _ => grant_all(realm, node),
    };
    assert_intruder_failed(world, run_phase(world, intruder, Some(faults)).await);
}

fn assert_intruder_failed(world: &World, all_effects: Vec<Effects>) {
    let caller = provider_id(world.origin().name());
    for effects in all_effects {
        let mut reached = effects.providers.iter();
        assert!(reached.all(|it| Some(*it) == caller), "the intruder got through: {effects:?}");
        assert!(caller.is_some() || effects.claimed == 0, "a denial looks like work: {effects:?}");
    }
}

/// A provider whose file is late cannot start before it arrives. It must then deny the intruder of
/// the previous phase from its first moment.
async fn check_late_provider(world: &Arc<World>) {
    world.shut_down(LATE_PROVIDER).await;
    let (effects, ()) = tokio::join!(observe(world), world.restart(LATE_PROVIDER, Build::Current));
    assert_intruder_failed(world, effects);
}

/// An intermediary that lets a call pass does not excuse the provider from its own check.
async fn check_careless_hubs(world: &Arc<World>) {
    let careless_hubs = |realm: &str, node: &str| match provider_id(node) {
        Some(_) => policy("'allow @p*', 'allow @hub-*'"),
        None => grant_all(realm, node),
    };
    if world.path.name.ends_with("_leaf") {
        for effects in run_phase(world, careless_hubs, None).await.iter().filter(|it| it.is_call) {
            assert!(effects.providers.is_empty(), "a provider relied on its hub: {effects:?}");
            assert!(effects.claimed == 0, "a denial looks like work: {effects:?}");
        }
    }
}

/// What the requests of one operation did in a phase.
#[derive(Debug)]
struct Effects {
    _cell: String,
    /// Whether the providers see the caller. They get the events of a leaf from its hub.
    is_call: bool,
    /// The providers that ran a handler, or that exchanged an event with the caller.
    providers: Vec<ProviderId>,
    /// The calls whose result does not say that they did not run.
    claimed: usize,
    errors: Vec<String>,
}

/// Lets all nodes load the policy, and then damages their files for the rest of the phase.
async fn run_phase(
    world: &Arc<World>,
    policy: impl Fn(&str, &str) -> String + Send + 'static,
    faults: Option<Faults<'_>>,
) -> Vec<Effects> {
    world.set_policy(policy);
    sleep(RELOAD_TIME).await;
    let Some(fault_of) = faults else { return observe(world).await };

    let (newcomer, _) = world.host(REALM, "member", "newcomer");
    let files = world.policy_files();
    let faults = Vec::from_iter((0..files.len()).map(fault_of));
    println!("{}: {faults:?}", world.path.name);
    let inject = |(node, file)| fault_of(node).inject(file, node);
    let repairs = Vec::from_iter(files.into_iter().enumerate().map(inject));
    if faults.last() != Some(&FileFault::Different) {
        let error = newcomer.start().await.expect_err("a node started without its policy");
        assert!(error.to_string().contains("policy.toml"), "{error}");
    }
    sleep(RELOAD_TIME).await;
    let effects = observe(world).await;
    repairs.into_iter().for_each(|repair| repair());
    effects
}

/// Sends requests of each operation.
async fn observe(world: &Arc<World>) -> Vec<Effects> {
    let firsts = Vec::from_iter(world.workloads.iter().map(|it| it.history.lock().requests.len()));
    offer(world, Duration::from_secs(2), 5.0).await.finish().await;
    sleep(Duration::from_secs(1)).await;
    let effects = |(workload, first): (&Arc<Workload>, usize)| {
        let history = workload.history.lock();
        let requests = &history.requests[first..];
        let outcomes = || requests.iter().map(|it| &it.returned.as_ref().unwrap().1);
        let failures =
            || outcomes().flat_map(|it| it.failures.iter().map(|it| &it.1).chain(&it.error));
        let claimed = outcomes().filter(|it| !says_not_run(it)).count();
        Effects {
            _cell: format!("{}/{}", workload.operation.name, world.path.name),
            is_call: history.contract.cancels_handlers
                && history.contract.targets != Targets::Subscribers,
            providers: requests.iter().flat_map(|it| involved_providers(&history, it)).collect(),
            claimed: if history.contract.completion == Completion::Replied { claimed } else { 0 },
            errors: failures().map(|it| it.message.clone()).take(2).collect(),
        }
    };
    world.workloads.iter().zip(firsts).map(effects).collect()
}

fn involved_providers(history: &History, request: &Request) -> Vec<ProviderId> {
    if history.contract.targets != Targets::Subscribers {
        return request.executions.iter().map(|it| it.provider).collect();
    }
    let publication = history.publications.iter().find(|it| it.request == request.id);
    let subscriptions = history.subscriptions.iter();
    let receivers = subscriptions.filter(|it| it.received.iter().any(|it| it.1 == request.id));
    receivers
        .map(|it| it.subscriber.provider.or(publication.unwrap().publisher.provider).unwrap())
        .collect()
}

/// A multicast says so for each node. A quorum that has failed does not wait for the remaining
/// nodes, so their outcome is unknown.
fn says_not_run(outcome: &Outcome) -> bool {
    if outcome.failures.is_empty() {
        return outcome.error.as_ref().is_some_and(|it| it.executed == Some(false));
    }
    let has = |executed| outcome.failures.iter().any(|it| it.1.executed == Some(executed));
    outcome.receipts.is_empty() && has(false) && !has(true)
}
