//! Opens the files that c0a4ff2c wrote in formats that are new since be3309f1. `cli.sh` opens the
//! CA directory, the context and the cluster secrets.

use std::error::Error as _;
use std::{fs, io};

use nebula::RemoteError;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::{TestRealm, assert_contract};
use nebula::trust::Role;
use nebula_jobs::Jobs;
use nebula_jobs::admin::{Change, JobFilter, JobState};
use nebula_voter::Voter;
use released_c0a4ff2c::{
    App, FleetClient, PATIENCE, Postgres, SECOND, Samples, TasksClient, Worker, stored, until,
    wait_for_outcome,
};
use serde::{Deserialize, Serialize};

fn read(name: &str) -> String {
    fs::read_to_string(stored(name)).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_keep_their_outcomes_schedules_unique_keys_and_pauses() {
    let postgres = Postgres::start();
    postgres.sql(&read("jobs.sql"));
    // Whatever the clock says, the lease has expired, and all jobs but one have reached their time.
    postgres.sql(
        "update nebula_jobs set due = least(due, now()),
             lease = case when lease is not null then least(lease, now()) end
         where id <> 5",
    );
    let worker = Worker { is_fixed: true, ..Worker::default() };
    let node = TestRealm::new().node("new").serve(worker.clone()).start().await.unwrap();
    let jobs = Jobs::connect(&node, postgres.url()).await.unwrap();
    let tasks = TasksClient::new(&node);
    let show = async |id| jobs.show(id).await.unwrap().unwrap();
    let ids = async || {
        Vec::from_iter(jobs.list(&JobFilter::default()).await.unwrap().iter().map(|job| job.id))
    };

    assert_eq!(ids().await, [1, 2, 3, 5, 6, 7, 8]);
    for (id, state, outcome) in [
        (1, JobState::Failed, "discarded"),
        (2, JobState::Due, "snoozed"),
        (3, JobState::Failed, "cancelled"),
    ] {
        let details = show(id).await;
        assert_eq!((details.job.state, &*details.log[0].outcome), (state, outcome));
    }
    assert_eq!(jobs.add(tasks.run("duplicate")).unique("done").await, Ok(4));
    assert_eq!(jobs.add(tasks.run("duplicate")).unique("stored").await, Ok(5));
    let cron = show(6).await.job;
    assert_eq!(cron.cron.as_deref(), Some("0 8 29 2 *"));
    assert_eq!(cron.time_zone.as_deref(), Some("Asia/Tokyo"));
    assert_eq!(jobs.paused().await.unwrap(), ["Tasks.export"]);

    jobs.run().await.unwrap();
    until("the due jobs", async || ids().await == [1, 3, 5, 6, 7]).await;
    wait_for_outcome(&jobs, 6, "done", JobState::Scheduled).await;
    // 08:00 in Tokyo is 23:00 UTC.
    assert_eq!(show(6).await.job.due_ms % 86_400_000, 23 * 3_600_000);
    let mut ran = worker.log.lines();
    ran.sort();
    assert_eq!(ran, ["cron 1/20", "hang 2/20", "snooze 1/20"]);

    assert_eq!(jobs.resume("Tasks.export").await, Ok(true));
    jobs.change(Change::Repeat, &[1, 3]).await.unwrap();
    for line in ["export", "discard 1/20", "hang 1/3"] {
        worker.log.wait_for(line).await;
    }
    assert_eq!(jobs.remove_recurring("leap day").await, Ok(true));
    assert!(jobs.add(tasks.run("new")).await.unwrap() > 8);
    worker.log.wait_for("new 1/20").await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn stored_calls_keep_their_limits_and_the_origin_of_their_timeout() {
    #[service(global)]
    trait Tasks {
        #[api(idempotent, timeout = "3h")]
        async fn export(&self) {}
    }
    struct Patient;
    impl Tasks for Patient {}

    let [run, export]: [StoredCall; 2] = ["run.cbor", "export.cbor"]
        .map(|name| codec::decode(&fs::read(stored(name)).unwrap(), Format::Cbor).unwrap());
    assert!(run.is_fallible() && !export.is_fallible());
    assert_eq!(run.clone().with_default_timeout(9 * SECOND).timeout(), 9 * SECOND);
    assert_eq!(export.clone().with_default_timeout(9 * SECOND).timeout(), 7200 * SECOND);

    let later = TestRealm::new().node("later").start().await.unwrap();
    let limits = run.limits_on(&later);
    assert_eq!((limits.method, limits.service), (Some(4), Some(8)));
    later.serve(Patient).await.unwrap();
    assert_eq!(export.timeout_on(&later), 10_800 * SECOND);
    later.shutdown().await.unwrap();

    let worker = Worker::default();
    let node = TestRealm::new().node("new").serve(worker.clone()).start().await.unwrap();
    run.make_with_headers(&node, PATIENCE, &[("nebula-job", "7 2 5")]).await.0.unwrap();
    export.make(&node, PATIENCE).await.unwrap();
    assert_eq!(worker.log.lines(), ["stored 2/5", "export"]);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn voter_remembers_its_lock() {
    let samples = Samples::copy();
    let node = TestRealm::new().node("db-1").start().await.unwrap();
    let voter = Voter::new(samples.path("voter")).start_on(&node).await.unwrap();
    voter.ready(PATIENCE).await.unwrap();
    let holder = node.cluster().leader("invoices").await.unwrap().unwrap();
    assert_eq!(holder.node, "web-1");
    assert_eq!(Ok(holder.token.get()), read("token").trim().parse());
    assert!(node.lock("other").timeout(PATIENCE).await.unwrap().token() > holder.token);
    node.shutdown().await.unwrap();
}

pub const ERROR_FILES: [(&str, Format); 2] =
    [("errors.cbor", Format::Cbor), ("errors.postcard", Format::Postcard)];

#[derive(Deserialize, Serialize)]
pub struct Errors {
    pub remote: RemoteError,
    #[serde(with = "nebula::remote_error")]
    pub io: io::Error,
    pub no_provider: CallError,
    pub denied: CallError,
}

#[test]
fn serialized_errors_keep_their_kinds_and_causes() {
    let binary = ERROR_FILES
        .map(|(name, format)| codec::decode(&fs::read(stored(name)).unwrap(), format).unwrap());
    let json: Errors = serde_json::from_str(&read("errors.json")).unwrap();
    for errors in binary.into_iter().chain([json]) {
        assert_eq!(errors.remote.to_string(), "cannot open");
        assert_eq!(errors.remote.source().unwrap().to_string(), "no file");
        assert_eq!(errors.io.kind(), io::ErrorKind::TimedOut);
        assert!(matches!(errors.no_provider, CallError::NoProvider(_)));
        assert!(matches!(errors.denied, CallError::Denied(_)));
        assert_eq!(errors.denied.executed(), Executed::No);
        assert_eq!(errors.denied.denial(), Some(&Status::unauthorized("Log in first")));
    }
}

#[tokio::test]
async fn certificates_prove_their_identities() {
    let samples = Samples::copy();
    for (name, role, path) in [
        ("app", Role::Member, "member/app-/app/eu"),
        ("ops", Role::Admin, "admin/ops"),
        ("till", Role::Leaf, "leaf/till-7/till"),
        ("stolen", Role::Member, "member/stolen%40h1"),
    ] {
        let id = samples.certificate(name).id;
        assert_eq!(id.role, role);
        assert_eq!(id.to_string(), format!("spiffe://fleet.example/nebula/released-fleet/{path}"));
    }
    let app = samples.node("app-1", "app").serve(App(7)).start().await.unwrap();
    let caller = samples.node("stolen@h1", "stolen").seed(app.local_addr().to_string());
    let caller = caller.start().await.unwrap();
    let fleet = FleetClient::new(&caller);
    assert_eq!(fleet.revision().on(sel!(&eu)).wait_for_provider().await, Ok(7));
    caller.shutdown().await.unwrap();
    app.shutdown().await.unwrap();
}

#[tokio::test]
async fn revocations_still_reject_their_certificate() {
    for (from, to) in
        [("node.key.revoked", "app-1.key.revoked"), ("revoked.pem", "certs/app/revoked.pem")]
    {
        let samples = Samples::copy();
        fs::copy(samples.path(from), samples.path(to)).unwrap();
        let app = samples.node("app-1", "app").start().await.unwrap();
        let [revocation] = &app.mesh().revocations()[..] else { panic!("{from} was not read") };
        assert_eq!((&*revocation.name, &*revocation.signer), ("stolen@h1", "ops"));
        assert_eq!(revocation.issued_until, samples.certificate("stolen").issued);

        let stolen = samples.node("stolen@h1", "stolen").seed(app.local_addr().to_string());
        let stolen = stolen.join_timeout(SECOND / 10).start().await.unwrap();
        until("the rejection", async || !app.mesh().refusals().is_empty()).await;
        assert!(app.nodes().get(stolen.id()).is_none());
        stolen.shutdown().await.unwrap();
        app.shutdown().await.unwrap();
    }
}

#[test]
fn contract_with_borrowed_arguments_matches_its_snapshot() {
    assert_contract(App(1), Samples::copy().path("fleet.toml"));
}

/// One line for each method of a trait with the new forms of arguments, replies and errors.
pub async fn signature_keys() -> String {
    use std::borrow::Cow;
    use std::path::Path;

    use futures_util::stream::{self, BoxStream};

    #[service(global)]
    trait Forms {
        #[api]
        async fn strings(&self, _a: &str, _b: Cow<'_, str>) {}
        #[api]
        async fn references(&self, _a: &u64, _b: &[u8], _c: &Path, _d: (&str, Vec<&str>)) {}
        #[api]
        async fn borrowed_reply(&self) -> &'static str {
            ""
        }
        #[api]
        async fn io_error(&self) -> io::Result<u8> {
            Ok(0)
        }
        #[api]
        async fn boxed_error(&self) -> Result<u8, Box<dyn std::error::Error + Send + Sync>> {
            Ok(0)
        }
        #[api]
        async fn boxed_streams(&self, _input: BoxStream<'static, u8>) -> BoxStream<'static, u8> {
            Box::pin(stream::empty())
        }
    }
    struct Defaults;
    impl Forms for Defaults {}

    let node = TestRealm::new().node("forms").serve(Defaults).start().await.unwrap();
    let methods = node.cluster().instances("Forms").remove(0).methods;
    node.shutdown().await.unwrap();
    let mut lines = Vec::from_iter(methods.iter().map(|method| {
        format!("{} {:016x}\n", method.name, u64::from_be_bytes(*method.key.as_bytes()))
    }));
    lines.sort();
    lines.concat()
}

#[tokio::test]
async fn signature_keys_are_unchanged() {
    assert_eq!(signature_keys().await, read("signature-keys"));
}
