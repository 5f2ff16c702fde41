//! Location transparency: the same service runs in a client without a node, on the calling node, on
//! an in-memory network, and in real processes.

use std::assert_matches;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use e2e::{Book, LedgerClient, Overdrawn, PATIENCE, Site};
use macula::MemoryNetwork;
use nebula::call::Executed;
use nebula::prelude::*;
use tempfile::TempDir;

/// Checks a ledger wherever it runs. `places` is the number of nodes that serve it.
async fn check(site: &Site, ledger: &LedgerClient, places: usize) {
    let ledger = ledger.with(|options| options.timeout(PATIENCE));
    let call = site.call();
    assert_eq!(ledger.find(call).await, Ok(call * 2));
    assert_eq!(ledger.add(call).await, Ok(call * 2));
    assert_eq!(ledger.find(call).hedge().await, Ok(call * 2));
    assert_eq!(ledger.spend(site.call(), 100).await.map(|_| ()), Ok(()));

    // The method's application error, with its value.
    let error = ledger.spend(site.call(), 101).await.unwrap_err();
    assert_eq!(error, CallError::App(Overdrawn { amount: 101 }));
    assert_eq!(error.executed(), Executed::Yes);

    // A panic affects only its own call.
    let call = site.call();
    match ledger.break_down(call).await {
        Err(CallError::Panicked { message, .. }) => {
            assert_eq!(&*message, format!("call {call} panicked deliberately"));
        }
        other => panic!("{other:?}"),
    }

    // These arguments span several packets, and are too large for the stream that small calls
    // share.
    let bytes: Vec<u8> = (0..200_000_u32).map(|n| n as u8).collect();
    let mut reversed = bytes.clone();
    reversed.reverse();
    assert_eq!(ledger.reversed(bytes).await, Ok(reversed));

    // A deadline aborts a running call, whose error must not claim that nothing ran.
    let wait = Duration::from_secs(3600);
    let late = ledger.add_slowly(site.call(), wait).timeout(Duration::from_millis(300)).await;
    let late = late.unwrap_err();
    assert_matches!(late, CallError::Deadline(_));
    assert_ne!(late.executed(), Executed::No);

    let all = ledger.whoami().all().await.unwrap();
    assert!(all.is_complete());
    assert_eq!(all.len(), places);
    let votes = ledger.find(1).quorum(at_least(places)).success(|answer| *answer == 2).await;
    assert_eq!(votes.unwrap().successes().len(), places);
    assert_eq!(ledger.find(1).first().await.unwrap().value, 2);
    let calls = (1..=50).map(|call| {
        let ledger = ledger.clone();
        async move { assert_eq!(ledger.find(call).await, Ok(call * 2)) }
    });
    calls.collect::<tokio::task::JoinSet<_>>().join_all().await;
}

fn place() -> (TempDir, Site) {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    (dir, site)
}

fn book(dir: &Path, name: &str) -> Book {
    Book::open(&dir.join("books"), name).unwrap()
}

#[tokio::test]
async fn service_works_in_a_client_without_a_node() {
    let (dir, site) = place();
    check(&site, &LedgerClient::local(book(dir.path(), "local")), 1).await;
}

#[tokio::test]
async fn service_works_on_the_calling_node() {
    let (dir, site) = place();
    let node = site.node("one").serve(book(dir.path(), "one")).start().await.unwrap();
    check(&site, &LedgerClient::new(&node), 1).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn service_works_on_an_in_memory_network() {
    let (dir, site) = place();
    let network = MemoryNetwork::new(7);
    let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 7000));
    let mut servers = Vec::new();
    for n in 1..=3 {
        let name = format!("s{n}");
        let builder = site.node(&name).memory(network.clone(), addr(n)).seed(addr(1).to_string());
        servers.push(builder.serve(book(dir.path(), &name)).start().await.unwrap());
    }
    let client = site.node("client").memory(network, addr(9)).seed(addr(2).to_string());
    let client = client.start().await.unwrap();
    site.sees(&client, &["s1", "s2", "s3"]).await;
    check(&site, &LedgerClient::new(&client), 3).await;
    for node in servers.iter().chain([&client]) {
        node.shutdown().await.unwrap();
    }
}

#[cfg(unix)]
#[tokio::test]
async fn service_works_on_three_processes() {
    let (_dir, site) = place();
    let servers = site.serve_all(["s1", "s2", "s3"]).await;
    let client = site.node("client").start().await.unwrap();
    site.sees(&client, &["s1", "s2", "s3"]).await;
    check(&site, &LedgerClient::new(&client), 3).await;
    for server in servers {
        assert!(server.leave().await.success());
    }
}
