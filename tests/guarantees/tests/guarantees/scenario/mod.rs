//! One run: warm-up, load under faults, repair, load on the recovered cluster, and shutdown.

mod runtimes;
mod timetable;
mod waits;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::testing::ms;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

pub(crate) use self::timetable::{ONSET, Timetable, VOLLEY};
use self::waits::{
    converge, has_held_events, is_catching_up, is_idle, until, until_balanced, until_quiescent,
    usage,
};
use crate::cells::{self, Cell};
use crate::checker;
use crate::conditions::{CONDITIONS, Condition, Subject};
use crate::history::{FaultKind, History, PROVIDERS, ProviderId, TIMEOUT};
use crate::load::{InFlight, LOW_RATE, UserMode, offer, take_extras};
use crate::operations::{OPERATIONS, Operation};
use crate::options::{self, DrawnOption};
use crate::paths::Path;
use crate::workload::Workload;
use crate::world::{Platform, World};

const SECOND: Duration = Duration::from_secs(1);
/// The time for what must happen eventually. It exceeds the idle timeout of a connection, and the
/// backoff of a job that has failed throughout a run.
const EVENTUALLY: Duration = Duration::from_secs(70);
/// The longest time between two attempts of a leaf to hand its events to a hub.
const MAX_LEAF_BACKOFF: Duration = Duration::from_secs(30);
/// Of each link, in one direction, unless the scenario is random.
pub(crate) const LATENCY: Duration = ms(1);

#[derive(Clone)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) operations: Vec<&'static Operation>,
    pub(crate) path: &'static Path,
    pub(crate) injections: Vec<Injection>,
    pub(crate) options: Vec<&'static DrawnOption>,
    /// Of each link, in one direction.
    pub(crate) latency: Duration,
    /// Whether a condition needs them. A twin keeps them although it omits that condition.
    pub(crate) has_certificates: bool,
    /// Only a script has one. Otherwise the load adapts to the faults.
    pub(crate) timetable: Option<Timetable>,
    /// A witness omits them if it shows its fault alone, and a draw if they would differ by chance.
    pub(crate) runs_twins: bool,
}

/// A condition, with its time and its victim.
#[derive(Clone)]
pub(crate) struct Injection {
    pub(crate) condition: &'static Condition,
    /// From the start of the load.
    pub(crate) delay: Duration,
    pub(crate) victim: ProviderId,
}

impl Scenario {
    /// The cells must differ only in their operation.
    pub(crate) fn from_cells(cells: &[Cell], seed: u64) -> Self {
        let Cell { path, condition, .. } = cells[0];
        let operations = cells.iter().map(|cell| cell.operation).collect();
        let injections = vec![Injection { condition, delay: Duration::ZERO, victim: 0 }];
        Self::new(operations, path, injections, seed)
    }

    pub(crate) fn new(
        operations: Vec<&'static Operation>,
        path: &'static Path,
        injections: Vec<Injection>,
        seed: u64,
    ) -> Self {
        Self {
            seed,
            operations,
            path,
            has_certificates: injections.iter().any(|it| it.condition.needs_certificates),
            injections,
            options: Vec::new(),
            latency: LATENCY,
            timetable: None,
            runs_twins: true,
        }
    }

    /// Up to three operations on one path, under up to three overlapping conditions, with up to
    /// two options.
    pub(crate) fn random(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let cell = *Cell::applicable().choose(rng).unwrap();
        let mut scenario = Self::from_cells(&[cell], seed);
        for condition in CONDITIONS.sample(rng, 3) {
            let is_new =
                scenario.injections.iter().all(|it| it.condition.subject != condition.subject);
            let is_short = !condition.is_long() && !cell.condition.is_long();
            if is_new && is_short && (Cell { condition, ..cell }).applies() {
                let delay = ms(rng.random_range(0..5000));
                let victim = rng.random_range(0..PROVIDERS);
                scenario.injections.push(Injection { condition, delay, victim });
            }
        }

        let cells = Vec::from_iter(scenario.cells(cell.operation));
        options::draw(&mut scenario.options, rng.random_range(0..=2), &cells, rng);

        let others = OPERATIONS.iter().filter(|it| it.name != cell.operation.name);
        let others = others.filter(|it| it.shares_cluster() && cell.operation.shares_cluster());
        let others = Vec::from_iter(others.filter(|it| scenario.accepts(it)));
        scenario.operations.extend(others.sample(rng, 2));
        scenario.latency = ms(rng.random_range(1..=5));
        scenario
    }

    /// The cells that the scenario combines for this operation.
    pub(crate) fn cells(&self, operation: &'static Operation) -> impl Iterator<Item = Cell> {
        self.injections.iter().map(move |it| Cell {
            operation,
            path: self.path,
            condition: it.condition,
        })
    }

    /// Whether the operation applies to the path and the conditions, and the options apply to it.
    pub(crate) fn accepts(&self, operation: &'static Operation) -> bool {
        let applies = |cell: Cell| cell.applies() && self.options.iter().all(|it| it.applies(cell));
        self.cells(operation).all(applies)
    }

