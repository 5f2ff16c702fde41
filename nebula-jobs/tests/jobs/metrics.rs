//! The figures for the crate `metrics`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use nebula_jobs::admin::JobState;

use crate::site::{Site, eventually};

/// Counters and gauges by their name and the values of their labels.
#[derive(Default)]
struct Figures(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Figures {
    fn cell(&self, key: &Key) -> Arc<AtomicU64> {
        let words = [key.name()].into_iter().chain(key.labels().map(|label| label.value()));
        Arc::clone(self.0.lock().unwrap().entry(Vec::from_iter(words).join(" ")).or_default())
    }

    fn get(&self, name: &str) -> Option<u64> {
        Some(self.0.lock().unwrap().get(name)?.load(Relaxed))
    }
}

impl Recorder for Figures {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(key))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test]
async fn metrics_count_jobs_and_attempts_when_a_job_fails() {
    let figures = Figures::default();
    let _installed = metrics::set_default_local_recorder(&figures);
    let Some(site) = Site::new("shop").await else { return };
    let runner = site.jobs.run().await.unwrap();
    let id = site.add("a").attempts(2).await.unwrap();
    site.runs.next().await.fail("no");
    site.runs.next().await.fail("no");
    site.job_in(id, JobState::Failed).await;
    assert_eq!(figures.get("nebula_jobs_added_total node-1 shop Work step"), Some(1));
    assert_eq!(figures.get("nebula_jobs_attempts_total node-1 shop Work step failed"), Some(2));

    // A runner counts the table when it starts.
    runner.deactivate("test").await.unwrap();
    runner.activate("test").await.unwrap();
    let failed = || figures.get("nebula_jobs_stored node-1 shop failed").map(f64::from_bits);
    eventually("the gauge", async || (failed() == Some(1.0)).then_some(())).await;
}
