//! The time that unresponsive job runners cost.

use std::future::pending;

use nebula::Service;
use nebula::testing::Cluster;
use nebula_jobs::JobId;
use nebula_jobs::admin::{Change, Job, JobAdmin, JobCount, JobDetails, JobFilter};
use nebula_jobs::tables::{JobTables, TableReport};
use tokio::time::Instant;

use crate::doctor::check_jobs;

struct FrozenTables;

impl JobTables for FrozenTables {
    async fn tables(&self) -> Vec<TableReport> {
        pending().await
    }
}

/// Replies only to the queries that would fail over to another runner.
struct FrozenRunner;

impl JobAdmin for FrozenRunner {
    async fn counts(&self) -> Result<Vec<JobCount>, String> {
        Ok(Vec::new())
    }

    async fn list(&self, _: JobFilter) -> Result<Vec<Job>, String> {
        Ok(Vec::new())
    }

    async fn show(&self, _: JobId) -> Result<Option<JobDetails>, String> {
        Ok(None)
    }

    async fn change(&self, _: Change, _: Vec<JobId>) -> Result<Vec<JobId>, String> {
        pending().await
    }

    async fn problems(&self) -> Vec<String> {
        pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn frozen_runners_share_one_timeout_and_are_named() {
    let mut cluster = Cluster::new(1);
    for queue in ["mail", "shop"] {
        let node = cluster.node(format!("{queue}-1")).start().await;
        node.serve(FrozenTables).await.unwrap();
        node.serve(Service::new(FrozenRunner).name(format!("nebula.jobs.{queue}"))).await.unwrap();
    }
    let operator = cluster.node("operator").start().await;
    cluster.settle().await;
    let began = Instant::now();
    let findings = check_jobs(&operator).await;
    assert_eq!(began.elapsed().as_secs_f64().round(), 12.0);
    for subject in ["the jobs tables on", "queue `mail` on mail-1", "queue `shop` on shop-1"] {
        assert!(findings.iter().any(|it| it.text.contains(subject)), "{subject}: {findings:#?}");
    }
}
