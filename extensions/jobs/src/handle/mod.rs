//! The queue handle.

pub(crate) mod builder;
mod operate;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::call::{Idempotent, StoreError, StoredCall};
use nebula::{Call, Node, Service, ServiceHandle};

use crate::admin::SERVICE_PREFIX;
use crate::enqueue::add::AddJob;
use crate::enqueue::bulk::AddJobs;
use crate::enqueue::draft::JobDraft;
use crate::enqueue::recurring::AddRecurring;
use crate::error::JobsError;
use crate::handle::builder::{Backend, JobsBuilder};
use crate::handle::operate::AdminService;
use crate::policy::limits::{check_name, clamp_to_millis};
use crate::policy::schedule::Rule;
use crate::queue::Queue;
use crate::runner::RunnerPlugin;
use crate::wire_keys::TABLE_ID_METADATA;

/// A background job queue in Postgres. Clones are cheap and share their connections.
///
/// ```no_run
/// use nebula::prelude::*;
/// use nebula_jobs::Jobs;
///
/// #[service(global)]
/// pub trait Mail {
///     #[api(idempotent)]
///     async fn send(&self, to: String) -> Result<(), String>;
/// }
///
/// async fn example(node: &Node) -> nebula::Result<()> {
///     let jobs = Jobs::connect(node, "postgres://shop@localhost/shop").await?;
///     jobs.run().await?;
///     jobs.add(MailClient::new(node).send("ada".into())).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Jobs(pub(crate) Arc<Queue>);

impl Jobs {
    /// Connects to Postgres 13 or later when awaited, and creates or migrates the table
    /// `nebula_jobs`.
    ///
    /// Any number of nodes may do so concurrently. `url` is a connection string of libpq, as a URL
    /// or as `key=value` pairs. Connections that are lost later are reopened.
    ///
    /// `service`, `require_auth`, `requirepeer`, `sslpassword`, `sslcrldir` and
    /// `gssencmode=require` are rejected. If `url` names no host, the `PG*` environment variables
    /// complete it, so `""` connects where `psql` would. Otherwise only `PGPASSWORD` and
    /// `PGPASSFILE` apply. Without a password, the `passfile` or `~/.pgpass` is read.
    ///
    /// # Migrations and restores
    ///
    /// A migration that must wait for a long transaction or index a large table continues in the
    /// background for as long as the queue exists. Meanwhile, jobs are added and run.
    ///
    /// Connecting adopts a schema-only copy of the tables, and repairs a schema that was renamed.
    /// It waits while the tables are being restored, or lack their primary keys, and logs why.
    /// A restore of other tables delays it only if the jobs tables do not exist yet or have
    /// format 1, because no node creates or migrates them while `pg_restore` is connected.
    ///
    /// During a restore under a running node, operations fail with [`JobsError::Refused`], and runners
    /// wait. After a restore to an older format, running nodes migrate again.
    ///
    /// A node that starts after `pg_restore --data-only` has loaded the jobs waits for their ids
    /// only if its role may read `nebula_jobs_id_seq`. Otherwise, until that restore ends, a new job
    /// may be rejected, or overtake older ones with its ordering key.
    ///
    /// # Errors
    ///
    /// Fails if the URL or an option is invalid, the database is unreachable or not encoded in
    /// UTF-8, the user may not create the table, or the table has [a newer
    /// format](JobsError::LaterFormat).
    pub fn connect(node: &Node, url: impl Into<String>) -> JobsBuilder {
        JobsBuilder::new(node, Backend::Postgres(url.into()))
    }

