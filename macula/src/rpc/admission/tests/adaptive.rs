//! An adaptive gate with real tasks. The simulation covers the limiter's decisions.

use std::assert_matches;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use super::*;
use crate::rpc::{CallControl, DeadlineBudget};

const TIMEOUT: Duration = Duration::from_secs(1);

/// Loads method 1 at twice the capacity of its pool. Unfinished calls keep running in the returned
/// set.
async fn overload(gate: &Arc<Gate>) -> JoinSet<()> {
    let pool = Arc::new(Semaphore::new(4));
    let mut calls = JoinSet::new();
    for _ in 0..3000 {
        let gate = Arc::clone(gate);
        let pool = Arc::clone(&pool);
        let deadline = Instant::now() + TIMEOUT;
        let call = async move {
            let admission = gate.admit(|| (Flow { method: 1, ..Flow::default() }, TIMEOUT));
            let Ok(mut permit) = admission.final_decision().await else { return };
            permit.observe(1, &CallControl::new(DeadlineBudget::fixed(deadline)));
            let _connection = pool.acquire().await;
            sleep(Duration::from_millis(40)).await;
            permit.complete();
        };
        calls.spawn(timeout_at(deadline, call).map(drop));
        sleep(Duration::from_millis(5)).await;
    }
    calls
}

#[tokio::test(start_paused = true)]
async fn only_the_overloaded_method_is_limited_and_cancelled_calls_leak_nothing() {
    let gate = Gate::adaptive(1024, 1024);
    let mut calls = overload(&gate).await;
    assert!(gate.adaptive_limit(1).is_some_and(|limit| limit < 16) && gate.is_congested());
    assert_eq!(gate.adaptive_limit(2), None);
    assert!(gate.queued() > 0);
    calls.shutdown().await;
    assert_eq!((gate.running(), gate.queued()), (0, 0));
    sleep(10 * TIMEOUT).await;
    let call = gate.admit(|| (Flow { method: 1, ..Flow::default() }, TIMEOUT));
    assert_matches!(call, Admission::Admitted(_));
    assert_eq!(gate.adaptive_limit(1), None, "the limit must be removed after the overload");
}

#[tokio::test(start_paused = true)]
async fn static_gate_sets_no_limit() {
    let gate = Gate::adaptive(1024, 1024);
    gate.make_static();
    let _calls = overload(&gate).await;
    assert_eq!(gate.adaptive_limit(1), None);
}
