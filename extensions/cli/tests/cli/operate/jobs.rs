//! `nebula jobs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nebula_jobs::JobId;
use nebula_jobs::admin::{Change, Job, JobAdmin, JobCount, JobDetails, JobFilter};
use nebula_jobs::tables::{INCOMPLETE_PREFIX, JobTables, TableReport};
use serde_json::{from_value, json};

use crate::common::runner::serve_queue;
use crate::common::{CONTROL_SEQUENCES, TestCluster};
use crate::{assert_output, run, text};

#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_shown_and_changed_through_their_runners() {
    let cluster = TestCluster::start(&format!("cli-jobs-{}", std::process::id())).await;
    let jobs = async |args: &str| {
        run(&cluster, &Vec::from_iter(["jobs"].into_iter().chain(args.split(' ')))).await
    };
    assert_output(&jobs("list").await, 4, "no node runs background jobs");
    serve_queue(&cluster.node, "shop", 1500, CONTROL_SEQUENCES).await;
    assert_output(&jobs("--table").await, 0, "Mail.send  failed  1500");
    for (args, expected) in [("list --limit 2 --table", "--after 2"), ("show 7 --table", "web-7")] {
        let shown = jobs(args).await;
        assert_output(&shown, 0, expected);
        assert!(text(&shown.stdout).contains("Ada") && !shown.stdout.contains(&0x1b), "{shown:?}");
    }

    assert_output(&jobs("delete").await, 2, "required");
    assert_output(&jobs("delete 7 --state failed").await, 2, "cannot be used with");
    assert_output(&jobs("delete 7 --dry-run").await, 0, r#""deleted":[7]"#);
    for (args, expected) in [
        ("delete --state failed --dry-run --table", "1500 jobs would be deleted"),
        ("retry --method Mail.send --dry-run --table", "1500 jobs would be retried"),
        ("hold 7 --dry-run", r#""dry_run":true"#),
    ] {
        assert_output(&jobs(args).await, 0, expected);
    }
    assert_output(&jobs("delete 7 --yes").await, 0, r#"{"deleted":[7]}"#);
    assert_output(&jobs("delete 7 --dry-run").await, 1, "cannot delete 1 job");
    assert_output(&jobs("hold 7 8").await, 1, "cannot hold 1 job (running or not found): 7");
    assert_output(&jobs("show 7").await, 1, "no job 7");

    serve_queue(&cluster.node, "billing", 0, "").await;
    assert_output(&jobs("retry 9").await, 2, "billing, shop");
    assert_output(&jobs("retry --state failed --queue shop --table").await, 0, "1498 jobs retried");
}

/// Job 3 has failed, and blocks job 4.
struct BlockedKey {
    is_database_down: Arc<AtomicBool>,
}

impl JobAdmin for BlockedKey {
    async fn counts(&self) -> Result<Vec<JobCount>, String> {
        if self.is_database_down.load(Ordering::SeqCst) {
            return Err("there is no connection to the database".to_owned());
        }
        let count =
            |state| json!({ "method": "Mail.send", "state": state, "jobs": 1, "late_ms": 0 });
        Ok(from_value(json!([count("failed"), count("blocked")])).unwrap())
    }

    async fn list(&self, filter: JobFilter) -> Result<Vec<Job>, String> {
        let jobs = [(3, "failed"), (4, "blocked")].map(|(id, state)| {
            json!({ "id": id, "method": "Mail.send", "state": state, "priority": "normal", "key": "ada",
                    "attempts": 0, "max_attempts": 3, "added_ms": 0, "due_ms": 0 })
        });
        let mut jobs: Vec<Job> = from_value(json!(jobs)).unwrap();
        jobs.retain(|job| job.id > filter.after && filter.state.is_none_or(|it| it == job.state));
        Ok(jobs)
    }

    async fn show(&self, id: JobId) -> Result<Option<JobDetails>, String> {
        let job = self.list(JobFilter::default()).await?.into_iter().find(|job| job.id == id);
        Ok(from_value(json!({ "job": job, "arguments": "{}", "headers": [], "log": [] })).ok())
    }

    async fn change(&self, _: Change, ids: Vec<JobId>) -> Result<Vec<JobId>, String> {
        Ok(ids)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_reports_why_jobs_do_not_run() {
    let cluster = TestCluster::start(&format!("cli-blocked-{}", std::process::id())).await;
    let is_database_down = Arc::new(AtomicBool::new(false));
    let runner = BlockedKey { is_database_down: Arc::clone(&is_database_down) };
    cluster.node.serve(nebula::Service::new(runner).name("nebula.jobs.shop")).await.unwrap();
    for (args, status, expected) in [
        ("jobs show 4 --table", 0, "blocked by job 3 (failed)"),
        ("jobs show 4", 0, r#""blocked_by":3"#),
        ("jobs retry 4", 1, "job 4 is still blocked by job 3 (failed)"),
        ("jobs retry 3", 0, r#"{"repeated":[3]}"#),
        ("jobs list --method send", 2, "such as `Mail.send`"),
        ("jobs --queue shoq", 4, "`shoq` has no runner; available queues: shop"),
    ] {
        assert_output(&run(&cluster, &Vec::from_iter(args.split(' '))).await, status, expected);
    }
    for expected in ["are blocked: `ada`", "no connection to the database"] {
        let doctor = run(&cluster, &["doctor", "--table"]).await;
        let is_it = |line: &str| line.starts_with("✗ jobs") && line.contains(expected);
        assert!(text(&doctor.stdout).lines().any(is_it), "{doctor:?}");
        assert_eq!(doctor.status.code(), Some(1));
        is_database_down.store(true, Ordering::SeqCst);
    }
}

/// A runner that does not repair the key of job 4, whose predecessor is gone.
struct StrandedKey;

impl JobAdmin for StrandedKey {
    async fn counts(&self) -> Result<Vec<JobCount>, String> {
        let count = json!({ "method": "Mail.send", "state": "blocked", "jobs": 1, "late_ms": 0 });
        Ok(vec![from_value(count).unwrap()])
    }

    async fn list(&self, filter: JobFilter) -> Result<Vec<Job>, String> {
        BlockedKey { is_database_down: Arc::default() }.list(JobFilter { after: 3, ..filter }).await
    }

    async fn show(&self, _: JobId) -> Result<Option<JobDetails>, String> {
        Ok(None)
    }

    async fn change(&self, _: Change, ids: Vec<JobId>) -> Result<Vec<JobId>, String> {
        Ok(ids)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_and_doctor_fail_for_a_key_whose_jobs_are_all_blocked() {
    let cluster = TestCluster::start(&format!("cli-stranded-{}", std::process::id())).await;
    cluster.node.serve(nebula::Service::new(StrandedKey).name("nebula.jobs.shop")).await.unwrap();
    assert_output(&run(&cluster, &["jobs", "retry", "4"]).await, 1, "job 4 is still blocked");
    let doctor = run(&cluster, &["doctor"]).await;
    assert!(text(&doctor.stdout).contains("no longer exists: `ada`"), "{doctor:?}");
    assert_eq!(doctor.status.code(), Some(1));
}

/// A runner with a late job, a failing recurring job and a rejected connection.
#[derive(Default)]
struct Struggling {
    is_paused: AtomicBool,
}

impl JobAdmin for Struggling {
    async fn counts(&self) -> Result<Vec<JobCount>, String> {
        let is_paused = self.is_paused.load(Ordering::SeqCst);
        let counts = json!([
            { "method": "Mail.send", "state": "due", "jobs": 1, "late_ms": 600_000, "is_paused": is_paused },
            { "method": "Report.build", "state": "scheduled", "jobs": 1, "late_ms": 0, "failing": 1 },
        ]);
        Ok(from_value(counts).unwrap())
    }

    async fn list(&self, _: JobFilter) -> Result<Vec<Job>, String> {
        Ok(Vec::new())
    }

    async fn show(&self, _: JobId) -> Result<Option<JobDetails>, String> {
        Ok(None)
    }

    async fn change(&self, change: Change, mut ids: Vec<JobId>) -> Result<Vec<JobId>, String> {
        ids.retain(|id| (change, *id) == (Change::Cancel, 1));
        Ok(ids)
    }

    async fn set_paused(&self, _: String, is_paused: bool) -> Result<bool, String> {
        Ok(self.is_paused.swap(is_paused, Ordering::SeqCst) != is_paused)
    }

    async fn paused(&self) -> Result<Vec<String>, String> {
        Ok(Vec::from_iter(self.is_paused.load(Ordering::SeqCst).then(|| "Mail.send".to_owned())))
    }

    async fn problems(&self) -> Vec<String> {
        vec!["cannot open all database connections".to_owned()]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_late_and_failing_jobs_unless_their_method_is_paused() {
    let cluster = TestCluster::start(&format!("cli-late-{}", std::process::id())).await;
    let cli = async |args: &str| run(&cluster, &Vec::from_iter(args.split(' '))).await;
    let migration = cli("jobs migration").await;
    assert_eq!(text(&migration.stdout).trim_end(), nebula_jobs::migration_sql().trim_end());
    assert_output(&cli("jobs migration --online").await, 0, "\\gexec");

    let runner = nebula::Service::new(Struggling::default()).name("nebula.jobs.shop");
    cluster.node.serve(runner).await.unwrap();
    let doctor = cli("doctor").await;
    for expected in
        ["`Mail.send` has been due for 10 min", "keep failing: Report.build", "cannot open"]
    {
        assert_output(&doctor, 1, expected);
    }
    assert_output(&cli("jobs cancel 1").await, 0, r#"{"cancelled":[1]}"#);
    assert_output(&cli("jobs cancel 2").await, 1, "cannot cancel 1 job");
    assert_output(&cli("jobs pause Mail.send --table").await, 0, "Mail.send is paused");
    assert_output(&cli("jobs pause Mail.sned").await, 0, "warning: no node serves `Mail.sned`");
    assert_output(&cli("jobs --table").await, 0, "paused: Mail.send");
    let doctor = cli("doctor").await;
    assert_output(&doctor, 1, "nebula jobs resume Mail.send");
    assert!(!text(&doctor.stdout).contains("has been due"), "{doctor:?}");
    assert_output(&cli("jobs resume Mail.send").await, 0, r#""changed":true"#);
}

struct Tables(Vec<TableReport>);

impl JobTables for Tables {
    async fn tables(&self) -> Vec<TableReport> {
        self.0.clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_unfinished_migrations_and_tables_without_a_runner() {
    let cluster = TestCluster::start(&format!("cli-tables-{}", std::process::id())).await;
    let table = |queue: &str, location: &str, has_jobs| TableReport {
        queue: Some(queue.into()),
        identity: location.into(),
        location: location.into(),
        has_jobs: Ok(has_jobs),
        migration: None,
    };
    let migration = Some("waiting for process 7".to_owned());
    let tables = Tables(vec![
        TableReport { migration, ..table("shop", "shop.public", true) },
        table("shop", "shop.web", true),
        table("batch", "batch.public", true),
        table("idle", "idle.public", false),
        TableReport {
            migration: Some(format!("{INCOMPLETE_PREFIX}an index is missing")),
            ..table("restored", "restored.public", false)
        },
    ]);
    cluster.node.serve(tables).await.unwrap();
    let runner = nebula::Service::new(BlockedKey { is_database_down: Arc::default() });
    cluster
        .node
        .serve(runner.name("nebula.jobs.shop").metadata("table", "shop.public"))
        .await
        .unwrap();

    let doctor = run(&cluster, &["doctor"]).await;
    let findings: Vec<serde_json::Value> = serde_json::from_slice(&doctor.stdout).unwrap();
    for (text, is_problem) in [
        ("`shop.public` is unfinished: waiting for process 7", Some(false)),
        ("`shop.public` has jobs", None),
        ("`shop.web` has jobs, but no runner", Some(true)),
        ("`batch.public` has jobs, but no runner", Some(false)),
        ("idle.public", None),
        ("`restored.public` may be incomplete: an index is missing", Some(false)),
    ] {
        let finding = findings.iter().find(|it| it["text"].as_str().unwrap().contains(text));
        assert_eq!(
            finding.and_then(|it| it["is_problem"].as_bool()),
            is_problem,
            "{text}: {doctor:?}"
        );
    }
}

/// Replies as late as a node on a busy machine.
struct SlowTables;

impl JobTables for SlowTables {
    async fn tables(&self) -> Vec<TableReport> {
        tokio::time::sleep(Duration::from_millis(2500)).await;
        vec![TableReport {
            queue: None,
            identity: "batch".into(),
            location: "batch.public".into(),
            has_jobs: Ok(true),
            migration: None,
        }]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_waits_for_a_slow_report_of_tables() {
    let cluster = TestCluster::start(&format!("cli-slow-tables-{}", std::process::id())).await;
    cluster.node.serve(SlowTables).await.unwrap();
    let doctor = run(&cluster, &["doctor"]).await;
    assert!(text(&doctor.stdout).contains("`batch.public` has jobs, but no runner"), "{doctor:?}");
}

struct BrokenTables;

impl JobTables for BrokenTables {
    async fn tables(&self) -> Vec<TableReport> {
        panic!("no tables")
    }
}

/// Cannot report its paused methods or its errors.
struct BrokenRunner;

impl JobAdmin for BrokenRunner {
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
        Ok(Vec::new())
    }

    async fn paused(&self) -> Result<Vec<String>, String> {
        Err("the connection was reset".to_owned())
    }

    async fn problems(&self) -> Vec<String> {
        panic!("no problems")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_queries_about_jobs_are_reported() {
    let cluster = TestCluster::start(&format!("cli-unknown-{}", std::process::id())).await;
    cluster.node.serve(BrokenTables).await.unwrap();
    cluster.node.serve(nebula::Service::new(BrokenRunner).name("nebula.jobs.shop")).await.unwrap();
    let paused = "cannot read the paused methods of queue `shop`";
    assert_output(&run(&cluster, &["jobs"]).await, 0, paused);
    let doctor = run(&cluster, &["doctor"]).await;
    for expected in
        ["check the jobs tables on db-1", "check the runners of queue `shop` on db-1", paused]
    {
        assert!(text(&doctor.stdout).contains(expected), "{expected}: {doctor:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn permanently_failed_jobs_degrade_the_verdict() {
    let cluster = TestCluster::start(&format!("cli-dead-{}", std::process::id())).await;
    serve_queue(&cluster.node, "shop", 2, "").await;
    let doctor = run(&cluster, &["doctor", "--table"]).await;
    assert_output(&doctor, 0, "2 jobs in queue `shop` failed permanently");
    assert!(text(&doctor.stdout).starts_with("degraded"), "{doctor:?}");
}
