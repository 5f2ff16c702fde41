//! Stops and kills nodes of the `auction` example, and prints how long the lots of a killed node
//! are unavailable.

use std::assert_matches;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::{Received, Subscription};
use serde::{Deserialize, Serialize};
use test_support::process::{Signal, signal};
use tokio::time::{sleep, timeout};

use super::program;

const NODES: usize = 4;
const LOTS: usize = 40;
/// A lot that is open for this many seconds outlasts its test.
const DAY: u32 = 86_400;
/// A timeout that expires only if the test is failing.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

#[service(global, keyed)]
trait Auction {
    #[api]
    async fn bid(&mut self, bidder: String, amount: u32) -> Result<Standing, Status>;
    #[api(idempotent)]
    async fn standing(&self) -> Standing;
}

#[event(key = lot, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Standing {
    lot: String,
    version: u32,
    price: u32,
    leader: Option<String>,
    seconds_left: u64,
    is_closed: bool,
}

/// A node process; killed when dropped.
struct Server(String, Child);

impl Server {
    /// Returns once `bidder` sees the service. Its lots are open for `seconds`.
    async fn start(bidder: &Node, home: &Path, number: usize, seconds: u32) -> Self {
        let name = format!("web-{number}");
        let mut command = program(env!("CARGO_BIN_EXE_auction"), home);
        command.arg(&name).env("AUCTION__SECONDS", seconds.to_string()).stdout(Stdio::null());
        let server = Self(name, command.spawn().unwrap());
        let serving = || bidder.cluster().instances("Auction").into_iter().map(|it| it.node_name);
        until("a node", || serving().any(|name| name == server.0)).await;
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.1.kill();
        let _ = self.1.wait();
    }
}

/// The replies that the bidder of one lot has received.
#[derive(Default)]
struct Receipts {
    accepted: usize,
    /// The version and the amount of the last accepted bid.
    version: u32,
    price: u32,
    /// The node that sent the last reply.
    node: String,
    /// When that node was killed. Cleared once another node replies.
    killed_at: Option<Instant>,
}

async fn start_bidder(home: &Path) -> Node {
    let bidder = Node::builder("bidder").realm("auction").cookie("test cluster secret");
    bidder.seeds_from_env(false).runtime_dir(home.join("run")).start().await.unwrap()
}

async fn until(what: &str, is_true: impl Fn() -> bool) {
    let wait = async {
        while !is_true() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}

async fn next_standing(
    standings: &mut Subscription<Standing>,
    is_wanted: impl Fn(&Received<Standing>) -> bool,
) -> Received<Standing> {
    let wait = async {
        loop {
            match standings.next().await.unwrap() {
                Ok(standing) if is_wanted(&standing) => return standing,
                _ => {}
            }
        }
    };
    timeout(WAIT_TIMEOUT, wait).await.expect("timed out waiting for an event")
}

#[tokio::test]
async fn auction_example_closes_a_lot_by_its_timer() {
    let home = tempfile::tempdir().unwrap();
    let bidder = start_bidder(home.path()).await;
    let _server = Server::start(&bidder, home.path(), 0, 1).await;
    let mut standings = bidder.subscribe::<Standing>().key("vase").await.unwrap();
    let auctions = AuctionClient::new(&bidder);
    auctions.key("vase").standing().await.unwrap();

    next_standing(&mut standings, |standing| standing.is_closed).await;
    let late = auctions.key("vase").bid("ada".into(), 20).await;
    assert_matches!(&late, Err(CallError::App(status)) if status.code() == "conflict");
}

#[tokio::test]
async fn auction_example_continues_its_countdown_after_a_graceful_stop() {
    let home = tempfile::tempdir().unwrap();
    let bidder = start_bidder(home.path()).await;
    let mut servers = Vec::new();
    for number in 0..2 {
        servers.push(Server::start(&bidder, home.path(), number, DAY).await);
    }
    let mut standings = bidder.subscribe::<Standing>().key("vase").await.unwrap();
    let auctions = AuctionClient::new(&bidder);
    let opened = auctions.key("vase").bid("ada".into(), 20).await.unwrap();
    let tick = next_standing(&mut standings, |it| it.seconds_left + 1 < opened.seconds_left).await;
    let old = Received::publisher(&tick).name.to_string();

    signal(servers.iter().find(|server| server.0 == old).unwrap().1.id(), Signal::TERM);
    let moved = next_standing(&mut standings, |it| *Received::publisher(it).name != *old).await;
    assert_eq!((moved.price, moved.leader.as_deref()), (20, Some("ada")));
}

#[tokio::test]
async fn auction_example_keeps_each_bid_when_its_nodes_are_killed() {
    let kills = test_support::by_profile(2, 2, 30);
    let home = tempfile::tempdir().unwrap();
    let bidder = start_bidder(home.path()).await;
    let mut servers = Vec::new();
    for number in 0..NODES {
        servers.push(Server::start(&bidder, home.path(), number, DAY).await);
    }
    let auctions = AuctionClient::new(&bidder);
    let receipts: Vec<RefCell<Receipts>> = (0..LOTS).map(|_| RefCell::default()).collect();
    let (is_over, outages) = (Cell::new(false), RefCell::new(Vec::new()));

    let bid = async |lot: usize| {
        for amount in (1_u32..).take_while(|_| !is_over.get()) {
            if let Ok(reply) = auctions.key(lot).bid("ada".into(), amount).reply().await {
                let mut own = receipts[lot].borrow_mut();
                // The version of a lost bid would be used again.
                assert!(reply.value.version > own.version, "lot {lot} has lost a bid");
                own.accepted += 1;
                own.version = reply.value.version;
                own.price = amount;
                if *reply.node.name != own.node {
                    own.node = reply.node.name.to_string();
                    outages.borrow_mut().extend(own.killed_at.take().map(|at| at.elapsed()));
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    let kill = async {
        for kill in 0..kills {
            let counts: Vec<_> = receipts.iter().map(|own| own.borrow().accepted).collect();
            let has_more =
                |(own, count): (&RefCell<Receipts>, &usize)| own.borrow().accepted > count + 10;
            until("more bids", || receipts.iter().zip(&counts).all(has_more)).await;
            let name = receipts[kill % LOTS].borrow().node.clone();
            for own in receipts.iter().filter(|own| own.borrow().node == name) {
                own.borrow_mut().killed_at = Some(Instant::now());
            }
            servers.retain(|server| server.0 != name);
            until("the lots", || receipts.iter().all(|own| own.borrow().killed_at.is_none())).await;
            servers.push(Server::start(&bidder, home.path(), NODES + kill, DAY).await);
        }
        is_over.set(true);
    };
    tokio::join!(join_all((0..LOTS).map(bid)), kill);

    for (lot, own) in receipts.into_iter().enumerate() {
        // On a busy machine, a node may be falsely declared dead. Such a node keeps a stale actor
        // until it learns of its eviction.
        let (price, began) = (own.into_inner().price, Instant::now());
        loop {
            let standing = auctions.key(lot).standing().await;
            if standing.as_ref().is_ok_and(|standing| standing.price >= price) {
                break;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "lot {lot} has {standing:?}, expected {price}");
            sleep(Duration::from_millis(100)).await;
        }
    }
    let mut outages = outages.into_inner();
    outages.sort();
    let at = |percent: usize| outages[(outages.len() * percent).div_ceil(100) - 1];
    let (count, median, p99, longest) = (outages.len(), at(50), at(99), at(100));
    println!(
        "{kills} kills, {count} lot outages, measured without a bound: median {median:.0?}, p99 \
         {p99:.0?}, longest {longest:.0?}"
    );
}
