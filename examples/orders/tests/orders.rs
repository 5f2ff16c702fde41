#![cfg(target_os = "linux")]

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::Duration;

use nebula::Node;
use nebula::testing::Cluster;
use orders::caller::{Outcome, place};
use orders::contract::{Order, OrderError, Orders as _, OrdersClient};
use orders::store::Store;
use test_support::postgres::Postgres;
use test_support::process::{COOKIE, Process, eventually, program};

fn tea(request_id: &str, count: u32) -> Order {
    Order { request_id: request_id.into(), item: "tea".into(), count }
}

#[tokio::test(start_paused = true)]
async fn order_is_placed_once_when_retried_after_a_lost_reply() {
    let store = Store::open(":memory:").unwrap();
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").serve(store.clone()).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let orders = OrdersClient::new(&web);
    assert_eq!(orders.stock("tea".into()).await, Ok(10));

    cluster.cut(&server, &web);
    let lost = place(&orders, &tea("a", 3)).await;
    assert_matches!(lost, Outcome::Unknown(_));
    assert_eq!(store.stock("tea".into()).await, Ok(7), "the call should have run");

    cluster.repair();
    cluster.settle().await;
    assert_eq!(place(&orders, &tea("a", 3)).await, Outcome::Placed(1));
    assert_eq!(store.stock("tea".into()).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn caller_knows_that_nothing_ran_when_there_is_no_server() {
    let mut cluster = Cluster::new(1);
    let web = cluster.node("web").start().await;
    let outcome = place(&OrdersClient::new(&web), &tea("a", 3)).await;
    assert_matches!(outcome, Outcome::NotRun(_));
}

#[tokio::test]
async fn retry_is_still_rejected_after_a_restock() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("orders.db");
    let store = Store::open(&path).unwrap();
    assert_eq!(store.place(tea("a", 11)).await, Err(OrderError::SoldOut));
    let db = rusqlite::Connection::open(&path).unwrap();
    db.execute_batch("UPDATE stock SET count = 20").unwrap();
    assert_eq!(store.place(tea("a", 11)).await, Err(OrderError::SoldOut));
    assert_eq!(store.place(tea("b", 11)).await, Ok(2));
}

#[test]
fn program_gives_the_same_answer_when_the_server_was_killed_in_between() {
    let home = tempfile::tempdir().unwrap();
    let orders = || program(env!("CARGO_BIN_EXE_orders"), home.path());
    let serve = || {
        let server = Process::start(orders().args(["serve", "orders.db"]));
        server.wait_for("serving");
        server
    };
    let place = |id, count| {
        let mut caller = orders();
        caller.args(["place", id, "tea", count]).env("NODE__DEFAULT_TIMEOUT", "60s");
        let output = caller.output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };

    let server = serve();
    assert_eq!(place("a", "6"), (0, "placed as order 1\n".into()));
    drop(server);
    let mut server = serve();
    assert_eq!(place("a", "6"), (0, "placed as order 1\n".into()));
    assert_eq!(
        place("a", "1"),
        (2, "rejected: the request id is already used by another order\n".into())
    );
    assert_eq!(place("b", "4"), (0, "placed as order 2\n".into()));
    server.stop();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Postgres"]
async fn each_order_has_a_mail_and_each_mail_an_order_when_servers_are_killed() {
    let postgres = Postgres::for_test();
    let kills = test_support::by_profile(2, 2, 100);
    let home = tempfile::tempdir().unwrap();
    let (url, mails) = (postgres.url("postgres"), home.path().join("mails"));
    let printed = || fs::read_to_string(&mails).unwrap();
    let mut started = 0;
    let mut serve = || {
        let mut command = program("/bin/sh", home.path());
        let script = r#"exec "$0" serve "$1" >> mails"#;
        let server =
            Process::start(command.args(["-c", script, env!("CARGO_BIN_EXE_orders"), &url]));
        started += 1;
        eventually("a server", || (printed().matches("serving").count() == started).then_some(()));
        server
    };
    File::create(&mails).unwrap();
    let mut servers = [serve(), serve()];
    postgres.sql("postgres", "UPDATE stock SET count = 1000000");
    let web = Node::builder("web").realm("orders").cookie(COOKIE).seeds_from_env(false);
    let web = web.runtime_dir(home.path().join("run")).start().await.unwrap();

    let (placed, mut numbers) = tokio::sync::mpsc::unbounded_channel();
    let mut confirmed = BTreeSet::new();
    for kill in 0..kills {
        for n in 0..20 {
            let (orders, placed) = (OrdersClient::new(&web), placed.clone());
            tokio::spawn(async move {
                loop {
                    if let Outcome::Placed(number) =
                        place(&orders, &tea(&format!("{kill}-{n}"), 1)).await
                    {
                        return placed.send(number);
                    }
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            });
        }
        for n in 0..20 {
            let next = tokio::time::timeout(Duration::from_secs(120), numbers.recv());
            confirmed.insert(next.await.unwrap().unwrap());
            if n == 5 {
                servers[kill % 2].kill();
            }
        }
        servers[kill % 2] = serve();
    }
    let jobs = || postgres.sql("postgres", "SELECT count(*) FROM nebula_jobs");
    eventually("the last mail", || (jobs() == "0").then_some(()));
    let number = |line: &str| line.strip_prefix("mail: order ")?.split(' ').next()?.parse().ok();
    assert_eq!(BTreeSet::<i64>::from_iter(printed().lines().filter_map(number)), confirmed);
    assert_eq!(postgres.sql("postgres", "SELECT count(*) FROM orders"), (20 * kills).to_string());
}
