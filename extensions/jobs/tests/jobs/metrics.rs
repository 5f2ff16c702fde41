//! Metrics exported through the `metrics` crate.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use nebula_jobs::admin::JobState;

use crate::fixture::{TestQueue, eventually, shared_server};

/// Counters and gauges, keyed by name and label values.
#[derive(Default)]
struct TestRecorder {
    cells: Mutex<BTreeMap<String, Arc<AtomicU64>>>,
    /// The recorder panics once on each of these metrics, from last to first.
    panics_at: Mutex<Vec<&'static str>>,
}

impl TestRecorder {
    fn cell(&self, key: &Key) -> Arc<AtomicU64> {
        let panics = self.panics_at.lock().unwrap().pop_if(|name| *name == key.name()).is_some();
        assert!(!panics, "intentional recorder panic");
        let words = [key.name()].into_iter().chain(key.labels().map(|label| label.value()));
        Arc::clone(self.cells.lock().unwrap().entry(Vec::from_iter(words).join(" ")).or_default())
    }

    fn get(&self, name: &str) -> Option<u64> {
        Some(self.cells.lock().unwrap().get(name)?.load(Relaxed))
    }
}

impl Recorder for TestRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        self.cell(key);
        Histogram::noop()
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn metrics_count_jobs_and_attempts_when_a_job_fails() {
    let figures = TestRecorder::default();
    let _installed = metrics::set_default_local_recorder(&figures);
    let site = TestQueue::new("shop").await;
    let runner = site.jobs.run().await.unwrap();
    let id = site.add("a").attempts(2).await.unwrap();
    site.runs.next().await.fail("no");
    site.runs.next().await.fail("no");
    site.job_in(id, JobState::Failed).await;
    assert_eq!(figures.get("nebula_jobs_added_total node-1 shop Work step"), Some(1));
    assert_eq!(figures.get("nebula_jobs_attempts_total node-1 shop Work step failed"), Some(2));

    // A runner counts the jobs in the table when it starts.
    runner.deactivate("test").await.unwrap();
    runner.activate("test").await.unwrap();
    let failed = || figures.get("nebula_jobs_stored node-1 shop failed").map(f64::from_bits);
    eventually("the gauge", async || (failed() == Some(1.0)).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn runner_survives_recorder_panics_before_and_after_a_call() {
    let panics_at = Mutex::new(vec!["nebula_jobs_attempts_total", "nebula_jobs_delay_seconds"]);
    let figures = TestRecorder { panics_at, ..TestRecorder::default() };
    let _installed = metrics::set_default_local_recorder(&figures);
    let server = shared_server();
    let site = TestQueue::at(server.database("recorder"), |jobs| jobs.concurrency(1)).await;
    site.add("a").await.unwrap();
    site.add("b").await.unwrap();
    site.jobs.run().await.unwrap();
    site.runs.expect("b").await.succeed();
    assert!(figures.panics_at.lock().unwrap().is_empty());
}
