//! Callers that call a service continuously while it is changed.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::call::Executed;
use nebula::prelude::*;
use nebula::{CallError, Context};
use tokio::time::sleep;

use crate::services::misuse::faulty_plugins::SharedRecords;

/// The header that identifies a call.
pub(crate) const CALL: &str = "call";

/// The duration of a job.
const JOB_DURATION: Duration = Duration::from_millis(30);

/// The pause of a caller between two calls. It is shorter than a job, so that one of two callers
/// has to wait.
const CALL_INTERVAL: Duration = Duration::from_millis(20);

#[service(global)]
pub(crate) trait Jobs {
    #[api(idempotent)]
    async fn add(&self, left: f64, right: f64) -> f64;
    /// Runs one job at a time.
    #[api(max_concurrent = 1)]
    async fn job(&self, cx: &Context);
}

pub(crate) struct Worker(pub(crate) SharedRecords);

impl Jobs for Worker {
    async fn add(&self, left: f64, right: f64) -> f64 {
        left + right
    }

    async fn job(&self, _: &Context) {
        self.0.note();
        sleep(JOB_DURATION).await;
    }
}

/// Calls until it is stopped, and counts the successful calls.
pub(crate) async fn call(
    who: &str,
    jobs: &JobsClient,
    world: &SharedRecords,
    ends: &AtomicBool,
    served: &AtomicU32,
) {
    for number in 0.. {
        if ends.load(SeqCst) {
            return;
        }
        let (name, since) = (format!("{who} {number}"), world.note());
        let ended = jobs.job().header(CALL, &name).timeout(40 * JOB_DURATION).await;
        check_call(world, &name, since, ended, served);
        sleep(CALL_INTERVAL).await;
    }
}

/// Checks that a call saw a consistent plugin chain: exactly the service's plugins at some instant
/// during the call, or no plugins if the call was rejected.
fn check_call(
    world: &SharedRecords,
    name: &str,
    since: usize,
    ended: Result<(), CallError>,
    served: &AtomicU32,
) {
    let mut seen = world.seen();
    let passed = seen.calls.remove(name).unwrap_or_default();
    match ended {
        Ok(()) if seen.lists[since..].contains(&passed) => {
            served.fetch_add(1, SeqCst);
        }
        Err(error) if error.executed() == Executed::No && passed.is_empty() => {}
        ended => {
            let there = seen.lists[since..].to_vec();
            let wrong = format!("{name} ended {ended:?}: passed {passed:?} of {there:?}");
            seen.wrong.push(wrong);
        }
    }
}
