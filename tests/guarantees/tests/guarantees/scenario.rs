//! One run: warm-up, load under faults, repair, load on the recovered cluster, and shutdown.

use std::alloc::System;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::testing::{self, Cluster, ms};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::cells::Cell;
use crate::checker;
use crate::conditions::{CONDITIONS, Condition, Subject};
use crate::history::{FaultKind, History, PROPAGATION_TIME, PROVIDERS, ProviderId, TIMEOUT, Usage};
use crate::load::{InFlight, LOW_RATE, UserMode, offer, offer_from, take_extras};
use crate::operations::{OPERATIONS, Operation};
use crate::paths::Path;
use crate::workload::{Caller, Workload};
use crate::world::World;

/// Counts for the whole process, so each test that runs scenarios starts with `isolate!()`.
#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const SECOND: Duration = Duration::from_secs(1);
/// The time for what must happen eventually. It exceeds the idle timeout of a connection, and the
/// backoff of a job that has failed throughout a run.
const EVENTUALLY: Duration = Duration::from_secs(70);
/// The longest time between two attempts of a leaf to hand its events to a hub.
const MAX_LEAF_BACKOFF: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) operations: Vec<&'static Operation>,
    pub(crate) path: &'static Path,
    pub(crate) steps: Vec<Step>,
    /// Of each link, in one direction.
    latency: Duration,
}

#[derive(Clone)]
pub(crate) struct Step {
    pub(crate) condition: &'static Condition,
    delay: Duration,
    victim: ProviderId,
}

impl Scenario {
    /// The cells must differ only in their operation.
    pub(crate) fn from_cells(cells: &[Cell], seed: u64) -> Self {
        let Cell { path, condition, .. } = cells[0];
        let operations = cells.iter().map(|cell| cell.operation).collect();
        let steps = vec![Step { condition, delay: Duration::ZERO, victim: 0 }];
        Self { seed, operations, path, steps, latency: ms(1) }
    }

    /// Up to three operations on one path, under up to three overlapping conditions.
    pub(crate) fn random(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let cell = *Cell::applicable().choose(rng).unwrap();
        let mut scenario = Self::from_cells(&[cell], seed);
        for condition in CONDITIONS.sample(rng, 3) {
            let is_new = scenario.steps.iter().all(|it| it.condition.subject != condition.subject);
            let is_short = !condition.is_long() && !cell.condition.is_long();
            if is_new && is_short && (Cell { condition, ..cell }).applies() {
                let delay = ms(rng.random_range(0..5000));
                let victim = rng.random_range(0..PROVIDERS);
                scenario.steps.push(Step { condition, delay, victim });
            }
        }
        let others = OPERATIONS.iter().filter(|it| it.name != cell.operation.name);
        let others = Vec::from_iter(others.filter(|it| scenario.cells(it).all(Cell::applies)));
        scenario.operations.extend(others.sample(rng, 2));
        scenario.latency = ms(rng.random_range(1..=5));
        scenario
    }

    /// The cells that the scenario combines for this operation.
    pub(crate) fn cells(&self, operation: &'static Operation) -> impl Iterator<Item = Cell> {
        self.steps.iter().map(move |it| Cell {
            operation,
            path: self.path,
            condition: it.condition,
        })
    }

    /// Returns the history of each operation. Within [`replay::run`], the seed determines them.
    pub(crate) fn run(&self) -> Vec<History> {
        let mut histories = testing::run(self.seed, async |it| self.record(it, &self.steps).await);
        // A control can only excuse failures, so it is not worth its time if there are none.
        if histories.iter().any(checker::needs_control) {
            let controls = testing::run(self.seed, async |it| self.record(it, &[]).await);
            for (history, control) in histories.iter_mut().zip(controls) {
                history.control = Some(Box::new(control));
            }
        }
        histories
    }

