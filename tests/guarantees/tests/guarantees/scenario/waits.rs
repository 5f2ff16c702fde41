//! What a run waits for between its phases.

use std::alloc::System;
use std::sync::Arc;
use std::time::Duration;

use nebula::testing::ms;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::{EVENTUALLY, SECOND};
use crate::checker;
use crate::history::{History, PROPAGATION_TIME, TIMEOUT, Usage};
use crate::load::{LOW_RATE, offer_from};
use crate::workload::{Caller, Workload};
use crate::world::World;

/// Counts for the whole process, so each test that runs scenarios starts with `isolate!()`.
#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Whether no handler is running for the user.
pub(super) fn is_idle(world: &World) -> bool {
    world.workloads.iter().all(|workload| {
        let history = workload.history.lock();
        history.executions().all(|it| it.ended.is_some())
    })
}

/// Whether handlers are working off a backlog from the outage, behind which a new request would wait.
pub(super) fn is_catching_up(world: &World) -> bool {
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
pub(super) fn has_held_events(world: &World) -> bool {
    world.workloads.iter().any(|workload| {
        let history = workload.history.lock();
        let received = history.subscriptions.iter().flat_map(|it| &it.received);
        (history.publications.iter())
            .filter(|it| it.publisher.provider.is_some() && Some(it.at) >= history.repaired)
            .any(|it| !received.clone().any(|(_, id)| *id == it.request))
    })
}

/// Continues the load of each operation that still avoids a repaired provider.
pub(super) async fn until_balanced(world: &Arc<World>) {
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
pub(super) async fn converge(world: &World) {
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
pub(super) async fn until_quiescent(
    workloads: &[Arc<Workload>],
    baseline: Usage,
    growth: fn(&mut History) -> &mut Usage,
) {
    let is_quiescent = || {
        let now = usage(workloads);
        let tasks = now.tasks - baseline.tasks;
        let heap_bytes = (now.heap_bytes - baseline.heap_bytes) / workloads.len() as isize;
        // Other threads allocate while the heap is measured.
        for mut history in workloads.iter().map(|it| it.history.lock()) {
            if !history.setting.is_real_time {
                *growth(&mut history) = Usage { tasks, heap_bytes };
            }
        }
        workloads.iter().all(|workload| checker::is_quiescent(&workload.history.lock()))
    };
    until(EVENTUALLY, is_quiescent).await;
}

/// Waits at most `limit`. The checker reports what has not happened by then.
pub(super) async fn until(limit: Duration, mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() && started.elapsed() < limit {
        sleep(ms(250).max(started.elapsed() / 8)).await;
    }
}

/// The tasks and the heap of the process, without the histories.
pub(super) fn usage(workloads: &[Arc<Workload>]) -> Usage {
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
