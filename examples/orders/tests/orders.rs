#![cfg(target_os = "linux")]

#[path = "../../tests/process/mod.rs"]
mod process;

use nebula::testing::Cluster;
use orders::caller::{Outcome, place};
use orders::contract::{Order, OrderError, Orders as _, OrdersClient};
use orders::store::Store;

use self::process::{Process, program};

fn tea(request_id: &str, count: u32) -> Order {
    Order { request_id: request_id.into(), item: "tea".into(), count }
}

#[tokio::test(start_paused = true)]
async fn order_is_placed_once_when_its_reply_is_lost_and_it_is_repeated() {
    let store = Store::open(":memory:").unwrap();
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").serve(store.clone()).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let orders = OrdersClient::new(&web);
    assert_eq!(orders.stock("tea".into()).await, Ok(10));

    cluster.cut(&server, &web);
    let lost = place(&orders, &tea("a", 3)).await;
    assert!(matches!(lost, Outcome::Unknown(_)), "{lost:?}");
    assert_eq!(store.stock("tea".into()).await, Ok(7), "it has run");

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
    assert!(matches!(outcome, Outcome::NotRun(_)), "{outcome:?}");
}

#[tokio::test]
async fn refusal_stays_when_the_stock_is_filled_before_a_repetition() {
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
    assert_eq!(place("a", "1"), (2, "refused: another order has this request id\n".into()));
    assert_eq!(place("b", "4"), (0, "placed as order 2\n".into()));
    server.stop();
}
