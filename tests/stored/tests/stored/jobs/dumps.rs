//! The pending jobs in the dump of each release keep their settings, and run.

use std::assert_matches;
use std::time::Duration;

use nebula::prelude::*;
use nebula_jobs::admin::{Change, Job, JobDetails, JobFilter, JobState};
use nebula_jobs::{AddOutcome, JobId, Jobs};
use stored::shop::{MailClient, Office, carts, letter};
use stored::{CENTURY, HOUR, Log, read, shop_releases, until};

use super::fixture::shared_server;
use crate::fixture::{LedgerClient, StockClient, TasksClient, Worker, ledgers, lone_node};

/// A dump in a new database, with a node that serves the methods of its jobs.
struct Restored {
    database: String,
    node: Node,
    jobs: Jobs,
    log: Log,
}

impl Restored {
    /// Whatever the clock says, all leases have expired, and all jobs have reached their time,
    /// except those with the ids `later`.
    async fn new(release: &str, file: &str, later: &[JobId]) -> Self {
        let database = format!("dump_{release}_{file}").replace(['.', '-'], "_");
        let url = shared_server().database(&database);
        shared_server().sql(&database, &read(release, file));
        let make_due = format!(
            "update nebula_jobs set due = least(due, now()),
                origin = case when origin is not null then least(origin, now()) end,
                lease = case when lease is not null then least(lease, now()) end
            where id <> all(array{later:?}::bigint[])"
        );
        shared_server().sql(&database, &make_due);

        let log = Log::default();
        let node = lone_node("new").tag("post").serve(Worker(log.clone()));
        let node = node.serve(Office { log: log.clone(), is_closed: false });
        let node = node.serve(carts(&log)).serve(ledgers(&log)).start().await.unwrap();
        let jobs = Jobs::connect(&node, url).unique_by_header("tenant").await.unwrap();
        Self { database, node, jobs, log }
    }

    fn sql(&self, sql: &str) -> String {
        shared_server().sql(&self.database, sql)
    }

    async fn list(&self) -> Vec<Job> {
        self.jobs.list(&JobFilter::default()).await.unwrap()
    }

    async fn ids(&self) -> Vec<JobId> {
        self.list().await.iter().map(|job| job.id).collect()
    }

    async fn show(&self, id: JobId) -> JobDetails {
        self.jobs.show(id).await.unwrap().unwrap()
    }

    /// Runs jobs until only these are left, of which the `recurring` ones have had their run.
    async fn run_until(&self, left: &[JobId], recurring: &[JobId]) {
        self.jobs.run().await.unwrap();
        until("the due jobs", async || self.ids().await == left).await;
        for &id in recurring {
            let is_scheduled = async || self.show(id).await.job.state == JobState::Scheduled;
            until("the recurring job", is_scheduled).await;
        }
    }

    fn assert_first_ran_before_second(&self) {
        let mut ran = self.log.lines();
        ran.retain(|line| line == "first" || line == "second");
        assert_eq!(ran, ["first", "second"]);
    }

