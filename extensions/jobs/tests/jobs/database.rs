//! A database that is new, stopped, full, restored, or behind TLS.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use nebula_jobs::admin::JobState;
use nebula_jobs::{Jobs, JobsError};
use rustls::pki_types::CertificateDer;
use test_support::postgres::Postgres;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::fixture::{HOUR, TEST_TIMEOUT, TestQueue, client, eventually, outcomes, shared_server};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn table_is_created_once_when_many_nodes_start_together() {
    let site = TestQueue::new("first_start").await;
    let server = shared_server();
    let url = server.database("together");
    for jobs in join_all((0..16).map(|_| Jobs::connect(&site.node, &url).into_future())).await {
        jobs.unwrap().add(site.work.step("a".into())).await.unwrap();
    }
    let counts = "select (select count(*) from nebula_jobs_format), count(*) from nebula_jobs";
    assert_eq!(server.sql("together", counts), "4|16");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn table_is_usable_without_create_privilege_unless_its_format_is_too_new() {
    let site = TestQueue::new("formats").await;
    let sql = |sql| shared_server().sql("formats", sql);
    sql("create role app login; revoke create on schema public from public;
         grant select, insert, update, delete on nebula_jobs to app;
         grant select on nebula_jobs_format to app;
         insert into nebula_jobs_format values (98, 1); alter table nebula_jobs add later int");
    let url = site.url.replace("postgres@", "app@");
    let jobs = Jobs::connect(&site.node, &url).await.unwrap();
    jobs.run().await.unwrap();
    jobs.add(site.work.step("a".into())).key("k").await.unwrap();
    site.runs.expect("a").await.succeed();
    site.until_empty().await;
    sql("insert into nebula_jobs_format values (99, 99)");
    assert_eq!(Jobs::connect(&site.node, url).await.err(), Some(JobsError::LaterFormat(99)));
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn jobs_are_counted_without_temporary_files() {
    let site = TestQueue::new("counted").await;
    shared_server().sql(
        "counted",
        "insert into nebula_jobs (method, call, due, timeout_ms, max_attempts, priority, has_turn)
        select 'Later.job', '', now() + n * interval '1 h', 1, 1, 2, true from generate_series(1, 30000) as n;
        analyze; alter database counted set work_mem = '256kB'; alter database counted set temp_file_limit = 0",
    );
    assert_eq!(site.count(JobState::Scheduled).await, 30_000);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn database_is_rejected_when_its_encoding_is_not_utf8() {
    let site = TestQueue::new("encodings").await;
    let server = shared_server();
    server.sql("postgres", "create database latin encoding 'LATIN1' template template0");
    let refused = Jobs::connect(&site.node, server.url("latin")).await;
    assert_matches!(&refused, Err(JobsError::Invalid(why)) if why.contains("UTF8"));
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn add_fails_and_results_are_stored_later_when_the_database_is_stopped() {
    let server = Postgres::for_test();
    let site = TestQueue::at(server.url("postgres"), |jobs| jobs).await;
    site.jobs.run().await.unwrap();
    site.add("running").await.unwrap();
    let run = site.runs.expect("running").await;
    let waiting = site.add("waiting").after(HOUR).await.unwrap();

    server.stop("immediate");
    run.succeed();
    // The first attempt may still use the old connection.
    assert!(site.add("lost").await.is_err());
    let error = site.add("lost").await;
    assert_matches!(error, Err(JobsError::Unreachable(_)));
    assert!(Jobs::connect(&site.node, &site.url).await.is_err());

    server.start();
    site.add("new").await.unwrap();
    site.runs.expect("new").await.succeed();
    eventually("both results", async || (site.ids().await == [waiting]).then_some(())).await;
    assert!(!site.runs.has_next().await);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn add_fails_and_nothing_is_lost_when_the_database_is_full() {
    let server = Postgres::create(&["--wal-segsize=1"]);
    server.set("fsync = off\nshared_buffers = 1MB\ndynamic_shared_memory_type = sysv");
    // File size is limited to 1.5 MiB.
    assert!(server.start_with_file_limit(Some(3072)));
    let site = TestQueue::at(server.url("postgres"), |jobs| jobs).await;
    let mut stored = Vec::new();
    let error = loop {
        let name = format!("{:04}{}", stored.len(), "x".repeat(1500));
        // The stop below may drop the response to a runner. Those jobs are requeued when their
        // leases expire.
        match site.jobs.add(site.work.step(name.clone()).timeout(TEST_TIMEOUT / 6)).await {
            Ok(_) => stored.push(name),
            Err(error) => break error,
        }
    };
    assert_matches!(error, JobsError::Refused { .. });
    assert!(error.to_string().contains("could not extend file"), "{error}");

    site.jobs.run().await.unwrap();
    server.stop("fast");
    server.start();
    let mut ran = BTreeSet::new();
    while ran.len() < stored.len() {
        ran.insert(site.runs.next().await.name);
    }
    assert_eq!(Vec::from_iter(ran), stored);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn restored_backup_keeps_its_jobs_and_ignores_stale_results() {
    let site = TestQueue::new("restored").await;
    let server = shared_server();
    site.add("in the backup").await.unwrap();
    server.run("pg_dump", &["-d", &site.url, "-f", "backup.sql"]);
    // Two calls saturate this runner, so it claims nothing from the restored table.
    let old = Jobs::connect(&site.node, &site.url).concurrency(2).await.unwrap();
    let old_runner = old.run().await.unwrap();
    site.runs.expect("in the backup").await.succeed();
    let mut late = Vec::new();
    for name in ["succeeds late", "fails late"] {
        late.push((site.add(name).await.unwrap(), site.runs.expect(name).await));
    }
    site.add("lost").after(HOUR).await.unwrap();

    server.sql("postgres", "drop database restored with (force)");
    server.database("restoring");
    server.run(
        "psql",
        &["-Xq", "-v", "ON_ERROR_STOP=1", "-d", &server.url("restoring"), "-f", "backup.sql"],
    );
    server.sql("postgres", "alter database restoring rename to restored");
    let new = TestQueue::at(site.url.clone(), |jobs| jobs).await;
    // The new jobs reuse the ids and attempt numbers of the jobs that are still running.
    let mut running = Vec::new();
    for (id, _) in &late {
        assert_eq!(new.add("new").await, Ok(*id));
    }
    new.jobs.run().await.unwrap();
    while running.len() < 3 {
        running.push(new.runs.next().await);
    }
    running.sort_by(|a, b| a.name.cmp(&b.name));
    assert_eq!(
        Vec::from_iter(running.iter().map(|run| &run.name)),
        ["in the backup", "new", "new"]
    );

    let ids = Vec::from_iter(late.iter().map(|(id, _)| *id));
    late.pop().unwrap().1.fail("late");
    late.pop().unwrap().1.succeed();
    // The runner records its results before it stops.
    old_runner.stop().await.unwrap();
    for id in ids {
        let shown = new.jobs.show(id).await.unwrap().expect("a stale result deleted the job");
        assert_eq!(shown.job.state, JobState::Running);
        assert_eq!((shown.job.attempts, outcomes(&shown)), (1, vec![]));
    }
}

#[tokio::test]
#[ignore = "needs Postgres and openssl"]
async fn connections_are_encrypted_when_a_connector_is_given() {
    let mut server = Postgres::create(&[]);
    let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
        -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
        -keyout data/server.key -out data/server.crt && chmod 600 data/server.key && \
        openssl x509 -in data/server.crt -outform der -out server.der";
    server.run("/bin/sh", &["-c", request]);
    server.set("ssl = on\nfsync = off");
    let port = server.start_on_loopback();
    let url = format!("postgres://postgres@127.0.0.1:{port}/postgres?sslmode=require");
    let connector = |certificate: Option<Vec<u8>>| {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(certificate.map(CertificateDer::from));
        #[allow(deprecated, reason = "`ring` lacks post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        MakeRustlsConnect::new(config.with_root_certificates(roots).with_no_client_auth())
    };

    let site = TestQueue::at(server.url("postgres"), |jobs| jobs).await;
    let connect = || Jobs::connect(&site.node, &url);
    let refused = connect().tls(connector(None)).await;
    assert_matches!(refused, Err(JobsError::Unreachable(_)));
    let certificate = std::fs::read(server.home().join("server.der")).unwrap();
    let jobs = connect().tls(connector(Some(certificate))).await.unwrap();
    jobs.run().await.unwrap();
    jobs.add(site.work.step("a".into())).await.unwrap();
    site.runs.expect("a").await.succeed();
    let encrypted = "select bool_and(ssl) from pg_stat_ssl join pg_stat_activity using (pid)
                     where client_addr is not null";
    assert_eq!(server.sql("postgres", encrypted), "t");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn error_names_the_server_and_no_password_when_there_is_no_connection() {
    let server = Postgres::for_test();
    let site = TestQueue::at(server.url("postgres"), |jobs| jobs).await;
    let error = async |url: &str| Jobs::connect(&site.node, url).await.unwrap_err().to_string();
    let refused = error(&server.url("shop")).await;
    assert!(
        refused.contains("rejected the connection: database \"shop\" does not exist"),
        "{refused}"
    );
    assert!(error("localhost").await.contains("expected `postgres://"));

    // These hosts are directories without a socket.
    #[cfg(unix)]
    for (url, place) in [
        ("postgres://shop:secret@%2Fmissing:6543/shop", "/missing:6543"),
        ("postgres://shop:a@%2Fsecret@db/shop", "the server"),
    ] {
        let error = error(url).await;
        assert!(error.contains(place) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn job_fails_without_running_when_its_last_attempt_was_lost() {
    let site = TestQueue::new("spent").await;
    let id = site.add("a").attempts(1).await.unwrap();
    // Simulate a runner that crashes, and whose lease expires immediately.
    shared_server().sql("spent", "select id from nebula_jobs_take(1, 7, 'gone', -600000)");
    site.jobs.run().await.unwrap();
    let failed = site.job_in(id, JobState::Failed).await;
    assert_eq!((failed.job.attempts, outcomes(&failed)), (1, vec!["refused", "lost"]));
    assert_eq!(failed.log[1].runner, "gone");
    assert!(!site.runs.has_next().await);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn job_is_released_without_running_when_its_claim_outlasts_the_start_of_a_shutdown() {
    let site = TestQueue::new("slow_claim").await;
    let id = site.add("a").await.unwrap();
    let db = client(&site.url).await;
    db.batch_execute("begin; lock table nebula_jobs in share mode").await.unwrap();
    site.jobs.run().await.unwrap();
    let waiter = "select from pg_locks where relation = 'nebula_jobs'::regclass and not granted";
    eventually("the claim", async || db.query(waiter, &[]).await.unwrap().pop()).await;
    let unlock = async {
        eventually("the shutdown", async || site.node.mesh().is_draining().then_some(())).await;
        db.batch_execute("commit").await.unwrap();
    };
    tokio::join!(site.node.shutdown(), unlock).0.unwrap();
    let released = site.jobs.show(id).await.unwrap().unwrap();
    assert_eq!((released.job.attempts, outcomes(&released)), (0, vec!["released"]));
    assert!(!site.runs.has_next().await);
}