    async fn record(&self, cluster: Cluster, steps: &[Step]) -> Vec<History> {
        cluster.everywhere().delay(self.latency);
        let workloads = Vec::from_iter(self.operations.iter().copied().map(Workload::new));
        let before_start = usage(&workloads);
        let world = World::start(cluster, self.path, workloads.clone()).await;
        for caller in world.callers() {
            (self.path.prepare)(caller).await;
        }
        converge(&world).await;
        offer(&world, SECOND, LOW_RATE).await.finish().await;
        let before_faults = usage(&workloads);

        self.load_under_faults(&world, steps).await;
        world.drop_removed_providers();
        until_quiescent(&workloads, before_faults, |it| &mut it.growth_when_idle).await;
        world.stop().await;
        drop(world);
        until_quiescent(&workloads, before_start, |it| &mut it.growth_when_stopped).await;
        workloads.iter().map(|workload| workload.history.lock().clone()).collect()
    }

    async fn load_under_faults(&self, world: &Arc<World>, steps: &[Step]) {
        let mut conditions = JoinSet::new();
        let mut changes_of_nodes = Vec::new();
        for Step { condition, delay, victim } in steps.iter().cloned() {
            let world = world.clone();
            let injection = conditions.spawn(async move {
                sleep(delay).await;
                (condition.inject)(world, victim).await;
            });
            changes_of_nodes.extend((condition.subject == Subject::Nodes).then_some(injection));
        }
        // Avoidance is judged from 10 s after the last fault, and needs its full sample after that.
        let last_start = self.steps.iter().map(|step| step.delay).max().unwrap_or_default();
        let duration = self.steps.iter().map(|step| last_start + step.condition.duration).max();
        let rate = self.steps.iter().map(|step| step.condition.rate).fold(0.0, f64::max);
        let mut load = vec![offer(world, duration.unwrap_or_default(), rate).await];
        // A sequence of changes takes as long as the nodes need for it.
        let planned_end = Instant::now();
        while !changes_of_nodes.iter().all(AbortHandle::is_finished) {
            assert!(planned_end.elapsed() < EVENTUALLY, "a change of the nodes never ends");
            load.push(offer(world, SECOND, rate).await);
        }
        load.push(take_extras(world));
        join_all(load.into_iter().map(InFlight::finish)).await;
        // An early repair would rescue the background work that went to a bad provider.
        until(TIMEOUT + SECOND, || is_idle(world)).await;
        conditions.shutdown().await;

        world.record(|history, now| history.repaired = Some(now));
        if world.get() == Some(UserMode::Gone) {
            return world.repair().await;
        }
        world.set(UserMode::Attentive);
        let (requests, ()) = tokio::join!(offer(world, SECOND, LOW_RATE), world.repair());
        requests.finish().await;
        let faults = world.workloads[0].history.lock().faults.clone();
        if faults.iter().any(|it| !matches!(it.kind, FaultKind::BadHandlers | FaultKind::Neighbour))
        {
            converge(world).await;
        }
        // The first dial of a node tries the direct path before a relay, and the control has made
        // its dials long ago.
        if self.path.needs_relays && steps.iter().any(|it| it.condition.name == "caller_away") {
            offer(world, SECOND, LOW_RATE).await.finish().await;
        }
        if self.path.has_leaf_providers && faults.iter().any(|it| it.providers.len() == PROVIDERS) {
            until(MAX_LEAF_BACKOFF, || !has_held_events(world)).await;
        }
        until(TIMEOUT, || !is_catching_up(world)).await;
        world.record(|history, now| history.recovered = Some(now));
        offer(world, SECOND, LOW_RATE).await.finish().await;
        until_balanced(world).await;
        sleep(ms(200)).await;
        until(TIMEOUT + SECOND, || is_idle(world)).await;
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = Vec::from_iter(self.operations.iter().map(|it| it.name)).join("+");
        let conditions = Vec::from_iter(self.steps.iter().map(|it| it.condition.name)).join("+");
        write!(f, "{operations}/{}/{conditions}", self.path.name)
    }
}