    /// Enqueues a call as a background job when awaited, and returns the job id.
    ///
    /// Once stored, the job runs at least once, unless all its attempts fail. [`StoredCall`]
    /// describes which parts of the call are persisted. If the future is dropped, the job may still
    /// be stored.
    ///
    /// Enqueuing a method that is not `idempotent` does not compile:
    ///
    /// ```compile_fail,E0277
    /// # use nebula::prelude::*;
    /// #[service(global)]
    /// pub trait Bank {
    ///     #[api]
    ///     async fn pay(&self, cents: u64);
    /// }
    ///
    /// fn pay(jobs: &nebula_jobs::Jobs, bank: &BankClient) {
    ///     let _ = jobs.add(bank.pay(100));
    /// }
    /// ```
    ///
    /// A call that uses `to`, `pick` or a required version is rejected. A stored job whose method
    /// was removed, or has an incompatible signature, fails permanently after
    /// [`give_up_after`](crate::JobsBuilder::give_up_after).
    ///
    /// # Errors
    ///
    /// Fails if the call cannot be stored or exceeds 1 MiB, or on a database error. After
    /// [`JobsError::Unconfirmed`], the job may have been stored: give it a [unique
    /// key](AddJob::unique) to retry safely.
    pub fn add<'c, M: Idempotent, T>(&self, call: Call<'c, M, T>) -> AddJob<'_>
    where
        StoredCall: TryFrom<Call<'c, M, T>, Error = StoreError>,
    {
        AddJob::new(&self.0, JobDraft::new(call))
    }

    /// Enqueues all jobs or none when awaited, in one statement, and returns their ids in order.
    ///
    /// ```no_run
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # pub trait Mail { #[api(idempotent)] async fn send(&self, to: String); }
    /// # async fn example(jobs: nebula_jobs::Jobs, mail: MailClient) -> nebula::Result<()> {
    /// let letters = ["ada", "bob"].map(|to| jobs.add(mail.send(to.into())).attempts(3));
    /// let ids = jobs.add_all(letters).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`add`](Self::add), and if there are more than 100,000 jobs or 64 MiB of calls.
    pub fn add_all<'a>(&'a self, jobs: impl IntoIterator<Item = AddJob<'a>>) -> AddJobs<'a> {
        AddJobs::new(&self.0, &mut jobs.into_iter())
    }

    /// Stores a recurring job that runs immediately and then every `period` (at least 100 ms),
    /// until the job is [removed](Self::remove_recurring).
    ///
    /// The schedule is stored in the database, so restarts do not shift it. Runs never overlap, and
    /// missed runs are coalesced into one.
    ///
    /// There is one job per `name`, which is 1 to 256 bytes long. Every node may call this at
    /// startup: the last call determines the arguments, the period and the options.
    ///
    /// A failed run is retried like any job, but no later than the next scheduled run. A recurring
    /// job never fails permanently: `nebula doctor` reports it while it keeps failing.
    ///
    /// # Errors
    ///
    /// As for [`add`](Self::add).
    pub fn every<'c, M: Idempotent, T>(
        &self,
        name: impl Into<String>,
        period: Duration,
        call: Call<'c, M, T>,
    ) -> AddRecurring<'_>
    where
        StoredCall: TryFrom<Call<'c, M, T>, Error = StoreError>,
    {
        let rule = Rule::Period(clamp_to_millis(period));
        AddRecurring::new(&self.0, JobDraft::new(call), name.into(), rule)
    }

    /// Stores a recurring job that runs whenever the wall clock of `time_zone`, an IANA name such
    /// as `America/New_York` or `UTC`, matches a cron expression. Otherwise like
    /// [`every`](Self::every), with which it shares its names.
    ///
    /// The expression is `minute hour day month weekday`, optionally with the second in front, or
    /// an alias such as `@daily`. A fixed time that a daylight-saving change skips runs when the
    /// gap ends, and one that it repeats runs once.
    ///
    /// While a long transaction blocks the migration of a table of format 1, this waits.
    ///
    /// ```no_run
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # pub trait Mail { #[api(idempotent)] async fn digest(&self); }
    /// # async fn example(jobs: nebula_jobs::Jobs, mail: MailClient) -> nebula::Result<()> {
    /// jobs.cron("digest", "0 8 * * MON-FRI", "America/New_York", mail.digest()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// An interval such as `*/30 * * * *` does not run in a skipped hour, and runs in both passes
    /// of a repeated one. `L` is the last day of the month. Time zones come from the system's
    /// database, or from a built-in copy if there is none.
    ///
    /// # Errors
    ///
    /// As for [`add`](Self::add), and if the time zone is unknown, or the expression is invalid or
    /// never matches.
    pub fn cron<'c, M: Idempotent, T>(
        &self,
        name: impl Into<String>,
        expression: &str,
        time_zone: &str,
        call: Call<'c, M, T>,
    ) -> AddRecurring<'_>
    where
        StoredCall: TryFrom<Call<'c, M, T>, Error = StoreError>,
    {
        let rule = Rule::Cron { expression: expression.trim().into(), time_zone: time_zone.into() };
        AddRecurring::new(&self.0, JobDraft::new(call), name.into(), rule)
    }

    /// Deletes the recurring job with this name, and returns whether it existed. A run in flight is
    /// cancelled within seconds.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid, or on a database error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change is applied either completely or not at all.
    pub async fn remove_recurring(&self, name: &str) -> Result<bool, JobsError> {
        check_name("job name", name)?;
        self.0.store.remove_recurring(name).await
    }

    /// Starts a runner on this node. Any number of nodes may be runners.
    ///
    /// A runner calls the methods of due jobs, on whichever node serves them, and handles requests
    /// from `nebula jobs`.
    ///
    /// The runner works in the background until the node shuts down or the returned service is
    /// stopped. It then stops claiming jobs, waits for its in-flight calls and stores their
    /// results. Shortly before the node's grace period ends, it cancels the remaining calls and
    /// releases their jobs, which uses no attempt.
    ///
    /// # Scheduling
    ///
    /// An event notifies the runners of a committed job. A job is claimed only when it can start,
    /// so waiting uses neither its timeout nor an attempt. The method's result is not sent back.
    ///
    /// - `max_concurrent` is respected. Jobs for a local service use what ordinary calls leave, but
    ///   one job queues after a second. For a remote service, the runners share the limit times the
    ///   number of providers, and do not see ordinary calls. The timeout of a job that queues there
    ///   restarts when it is admitted.
    /// - An actor has one job in flight in the whole cluster, and actors with due jobs are served in
    ///   random order. This does not cover jobs that were enqueued before the table had format 4.
    /// - A `Status` of an actor's loader or plugins uses an attempt, unless its HTTP code is 408,
    ///   429, 502, 503 or 504.
    /// - While many attempts of a method fail, its retries get a quarter of the runner's slots, so
    ///   that new jobs still start. Jobs with an actor or a fairness key are isolated by those instead.
    /// - An overloaded service gets no jobs for the delay that it asks for, or for a second.
    /// - A method that no node serves is probed with one job per second, and its other jobs stay
    ///   due. If a provider rejects calls, for example because of a selector, each job is tried
    ///   separately, so a backlog of such jobs delays the method's later jobs.
    /// - A rejected job is retried within a minute. A released job runs again after a second, or
    ///   when its lease expires if its handler may not have been notified.
    ///
    /// # Crashes
    ///
    /// A crash loses all jobs in flight, so runners isolate the cause. Of the jobs that were lost
    /// twice in a row, only 16 run together, and after a third loss only one. The second and third
    /// loss use no attempt. The job that keeps crashing is retried with backoff until it fails
    /// permanently; a recurring job is then held until `nebula jobs retry`.
    ///
    /// A job completes twice if its runner is killed before it has stored the result. In a backlog
    /// of very short jobs, that can affect all jobs in flight. So does a remote call that finishes
    /// before its node detects the loss of the runner.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped or already has a runner for this queue, or if the table has
    /// format 1 and this role may not migrate it.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the start continues even if the future is dropped, and
    /// [`Node::local_services`](nebula::Node::local_services) lists the service.
    pub async fn run(&self) -> Result<ServiceHandle, JobsError> {
        if let Some(store) = self.0.store.postgres() {
            store.require_functions().boxed().await?;
        }
        Ok(self.0.node.serve(self.runner()).await?)
    }

    /// The runner as a service: it serves the admin API, and its plugin runs the jobs.
    // Separate from `run`, which is recompiled in every program that awaits it.
    fn runner(&self) -> Service {
        let Queue { name, table_id, .. } = &*self.0;
        Service::new(AdminService(self.clone()))
            .name(format!("{SERVICE_PREFIX}{name}"))
            .metadata(TABLE_ID_METADATA, table_id)
            .plugin(RunnerPlugin(Arc::clone(&self.0)))
    }

    /// Returns the name of the queue in the cluster.
    pub fn name(&self) -> &str {
        &self.0.name
    }
}

impl fmt::Debug for Jobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jobs").field("name", &self.0.name).finish_non_exhaustive()
    }
}
