//! Drops each public future after each of its first polls, and checks what its documentation says
//! about that. [`World::close`] then checks that no task is left.

mod calls;
mod events;
mod fleet;
mod jobs;
mod lifecycle;
mod locks;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::future::LocalBoxFuture;
use test_support::by_profile;
use tokio::time::timeout;

use crate::table::Row;
use crate::world::{SECOND, World};

type Case = Row<Cut, ()>;

const TABLES: [fn() -> Vec<Case>; 6] =
    [calls::rows, events::rows, fleet::rows, jobs::rows, lifecycle::rows, locks::rows];

/// The point at which futures are dropped.
#[derive(Clone)]
struct Cut {
    /// 1 is right after the first poll, 2 when the future is woken, 3 after the second poll, and so
    /// on. At an even step, the result may be ready and never be taken.
    step: u32,
    /// Whether a future was still pending at this step.
    was_reached: Arc<AtomicBool>,
}

impl Cut {
    /// Polls a future up to the step, or for 10 s, and drops it. Returns its output if it has one.
    fn run<'a, T: 'a>(
        &'a self,
        future: impl IntoFuture<Output = T> + 'a,
    ) -> LocalBoxFuture<'a, Option<T>> {
        self.run_boxed(Box::pin(future.into_future()))
    }

    fn run_boxed<'a, T: 'a>(
        &'a self,
        mut future: LocalBoxFuture<'a, T>,
    ) -> LocalBoxFuture<'a, Option<T>> {
        let mut polls = 0;
        let cut = poll_fn(move |task| {
            if 2 * polls < self.step {
                polls += 1;
                if let Poll::Ready(output) = future.as_mut().poll(task) {
                    return Poll::Ready(Some(output));
                }
                if 2 * polls <= self.step {
                    return Poll::Pending;
                }
            }
            self.was_reached.store(true, Ordering::Relaxed);
            Poll::Ready(None)
        });
        Box::pin(async { timeout(10 * SECOND, cut).await.ok().flatten() })
    }

    /// Gets the next item of a stream, after dropping a first attempt.
    async fn next<T>(&self, mut next: impl AsyncFnMut() -> T) -> T {
        match self.run(next()).await {
            Some(item) => item,
            None => next().await,
        }
    }
}

fn row(
    items: &'static str,
    test: impl AsyncFn(&mut World, Cut) + Copy + Send + Sync + 'static,
) -> Case {
    Row::new(items, test)
}

pub(crate) fn covered() -> Vec<&'static str> {
    TABLES.iter().flat_map(|rows| rows()).flat_map(|row| row.items.split_whitespace()).collect()
}

fn check(rows: Vec<Case>) {
    let mut failures = Vec::new();
    for row in rows {
        for step in 1..=by_profile(4, 6, 100) {
            let cut = Cut { step, was_reached: Arc::default() };
            if let Err(error) = row.run(cut.clone()) {
                failures.push(format!("{}, dropped at step {step}: {error}", row.items));
                break;
            }
            if !cut.was_reached.load(Ordering::Relaxed) {
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn dropped_call_leaves_no_handler_and_dropped_read_loses_no_item() {
    check(calls::rows());
}

#[test]
fn dropped_future_leaves_events_and_shared_state_consistent() {
    check(events::rows());
}

#[test]
fn dropped_future_leaves_the_job_queue_usable() {
    check(jobs::rows());
}

#[test]
fn dropped_start_or_stop_is_completed_or_undone() {
    check(lifecycle::rows());
}

#[test]
fn dropped_future_leaves_no_lock_and_no_half_started_voter() {
    check(locks::rows());
}

#[test]
fn dropped_fleet_call_is_cancelled_on_the_hub_and_the_leaf() {
    check(fleet::rows());
}
