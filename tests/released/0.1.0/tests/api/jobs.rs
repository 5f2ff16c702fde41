//! Stored jobs. Only the last test needs Postgres.

use std::time::{Duration, UNIX_EPOCH};

use nebula::Node;
use nebula::testing::TestRealm;
use nebula_jobs::admin::{self, Change, JobDetails, JobFilter, JobState};
use nebula_jobs::{AddJob, AddRecurring, JobId, Jobs, JobsBuilder, JobsError, Priority};
use released_be3309f1::postgres::Postgres;
use released_be3309f1::{CENTURY, CartClient, Carts, MailClient, Office, SECOND, letter, until};
use tokio_postgres::NoTls;

#[test]
fn states_keep_their_words() {
    for word in ["due", "running", "scheduled", "retrying", "blocked", "held", "failed"] {
        let state: JobState = word.parse().unwrap();
        assert!(JobState::ALL.contains(&state) && state.as_str() == word);
        assert!(state.to_string() == word && serde_json::json!(state) == word);
    }
    assert_eq!(Priority::default(), Priority::Normal);
    let first = JobFilter { state: None, method: None, key: None, after: 0, limit: 100 };
    assert_eq!(JobFilter::default(), first);
}

#[tokio::test]
async fn queue_refuses_wrong_options_and_a_missing_database() {
    let node = TestRealm::new().node("web").start().await.unwrap();
    // No server has its socket in this folder.
    let empty = tempfile::tempdir().unwrap();
    let url = format!("host='{}' user=shop", empty.path().display());
    let connect = || -> JobsBuilder { Jobs::connect(&node, &url) };
    for wrong in
        [connect().concurrency(0), connect().name("no name"), connect().first_pause(Duration::ZERO)]
    {
        assert!(matches!(wrong.await, Err(JobsError::Invalid(_))));
    }
    let missing = connect().await.unwrap_err();
    assert!(matches!(missing, JobsError::Unreachable(_)), "{missing}");
    let _ = nebula::Error::from(missing);
    assert!(admin::queues(&node).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_stored_run_and_operated() {
    let postgres = Postgres::start();
    let (realm, office, carts) = (TestRealm::new(), Office::default(), Carts::default());
    let node = realm.node("runner").serve(office.clone()).serve(carts.service());
    let node = node.start().await.unwrap();
    let jobs = Jobs::connect(&node, postgres.url()).tls(NoTls).concurrency(1);
    let jobs = jobs.first_pause(SECOND / 100).poll_interval(SECOND / 10).give_up_after(CENTURY);
    let jobs: Jobs = jobs.await.unwrap();
    assert_eq!(jobs.name(), "shop");

    jobs_wait_for_a_runner(&node, &jobs, &postgres).await;
    let runner = jobs.run().await.unwrap();
    assert!(matches!(jobs.run().await, Err(JobsError::Runner(_))));
    office.log.wait_for("low").await;
    assert_eq!(office.log.lines(), ["high of acme", "committed", "low"]);

    jobs.add(CartClient::new(&node).key("ada").remind()).after(SECOND / 10).await.unwrap();
    carts.log.wait_for("ada is reminded").await;
    recurring_job_is_stored_once(&node, &jobs, &office).await;
    let tool = realm.node("tool").start().await.unwrap();
    failed_job_blocks_its_key(&tool, &postgres, &office).await;
    runner.stop().await.unwrap();

    postgres.sql("insert into nebula_jobs_format (version, needs) values (1000, 1000)");
    let later = Jobs::connect(&node, postgres.url()).await;
    assert_eq!(later.unwrap_err(), JobsError::LaterFormat(1000));
}

async fn jobs_wait_for_a_runner(node: &Node, jobs: &Jobs, postgres: &Postgres) {
    let mail = MailClient::new(node);
    let send = |to: &str| mail.send(to.into(), letter());
    let low: AddJob<'_> = jobs.add(send("low")).priority(Priority::Low);
    let low: JobId = low.await.unwrap();
    let (mut db, connection) = tokio_postgres::connect(&postgres.url(), NoTls).await.unwrap();
    tokio::spawn(connection);
    let order = db.transaction().await.unwrap();
    let undone = jobs.add(send("rolled back")).within(&order).await.unwrap();
    order.rollback().await.unwrap();
    let order = db.transaction().await.unwrap();
    jobs.add(send("committed")).within(&order).await.unwrap();
    order.commit().await.unwrap();
    jobs.add(send("high").header("tenant", "acme")).priority(Priority::High).await.unwrap();
    let later = jobs.add(send("later")).at(UNIX_EPOCH + 2 * CENTURY).await.unwrap();

    for wrong in [jobs.add(send("x")).attempts(0), jobs.add(send("x").to(node.id()))] {
        assert!(matches!(wrong.await, Err(JobsError::Invalid(_))));
    }
    assert_eq!(jobs.show(undone).await, Ok(None));
    let low = jobs.show(low).await.unwrap().unwrap().job;
    assert_eq!((&*low.method, &*low.priority, low.max_attempts), ("Mail.send", "low", 20));
    let later = jobs.show(later).await.unwrap().unwrap().job;
    assert_eq!(later.due_ms as u128, (2 * CENTURY).as_millis());
    let counts = jobs.counts().await.unwrap();
    let count = |state| counts.iter().find(|it| it.state == state).map(|it| it.jobs);
    assert_eq!((count(JobState::Due), count(JobState::Scheduled)), (Some(3), Some(1)));
    assert_eq!(jobs.change(Change::Delete, &[later.id, undone]).await, Ok(vec![later.id]));
}

async fn recurring_job_is_stored_once(node: &Node, jobs: &Jobs, office: &Office) {
    let mail = MailClient::new(node);
    let report = || -> AddRecurring<'_> {
        jobs.every("report", CENTURY, mail.send("report".into(), letter()))
    };
    let id = report().await.unwrap();
    office.log.wait_for("report").await;
    let show = async || jobs.show(id).await.unwrap().unwrap();
    until("its next time", async || show().await.job.state == JobState::Scheduled).await;
    assert_eq!(report().at(UNIX_EPOCH).priority(Priority::Low).attempts(3).await, Ok(id));
    let JobDetails { job, log, .. } = show().await;
    assert_eq!(
        (job.name.as_deref(), job.max_attempts, &*log[0].outcome),
        (Some("report"), 3, "done")
    );
    assert!(job.period_ms == Some(job.due_ms) && job.due_ms as u128 == CENTURY.as_millis());
}

async fn failed_job_blocks_its_key(tool: &Node, postgres: &Postgres, office: &Office) {
    let jobs = Jobs::connect(tool, postgres.url()).name("shop").await.unwrap();
    let mail = MailClient::new(tool);
    let add = async |to: &str| {
        jobs.add(mail.send(to.into(), letter())).key("order-7").attempts(2).await.unwrap()
    };
    let (failed, blocked) = (add("nobody").await, add("blocked").await);

    // A tool asks the runner.
    until("the runner", async || !admin::queues(tool).is_empty()).await;
    let queue = admin::queues(tool).remove(0);
    assert!(queue.name == "shop" && queue.runners == ["runner"]);
    let runner = queue.client(tool).unwrap();
    let filter = JobFilter { key: Some("order-7".into()), ..JobFilter::default() };
    let states = async || {
        Vec::from_iter(runner.list(filter.clone()).await.unwrap().iter().map(|job| job.state))
    };
    until("the failure", async || states().await == [JobState::Failed, JobState::Blocked]).await;
    let JobDetails { job, arguments, log, .. } = runner.show(failed).await.unwrap().unwrap();
    assert_eq!((job.attempts, job.error.as_deref()), (2, Some("nobody lives there")));
    let log = Vec::from_iter(log.iter().map(|it| (it.attempt, &*it.outcome, &*it.runner)));
    assert!(
        log == [(2, "failed", "runner"), (1, "failed", "runner")] && arguments.contains("nobody")
    );
    assert!(runner.counts().await.unwrap().iter().any(|it| it.state == JobState::Failed));

    assert_eq!(runner.change(Change::Hold, vec![blocked]).await, Ok(vec![blocked]));
    assert_eq!(runner.change(Change::Delete, vec![failed]).await, Ok(vec![failed]));
    assert_eq!(states().await, [JobState::Held]);
    assert_eq!(runner.change(Change::Repeat, vec![blocked]).await, Ok(vec![blocked]));
    office.log.wait_for("blocked").await;
    until("its end", async || jobs.list(&filter).await.unwrap().is_empty()).await;
}