    /// Checks that the next run of a job is at 08:00 in Tokyo, which is 23:00 UTC.
    async fn assert_due_in_tokyo(&self, id: JobId) {
        let job = self.show(id).await.job;
        assert_eq!(job.cron.as_deref(), Some("0 8 29 2 *"));
        assert_eq!(job.time_zone.as_deref(), Some("Asia/Tokyo"));
        assert_eq!(job.due_ms % 86_400_000, 23 * 3_600_000);
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn delayed_unique_ordered_and_recurring_jobs_of_the_shop_run() {
    for release in shop_releases() {
        let site = Restored::new(&release, "jobs.sql", &[3]).await;
        let (jobs, mail) = (&site.jobs, MailClient::new(&site.node));
        let send = |to: &str| mail.send(to.into(), letter());
        assert_eq!(site.ids().await, Vec::from_iter(1..=9));
        assert_eq!(site.show(1).await.log[0].error, "the office is closed");
        assert_eq!(site.show(3).await.job.due_ms as u128, (2 * CENTURY).as_millis());
        assert_eq!(jobs.add(send("duplicate")).unique("invoice-7").await, Ok(4));
        assert_eq!(jobs.every("report", CENTURY, send("report")).await, Ok(7));

        site.run_until(&[3, 7, 8], &[7, 8]).await;
        assert_eq!(
            site.log.sorted_lines().join(", "),
            "ada is reminded, ada of acme, cron, first, report, retried, second, unique"
        );
        site.assert_first_ran_before_second();
        site.assert_due_in_tokyo(8).await;

        assert_eq!(jobs.change(Change::Repeat, &[3]).await, Ok(vec![3]));
        site.log.wait_for("delayed").await;
        site.node.shutdown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn jobs_of_format_1_keep_their_states_and_run() {
    let site = Restored::new("0.1.0", "jobs.sql", &[6, 10]).await;
    let row = |job: &Job| {
        let Job { id, method, state, priority, attempts, max_attempts, .. } = job;
        let key = job.key.as_deref().or(job.name.as_deref()).unwrap_or("-");
        format!("{id} {method} {state} {priority} {attempts}/{max_attempts} {key}")
    };
    let expected = [
        "1 Mail.send failed normal 1/1 order-7",
        "2 Mail.send blocked normal 0/20 order-7",
        // It waited for its second attempt.
        "3 Mail.send due normal 1/20 -",
        // It was running.
        "4 Mail.send due normal 1/20 -",
        "5 Mail.send held normal 0/20 -",
        "6 Mail.send scheduled low 0/3 -",
        "7 Mail.send due high 0/20 -",
        "8 Cart.remind due normal 0/20 -",
        "9 Mail.send due normal 0/20 report",
        "10 Mail.send scheduled normal 0/20 census",
        // No runner had seen their key.
        "11 Mail.send due low 0/20 order-8",
        "12 Mail.send due high 0/20 order-8",
        // No node has the tag that its call selects.
        "13 Mail.send due normal 0/20 -",
    ];
    assert_eq!(Vec::from_iter(site.list().await.iter().map(row)), expected);

    let failed = site.show(1).await;
    let [attempt] = &failed.log[..] else { panic!("{failed:?}") };
    assert_eq!((attempt.attempt, &*attempt.runner, &*attempt.outcome), (1, "old", "failed"));
    assert_eq!(attempt.error, "nobody lives there");
    assert_eq!(failed.job.error.as_ref(), Some(&attempt.error));
    assert!(failed.arguments.contains("nobody") && failed.arguments.contains("1099511627776"));
    assert!(attempt.at_ms >= failed.job.added_ms && failed.job.added_ms > 1_798_000_000_000);
    assert!(site.show(7).await.headers.contains(&"tenant".to_owned()));
    assert_eq!(site.show(6).await.job.due_ms as u128, (2 * CENTURY).as_millis());
    let census = site.show(10).await.job;
    assert_eq!(census.due_ms as u128, (CENTURY + 3 * HOUR).as_millis());
    assert_eq!(census.period_ms.unwrap() as u128, CENTURY.as_millis());

    site.run_until(&[1, 2, 5, 6, 9, 10, 13], &[9]).await;
    let is_rejected =
        async || site.show(13).await.log.first().is_some_and(|last| last.outcome == "refused");
    until("the rejection", is_rejected).await;
    let ran = site.log.sorted_lines();
    assert_eq!(ran.join(", "), "ada is reminded, ada of acme, first, nobody, report, second, slow");
    site.assert_first_ran_before_second();

    let (jobs, mail) = (&site.jobs, MailClient::new(&site.node));
    assert_eq!(jobs.change(Change::Repeat, &[1]).await, Ok(vec![1]));
    site.log.wait_for("blocked").await;
    assert_eq!(jobs.change(Change::Repeat, &[5]).await, Ok(vec![5]));
    site.log.wait_for("held").await;
    assert_eq!(site.log.lines()[ran.len()..], ["nobody", "blocked", "held"]);
    assert_eq!(jobs.every("report", CENTURY, mail.send("report".into(), letter())).await, Ok(9));
    assert!(jobs.add(mail.send("new".into(), letter())).await.unwrap() > 13);
    site.log.wait_for("new").await;
    site.node.shutdown().await.unwrap();
}

/// Both dumps have the same jobs. An interrupted migration has left the second in format 3.
#[tokio::test]
#[ignore = "needs Postgres"]
async fn jobs_of_formats_2_and_3_keep_their_outcomes_schedules_unique_keys_and_pauses() {
    for (release, file) in [("0.1.1", "jobs.sql"), ("0.1.2", "jobs-3.sql")] {
        let site = Restored::new(release, file, &[5]).await;
        let (jobs, tasks) = (&site.jobs, TasksClient::new(&site.node));
        assert_eq!(site.ids().await, [1, 2, 3, 5, 6, 7, 8]);
        for (id, state, outcome) in [
            (1, JobState::Failed, "discarded"),
            (2, JobState::Due, "snoozed"),
            (3, JobState::Failed, "cancelled"),
        ] {
            let details = site.show(id).await;
            assert_eq!((details.job.state, &*details.log[0].outcome), (state, outcome));
        }
        assert_eq!(jobs.add(tasks.run("duplicate")).unique("done").await, Ok(4));
        assert_eq!(jobs.add(tasks.run("duplicate")).unique("stored").await, Ok(5));
        assert_eq!(jobs.paused().await.unwrap(), ["Tasks.export"]);

        site.run_until(&[1, 3, 5, 6, 7], &[6]).await;
        assert_eq!(site.show(6).await.log[0].outcome, "done");
        site.assert_due_in_tokyo(6).await;
        assert_eq!(site.log.sorted_lines(), ["cron 1/20", "hang 2/20", "snooze 1/20"]);

        assert_eq!(jobs.resume("Tasks.export").await, Ok(true));
        jobs.change(Change::Repeat, &[1, 3]).await.unwrap();
        for line in ["export", "discard 1/20", "hang 1/3"] {
            site.log.wait_for(line).await;
        }
        assert_eq!(jobs.remove_recurring("leap day").await, Ok(true));
        assert!(jobs.add(tasks.run("new")).await.unwrap() > 8);
        site.log.wait_for("new 1/20").await;

        let is_migrated = "select max(version) >= 4 from nebula_jobs_format";
        until("the migration", async || site.sql(is_migrated) == "t").await;
        site.node.shutdown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn jobs_of_format_4_keep_their_actors_tenants_and_debounce_keys() {
    let site = Restored::new("0.1.2", "jobs-4.sql", &[2, 5]).await;
    let (jobs, tasks) = (&site.jobs, TasksClient::new(&site.node));
    let ledger = LedgerClient::new(&site.node);
    assert_eq!(site.ids().await, [1, 2, 3, 4, 5]);

    // New jobs meet the stored keys only if those are still derived in the same way.
    let ada = ledger.key("ada");
    assert_eq!(jobs.add(tasks.run("final")).debounce("report", Duration::ZERO).await, Ok(2));
    assert_eq!(jobs.add(ada.book("review")).debounce("audit", Duration::ZERO).await, Ok(5));
    let id = jobs.add(ada.book("close")).fair_by("acme").await.unwrap();
    let like_job_3 = "select id from nebula_jobs
        where (actor, fair_key) = (select actor, fair_key from nebula_jobs where id = 3) order by id";
    assert_eq!(site.sql(like_job_3), format!("3\n{id}"));

    assert_eq!(jobs.resume("Ledger.book").await, Ok(true));
    site.run_until(&[], &[]).await;
    assert_eq!(
        site.log.sorted_lines().join(", "),
        "ada close -, ada open acme, ada review -, bob open acme, final 1/20, hang 2/20"
    );
    site.node.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn jobs_keep_their_denials_and_the_keys_of_their_tenants() {
    let site = Restored::new("0.1.3", "jobs.sql", &[]).await;
    for (id, is_denied) in [(1, false), (2, true)] {
        let log = site.show(id).await.log;
        assert_eq!(log[0].is_denied_by_policy(), is_denied, "{log:?}");
    }

    // New jobs meet the stored keys only if those are still derived in the same way.
    let (jobs, stock) = (&site.jobs, StockClient::new(&site.node));
    let reorder = |tenant| jobs.add(stock.reorder().header("tenant", tenant)).unique("tea");
    assert_eq!(reorder("acme").outcome().await, Ok(AddOutcome::DuplicateOfFailed(1)));
    assert_matches!(reorder("hooli").outcome().await, Ok(AddOutcome::Added(_)));
    let purge = jobs.add(stock.purge().header("tenant", "initech")).unique("tea");
    assert_eq!(purge.outcome().await, Ok(AddOutcome::Duplicate(2)));
    site.node.shutdown().await.unwrap();
}
