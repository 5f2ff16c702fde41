//! One run of a workload: its resources, its load, and the comparison of two runs.

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Barrier, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::workload::{Call, Class, Part, Workload};

pub(super) struct Run {
    workload: Workload,
    calls: Vec<Call>,
    started_at: Instant,
    pool: Semaphore,
    lock: Semaphore,
    /// When the worker will have done all the work that it was sent.
    worker_idle: Mutex<Instant>,
    barriers: Mutex<HashMap<(usize, usize), Arc<Barrier>>>,
}

impl Run {
    pub(super) fn new(workload: &Workload) -> Self {
        Self {
            workload: workload.clone(),
            calls: workload.calls(),
            started_at: Instant::now(),
            pool: Semaphore::new(workload.pool),
            lock: Semaphore::new(1),
            worker_idle: Mutex::new(Instant::now()),
            barriers: Mutex::default(),
        }
    }

    pub(super) fn class(&self, call: usize) -> &Class {
        &self.workload.classes[self.calls[call].class]
    }

    /// The innermost handler of a call.
    pub(super) async fn handle(&self, call: usize) {
        let Call { class, number, time, .. } = self.calls[call];
        let elapsed = || self.started_at.elapsed().as_secs_f64();
        if self.workload.stall.contains(&elapsed()) {
            sleep_until(self.started_at + Duration::from_secs_f64(self.workload.stall.end)).await;
        }
        match self.class(call).part {
            Part::Inline => {}
            Part::Sleep => sleep(time).await,
            Part::Pool => hold(&self.pool, time).await,
            Part::Lock => hold(&self.lock, time).await,
            Part::Worker => sleep_until(self.send_to_worker(time)).await,
            Part::Hang => pending().await,
            Part::Rendezvous(size) => _ = self.barrier((class, number / size), size).wait().await,
            Part::LongPoll => {
                let period = self.class(call).time;
                sleep(Duration::from_secs_f64(period - elapsed() % period)).await;
            }
        }
    }

    fn send_to_worker(&self, time: Duration) -> Instant {
        let mut idle = self.worker_idle.lock().unwrap();
        *idle = Instant::now().max(*idle) + time;
        *idle
    }

    fn barrier(&self, id: (usize, usize), size: usize) -> Arc<Barrier> {
        let mut barriers = self.barriers.lock().unwrap();
        barriers.entry(id).or_insert_with(|| Arc::new(Barrier::new(size))).clone()
    }

    /// Makes each call with `send`, which gets its index and timeout. Returns which succeeded.
    pub(super) async fn offer<F>(&self, send: impl Fn(usize, Duration) -> F) -> Vec<bool>
    where
        F: Future<Output = bool> + Send + 'static,
    {
        let mut tasks = Vec::new();
        for (index, call) in self.calls.iter().enumerate() {
            sleep_until(self.started_at + call.at).await;
            let short = Duration::from_secs_f64(self.class(index).timeout);
            let (outer, inner) =
                if self.class(index).cancels { (short, short * 5) } else { (short * 5, short) };
            tasks.push(tokio::spawn(timeout(outer, send(index, inner))));
        }
        let mut results = Vec::new();
        for task in tasks {
            results.push(task.await.unwrap() == Ok(true));
        }
        results
    }
}

async fn hold(resource: &Semaphore, time: Duration) {
    let _permit = resource.acquire().await;
    sleep(time).await;
}

pub(super) fn successes(results: &[bool]) -> usize {
    results.iter().filter(|is_ok| **is_ok).count()
}

/// Describes the harm that protection did, given the results with it `on` and `off`.
pub(super) fn harm(workload: &Workload, on: &[bool], off: &[bool]) -> Option<String> {
    let total_on = successes(on);
    let total_off = successes(off);
    if total_on * 100 < total_off * 97 {
        return Some(format!("{total_on} calls succeeded with protection, {total_off} without"));
    }
    let calls = workload.calls();
    let is_healthy = |call: &usize| {
        off[*call] && !workload.is_saturated(workload.classes[calls[*call].class].part)
    };
    let healthy = Vec::from_iter((0..calls.len()).filter(is_healthy).map(|call| on[call]));
    let kept = successes(&healthy);
    let all = healthy.len();
    (total_on <= total_off && kept * 100 < all * 97)
        .then(|| format!("{kept} of {all} healthy calls succeeded, and goodput was no higher"))
}
