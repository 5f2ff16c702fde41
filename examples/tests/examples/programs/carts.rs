//! Kills nodes of the `carts` example while 40 carts are being filled, and prints how long the
//! carts of a killed node are unavailable.

use std::cell::{Cell, RefCell};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nebula::Status;
use nebula::prelude::*;
use tokio::time::{sleep, timeout};

use super::program;

const NODES: usize = 4;
const USERS: usize = 40;
/// A timeout that expires only if the test is failing.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

#[service(global, keyed)]
trait Cart {
    #[api]
    async fn add(&mut self, item: String) -> Result<usize, Status>;
    #[api(idempotent)]
    async fn items(&self) -> Vec<String>;
}

/// A node process; killed when dropped.
struct Server(String, Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.1.kill();
        let _ = self.1.wait();
    }
}

/// The replies that the caller of one cart has received.
#[derive(Default)]
struct Receipts {
    /// Each item that was added, with its index in the cart.
    added: Vec<(usize, String)>,
    /// The node that sent the last reply.
    node: String,
    /// When that node was killed. Cleared once another node replies.
    killed_at: Option<Instant>,
}

async fn until(what: &str, is_true: impl Fn() -> bool) {
    let wait = async {
        while !is_true() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}

#[tokio::test]
async fn carts_example_keeps_each_item_when_its_nodes_are_killed() {
    let kills = test_support::by_profile(2, 2, 30);
    let home = tempfile::tempdir().unwrap();
    let start = |number: usize| {
        let name = format!("web-{number}");
        let mut command = program(env!("CARGO_BIN_EXE_carts"), home.path());
        let child = command.arg(&name).stdout(Stdio::null()).spawn().unwrap();
        Server(name, child)
    };
    let mut servers: Vec<_> = (0..NODES).map(start).collect();
    let shop = Node::builder("shop").realm("carts").cookie("test cluster secret");
    let shop = shop.seeds_from_env(false).runtime_dir(home.path().join("run"));
    let shop = shop.start().await.unwrap();
    let carts = CartClient::new(&shop);
    let receipts: Vec<RefCell<Receipts>> = (0..USERS).map(|_| RefCell::default()).collect();
    let (is_over, silences) = (Cell::new(false), RefCell::new(Vec::new()));

    let fill = async |user: usize| {
        for item in (0..).map(|item: u32| item.to_string()).take_while(|_| !is_over.get()) {
            if let Ok(reply) = carts.key(user).add(item.clone()).reply().await {
                let mut own = receipts[user].borrow_mut();
                own.added.push((reply.value - 1, item));
                if *reply.node.name != own.node {
                    own.node = reply.node.name.to_string();
                    silences.borrow_mut().extend(own.killed_at.take().map(|at| at.elapsed()));
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    let kill = async {
        for kill in 0..kills {
            let serving = || shop.cluster().instances("Cart").into_iter().map(|it| it.node_name);
            let serves = |server: &Server| serving().any(|name| name == server.0);
            until("all nodes", || servers.iter().all(serves)).await;
            let counts: Vec<_> = receipts.iter().map(|own| own.borrow().added.len()).collect();
            let has_more =
                |(own, count): (&RefCell<Receipts>, _)| own.borrow().added.len() > count + 10;
            until("more items", || receipts.iter().zip(&counts).all(has_more)).await;
            let name = receipts[kill % USERS].borrow().node.clone();
            for own in receipts.iter().filter(|own| own.borrow().node == name) {
                own.borrow_mut().killed_at = Some(Instant::now());
            }
            servers.retain(|server| server.0 != name);
            until("the carts", || receipts.iter().all(|own| own.borrow().killed_at.is_none()))
                .await;
            servers.push(start(NODES + kill));
        }
        is_over.set(true);
    };
    tokio::join!(join_all((0..USERS).map(fill)), kill);

    for (user, own) in receipts.into_iter().enumerate() {
        // On a busy machine, a node may be falsely declared dead. Such a node keeps a stale actor
        // until it learns of its eviction.
        let (added, began) = (own.into_inner().added, Instant::now());
        let has_all =
            |items: &Vec<String>| added.iter().all(|(at, item)| items.get(*at) == Some(item));
        loop {
            let items = carts.key(user).items().await;
            if items.as_ref().is_ok_and(has_all) {
                break;
            }
            assert!(
                began.elapsed() < WAIT_TIMEOUT,
                "cart {user} has {items:?}, expected {added:?}"
            );
            sleep(Duration::from_millis(100)).await;
        }
    }
    let mut silences = silences.into_inner();
    silences.sort();
    let at = |percent: usize| silences[(silences.len() * percent).div_ceil(100) - 1];
    let (count, median, p99, longest) = (silences.len(), at(50), at(99), at(100));
    println!(
        "{kills} kills, {count} cart outages: median {median:.0?}, p99 {p99:.0?}, longest {longest:.0?}"
    );
}
