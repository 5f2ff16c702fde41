//! Connection limits, poolers, certificates, passwords and slow links.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nebula_jobs::{Jobs, JobsError, admin};
use sqlx::Connection as _;
use test_support::postgres::Postgres;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use crate::fixture::{Backend, TestQueue, client, eventually, node_in, shared_server};
use crate::schemas::assert_works;

#[tokio::test]
#[ignore = "needs Postgres"]
async fn runner_shares_the_one_connection_that_its_role_may_have_and_reports_it() {
    let server = shared_server();
    let url = server.database("limited").replace("postgres@", "single@");
    let role = "create role single login connection limit 1; grant all on schema public to single;
                alter role single set default_transaction_isolation = 'repeatable read'";
    server.sql("limited", role);
    let site = TestQueue::at(url, |jobs| jobs).await;
    assert_works(&site).await;
    site.jobs.run().await.unwrap();
    let runner = admin::queues(&site.node)[0].client(&site.node).unwrap();
    let problem = eventually("the report", async || runner.problems().await.ok()?.pop()).await;
    assert!(problem.contains("too many connections"), "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Postgres and PgBouncer"]
async fn jobs_keep_their_order_behind_a_pooler_and_leave_no_session_state() {
    let server = Postgres::for_test();
    server.sql(
        "postgres",
        "alter database postgres set default_transaction_isolation = serializable",
    );
    let (_pooler, url) = server.pooler("postgres", 2);
    let site = TestQueue::at(url.clone(), |jobs| jobs).await;
    site.jobs.run().await.unwrap();
    let second = node_in(&site.network, 2).start().await.unwrap();
    let jobs = Jobs::connect(&second, &url).cluster_concurrency("Work.step", 3);
    jobs.await.unwrap().run().await.unwrap();
    let add = |n: usize| site.add(&n.to_string()).key((n % 4).to_string()).unique(n.to_string());
    site.jobs.add_all((0..60).map(add)).await.unwrap();
    let mut db =
        sqlx::PgConnection::connect(&format!("{url}?statement-cache-capacity=0")).await.unwrap();
    let mut transaction = db.begin().await.unwrap();
    site.jobs.add_all((60..80).map(add)).within(&mut transaction).await.unwrap();
    transaction.commit().await.unwrap();
    let mut next = [0, 1, 2, 3];
    for _ in 0..80 {
        let n: usize = site.runs.next().await.name.parse().unwrap();
        assert_eq!(std::mem::replace(&mut next[n % 4], n + 4), n);
    }
    site.until_empty().await;

    // Two open transactions see both of the pool's sessions.
    let state = "select from pg_settings where source = 'session' and name not like 'transaction%'
                     and name not in ('application_name', 'client_encoding', 'DateStyle', 'TimeZone')
                 union all select from pg_prepared_statements";
    let sessions = [client(&url).await, client(&url).await];
    for session in &sessions {
        session.batch_execute("begin").await.unwrap();
        assert!(session.query_typed(state, &[]).await.unwrap().is_empty());
        let level = session.query_typed_one("show transaction_isolation", &[]).await.unwrap();
        assert_eq!(level.get::<_, &str>(0), "serializable");
    }
}

/// Two authorities. `ca` issues the certificates of the server, which is named `db.test`, and of
/// the client. `revoked.crl` revokes the server's certificate.
const CERTIFICATES: &str = r#"set -e
    new() { n=$1; shift; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
        -keyout $n.key -out $n.crt "$@"; chmod 600 $n.key; }
    leaf="-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
    new ca -subj /CN=ca
    new other -subj /CN=other
    new data/server -subj /CN=db $leaf -addext subjectAltName=DNS:db.test
    new client -subj /CN=certified $leaf
    printf '[ca]\ndefault_ca=it\n[it]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n' > ca.cnf
    touch index; echo 01 > number
    ca="openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key -crldays 2"
    $ca -gencrl -out empty.crl; $ca -revoke data/server.crt; $ca -gencrl -out revoked.crl
    printf 'local all all trust\nhostssl all certified all cert\nhostssl all postgres all trust\n' > data/pg_hba.conf"#;

#[tokio::test]
#[ignore = "needs Postgres and openssl"]
async fn certificates_are_checked_as_the_sslmode_demands() {
    let mut server = Postgres::create(&[]);
    server.run("/bin/sh", &["-c", CERTIFICATES]);
    server.set("ssl = on\nssl_ca_file = '../ca.crt'\nfsync = off");
    let (port, home) = (server.start_on_loopback(), server.home().display().to_string());
    server.sql("postgres", "create role certified login superuser");
    // With `hostaddr`, the host name is not looked up.
    let url = |host: &str, options: &str| {
        let options = options.replace('~', &home);
        format!("postgres://postgres@{host}:{port}/postgres?hostaddr=127.0.0.1&{options}")
    };
    let full = "sslmode=verify-full&sslrootcert=~/ca.crt";
    let site = TestQueue::at(url("db.test", full), |jobs| jobs).await;
    assert_works(&site).await;

    for (host, options, error) in [
        ("wrong.test", "", ""),
        ("wrong.test", "sslmode=allow", ""),
        ("wrong.test", "sslmode=require&ssl_max_protocol_version=TLSv1.2", ""),
        ("wrong.test", "sslmode=verify-ca&sslrootcert=~/ca.crt", ""),
        ("db.test", &format!("{full}&sslcrl=~/empty.crl"), ""),
        ("db.test", "user=certified&sslcert=~/client.crt&sslkey=~/client.key", ""),
        ("db.test", "sslmode=disable", "no encryption"),
        ("db.test", "user=certified&sslmode=require", "client certificate"),
        ("wrong.test", full, "not valid for name"),
        ("db.test", &format!("{full}&sslcrl=~/revoked.crl"), "Revoked"),
        ("wrong.test", "sslmode=verify-ca&sslrootcert=~/ca.crt&sslcrl=~/revoked.crl", "Revoked"),
        ("wrong.test", "sslmode=verify-ca&sslrootcert=~/other.crt", "UnknownIssuer"),
        ("db.test", "sslmode=require&sslrootcert=~/other.crt", "UnknownIssuer"),
        ("db.test", "sslrootcert=system", "certificate"),
        ("db.test", "sslmode=verify-full&sslrootcert=~/ca.key", "PEM"),
    ] {
        let found =
            Jobs::connect(&site.node, url(host, options)).await.err().map(|it| it.to_string());
        let is_expected =
            found.as_ref().map_or(error.is_empty(), |it| !error.is_empty() && it.contains(error));
        assert!(is_expected, "{host} {options}: {found:?}");
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn new_connection_uses_the_current_password_of_the_callback_or_the_file() {
    let server = Postgres::create(&[]);
    let rules = "local all postgres trust\nlocal all all scram-sha-256\n";
    std::fs::write(server.home().join("data/pg_hba.conf"), rules).unwrap();
    server.set("fsync = off");
    server.start();
    let site = Backend::Memory(Default::default()).queue().await;
    server.sql("postgres", "create role rotating login superuser");
    let (secret, file) = (Arc::new(Mutex::new("")), server.home().join("passwords"));
    let rotate = |password| {
        server.sql("postgres", &format!("alter role rotating password '{password}'"));
        server.sql(
            "postgres",
            "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'rotating'",
        );
        std::fs::write(&file, format!("*:*:*:rotating:{password}\n")).unwrap();
        *secret.lock().unwrap() = password;
    };
    rotate("first");
    let (url, own) =
        (server.url("postgres").replace("postgres@", "rotating@"), Arc::clone(&secret));
    let fetch = move || std::future::ready(Ok::<_, String>(own.lock().unwrap().to_string()));
    let by_callback = Jobs::connect(&site.node, &url).password(fetch).await.unwrap();
    let by_file = Jobs::connect(&site.node, format!("{url}?passfile={}", file.display()));
    let by_file = by_file.await.unwrap();
    rotate("second");
    for jobs in [by_callback, by_file] {
        eventually("a new connection", async || jobs.counts().await.ok()).await;
    }
    let failed =
        Jobs::connect(&site.node, &url).password(|| async { Err("vault is sealed") }).await;
    assert_matches!(&failed, Err(JobsError::Unreachable(why)) if why.contains("sealed"));
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn large_jobs_are_fetched_once_over_a_slow_link() {
    let (server, site) = (shared_server(), TestQueue::new("slow_link").await);
    let name = "x".repeat(500_000);
    let large = || site.jobs.add(site.work.step(name.clone())).attempts(1);
    site.jobs.add_all((0..24).map(|_| large())).await.unwrap();
    let listener = UnixListener::bind(server.home().join(".s.PGSQL.7432")).unwrap();
    let (socket, fetched) = (server.home().join(".s.PGSQL.5432"), Arc::new(Mutex::new(0)));
    let total = Arc::clone(&fetched);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (mut from_near, mut to_near) = near.into_split();
            let (mut from_far, mut to_far) =
                UnixStream::connect(&socket).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_near, &mut to_far).await });
            let (total, mut buffer) = (Arc::clone(&total), vec![0; 1 << 16]);
            tokio::spawn(async move {
                while let Ok(size @ 1..) = from_far.read(&mut buffer).await {
                    *total.lock().unwrap() += size;
                    // 4 MB/s, at which all jobs together take longer than a lease.
                    tokio::time::sleep(Duration::from_nanos(250 * size as u64)).await;
                    to_near.write_all(&buffer[..size]).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    let slow = Jobs::connect(&site.node, site.url.replace(":5432", ":7432"));
    slow.lease(Duration::from_secs(2)).concurrency(64).await.unwrap().run().await.unwrap();
    for _ in 0..24 {
        site.runs.next().await.succeed();
    }
    assert!(*fetched.lock().unwrap() < 2 * 24 * name.len());
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn primary_is_chosen_when_a_read_only_server_is_listed_first() {
    let (replica, primary) = (Postgres::create(&[]), shared_server());
    replica.set("default_transaction_read_only = on");
    replica.start();
    let hosts = [replica.home(), primary.home()].map(|home| home.display().to_string()).join(",");
    let url = format!("host={hosts} user=postgres options=-csearch_path=chosen");
    primary.sql("postgres", "create schema chosen");
    assert_works(&TestQueue::at(url, |jobs| jobs).await).await;
}