/// Whether no handler is running for the user.
fn is_idle(world: &World) -> bool {
    world.workloads.iter().all(|workload| {
        let history = workload.history.lock();
        history.executions().all(|it| it.ended.is_some())
    })
}

/// Whether handlers are working off a backlog from the outage, behind which a new request would wait.
fn is_catching_up(world: &World) -> bool {
    world.workloads.iter().any(|workload| {
        workload.history.lock().requests.iter().any(|request| {
            request.executions.first().is_some_and(|first| {
                first.started > request.started + TIMEOUT
                    && workload.now() < first.started + SECOND / 4
            })
        })
    })
}

/// Whether an event that was published after the repair has not arrived. Leaves hold their events
/// while the only subscriber is away.
fn has_held_events(world: &World) -> bool {
    world.workloads.iter().any(|workload| {
        let history = workload.history.lock();
        let received = history.subscriptions.iter().flat_map(|it| &it.received);
        (history.publications.iter())
            .filter(|it| it.publisher.provider.is_some() && Some(it.at) >= history.repaired)
            .any(|it| !received.clone().any(|(_, id)| *id == it.request))
    })
}

/// Continues the load of each operation that still avoids a repaired provider.
async fn until_balanced(world: &Arc<World>) {
    let started = Instant::now();
    while started.elapsed() < EVENTUALLY {
        let is_uneven =
            |it: &Caller| checker::shunned_provider(&it.workload.history.lock()).is_some();
        let uneven = Vec::from_iter(world.callers().into_iter().filter(is_uneven));
        if uneven.is_empty() {
            break;
        }
        offer_from(uneven, SECOND, LOW_RATE).await.finish().await;
    }
}

/// Waits until the membership has been correct for the propagation time.
async fn converge(world: &World) {
    let mut since = Instant::now();
    let is_stable = || {
        if !world.has_converged() {
            since = Instant::now();
        }
        since.elapsed() >= PROPAGATION_TIME
    };
    until(EVENTUALLY, is_stable).await;
    if !world.has_converged() {
        let listed =
            Vec::from_iter(world.origin().nodes().connected().map(|it| it.name().to_owned()));
        world.record(|history, _| history.diverged = Some(listed.join(", ")));
    }
}

/// Records the growth since `baseline`, until no rule waits for anything.
async fn until_quiescent(
    workloads: &[Arc<Workload>],
    baseline: Usage,
    growth: fn(&mut History) -> &mut Usage,
) {
    let is_quiescent = || {
        let now = usage(workloads);
        let tasks = now.tasks - baseline.tasks;
        let heap_bytes = (now.heap_bytes - baseline.heap_bytes) / workloads.len() as isize;
        for workload in workloads {
            *growth(&mut workload.history.lock()) = Usage { tasks, heap_bytes };
        }
        workloads.iter().all(|workload| checker::is_quiescent(&workload.history.lock()))
    };
    until(EVENTUALLY, is_quiescent).await;
}

/// Waits at most `limit`. The checker reports what has not happened by then.
async fn until(limit: Duration, mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() && started.elapsed() < limit {
        sleep(ms(250).max(started.elapsed() / 8)).await;
    }
}

/// The tasks and the heap of the process, without the histories.
fn usage(workloads: &[Arc<Workload>]) -> Usage {
    let heap =
        || HEAP.stats().bytes_allocated.wrapping_sub(HEAP.stats().bytes_deallocated) as isize;
    let mut history_bytes = 0;
    for workload in workloads {
        // Replacing a history by its clone makes its size known.
        let mut history = workload.history.lock();
        let before = heap();
        let clone = history.clone();
        history_bytes += heap() - before;
        *history = clone;
    }
    let tasks = Handle::current().metrics().num_alive_tasks() as isize;
    Usage { tasks, heap_bytes: heap() - history_bytes }
}