    /// Like [`Cell::matches`], but a fourth part may list options. The conditions or options `a+b`
    /// match a scenario that has both.
    pub(crate) fn matches(&self, operation: &'static Operation, pattern: &str) -> bool {
        let (pattern, options) = cells::split_options(pattern);
        let has_option = |part| self.options.iter().any(|it| cells::part_matches(part, it.name));
        cells::conjuncts(pattern).all(|part| self.cells(operation).any(|it| it.matches(&part)))
            && options.into_iter().all(has_option)
    }

    pub(crate) fn has(&self, subject: Subject) -> bool {
        self.injections.iter().any(|it| it.condition.subject == subject)
    }

    /// Returns the history of each operation. Within [`replay::run`], the seed determines them.
    pub(crate) fn run(&self) -> Vec<History> {
        let mut histories = self.record_on_runtime(&self.injections);
        // A control can only excuse failures, so it is not worth its time if there are none.
        if histories.iter().any(checker::needs_control) {
            let controls = self.record_on_runtime(&[]);
            for (history, control) in histories.iter_mut().zip(controls) {
                history.control = Some(Box::new(control));
            }
        }
        histories
    }

    async fn record(&self, mut platform: Platform, injections: &[Injection]) -> Vec<History> {
        platform.has_certificates = self.has_certificates;
        let workload = |operation| Workload::with_options(operation, self.options.clone());
        let workloads = Vec::from_iter(self.operations.iter().copied().map(workload));
        let before_start = usage(&workloads);
        let world = World::start(platform, self.path, workloads.clone()).await;
        for caller in world.callers() {
            (self.path.prepare)(caller).await;
        }
        converge(&world).await;
        offer(&world, SECOND, LOW_RATE).await.finish().await;
        let before_faults = usage(&workloads);

        match self.timetable {
            Some(timetable) => timetable.follow(&world, injections).await,
            None => self.load_under_faults(&world, injections).await,
        }
        self.recover(&world, injections).await;
        world.await_casts().await;
        world.drop_removed_providers();
        until_quiescent(&workloads, before_faults, |it| &mut it.growth_when_idle).await;
        join_all(world.callers().into_iter().map(|it| (it.workload.operation.audit)(it))).await;
        world.stop().await;
        drop(world);
        until_quiescent(&workloads, before_start, |it| &mut it.growth_when_stopped).await;
        workloads.iter().map(|workload| workload.history.lock().clone()).collect()
    }

    async fn load_under_faults(&self, world: &Arc<World>, injections: &[Injection]) {
        let mut conditions = JoinSet::new();
        let mut changes_of_nodes = Vec::new();
        for Injection { condition, delay, victim } in injections.iter().cloned() {
            let world = world.clone();
            let injection = conditions.spawn(async move {
                sleep(delay).await;
                (condition.inject)(world, victim).await;
            });
            changes_of_nodes.extend((condition.subject == Subject::Nodes).then_some(injection));
        }
        // Avoidance is judged from 10 s after the last fault, and needs its full sample after that.
        let last_start = self.injections.iter().map(|it| it.delay).max().unwrap_or_default();
        let duration = self.injections.iter().map(|it| last_start + it.condition.duration).max();
        let rate = self.injections.iter().map(|it| it.condition.rate).fold(0.0, f64::max);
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
    }

    async fn recover(&self, world: &Arc<World>, injections: &[Injection]) {
        world.record(|history, now| history.repaired = Some(now));
        // The steps of a sweep are too many to check each recovery.
        if world.get() == Some(UserMode::Gone) || self.timetable.is_some_and(|it| it.is_step) {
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
        if self.path.needs_relays && injections.iter().any(|it| it.condition.name == "caller_away")
        {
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
        if world.platform.is_real() {
            let is_done = |it: &Arc<Workload>| checker::has_no_backlog(&it.history.lock());
            until(TIMEOUT, || world.workloads.iter().all(is_done)).await;
        }
        until(TIMEOUT + SECOND, || is_idle(world)).await;
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = Vec::from_iter(self.operations.iter().map(|it| it.name)).join("+");
        let name = |it: &Injection| match it.delay.as_millis() as i64 - ONSET.as_millis() as i64 {
            offset if offset == 0 || self.timetable.is_none() => it.condition.name.to_owned(),
            _ if it.delay.is_zero() => format!("{}@before", it.condition.name),
            offset => format!("{}@{offset}", it.condition.name),
        };
        let conditions = Vec::from_iter(self.injections.iter().map(name)).join("+");
        let prefix = if self.timetable.is_some_and(|it| it.is_step) { "step:" } else { "" };
        write!(f, "{prefix}{operations}/{}/{conditions}", self.path.name)?;

        let options = Vec::from_iter(self.options.iter().map(|it| it.name)).join("+");
        if options.is_empty() { Ok(()) } else { write!(f, "/{options}") }
    }
}
