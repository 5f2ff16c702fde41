//! Nodes that cannot join, cannot join yet, or are not allowed to join.

use std::assert_matches;
use std::time::Duration;

use macula::Limits;
use nebula::CallError;
use nebula::Node;
use nebula::call::Executed;
use tokio::time::{Instant, timeout};

use crate::calls::failures::fixture::{PATIENCE, Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn node_with_another_cookie_is_rejected_before_anything_runs() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.serve("db", &handler).await;
    let stranger = site.node("stranger").cookie("of another cluster").join_timeout(SECOND);
    let began = Instant::now();
    let stranger = stranger.start().await.unwrap();
    assert!(began.elapsed() < SECOND + SECOND / 2, "{:?}", began.elapsed());

    let error = DeskClient::new(&stranger).write().timeout(SECOND).await.unwrap_err();
    assert_eq!(error.executed(), Executed::No);
    let text = error.to_string();
    assert!(text.contains("still joining") && text.contains("10.0.0.1:7000"), "{text}");
    assert!(text.contains("check that it has the same realm and cluster secret"), "{text}");
    let refusals = db.mesh().refusals();
    let reason = "peer has a different cluster secret";
    assert!(refusals.iter().any(|refusal| refusal.reason == reason), "{refusals:?}");
    assert_eq!((db.mesh().view().nodes().len(), handler.count().began), (1, 0));
}

#[tokio::test]
async fn start_on_a_taken_port_fails_with_advice() {
    let node = |name: &str| {
        Node::builder(name).realm("bad-days").cookie("of these tests").local_discovery(false)
    };
    let first = node("first").listen(([127, 0, 0, 1], 0).into()).start().await.unwrap();
    let addr = first.local_addr();
    let error = node("second").listen(addr).start().await.unwrap_err().to_string();
    assert!(error.contains(&format!("cannot listen on {addr}")), "{error}");
    assert!(error.contains("choose another address, or port 0 for any"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn invalid_address_is_rejected_as_a_seed() {
    let error = Site::new().node("web").seed("no where").start().await.unwrap_err().to_string();
    assert!(error.contains("invalid seed `no where`: expected `10.0.0.1:9443`"), "{error}");
    assert!(error.contains("`host:port`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn unreachable_advertised_address_is_rejected() {
    for addr in [
        "0.0.0.0:9443",
        "[::]:9443",
        "[::ffff:0.0.0.0]:9443",
        "192.0.2.7:0",
        "224.0.0.1:9443",
        "[ff02::1]:9443",
        "255.255.255.255:9443",
    ] {
        let node = Site::new().node("web").advertise(addr.parse().unwrap());
        let error = node.start().await.unwrap_err().to_string();
        assert!(error.contains(addr) && error.contains("omit `advertise`"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn seed_file_is_read_and_errors_name_the_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("seeds");
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.serve("db", &handler).await;
    std::fs::write(&path, format!("# who is up\n{} # the first\n", db.local_addr())).unwrap();
    let client =
        site.node_without_seeds("client", site.addr()).seed_file(&path).start().await.unwrap();
    assert_eq!(DeskClient::new(&client).write().await.unwrap(), "db");

    std::fs::write(&path, "10.0.0.1:7000\nno where\n").unwrap();
    let other = site.node_without_seeds("other", site.addr()).seed_file(&path).start().await;
    let error = other.unwrap_err().to_string();
    assert!(error.contains("seeds:2: invalid seed `no where`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn missing_seed_delays_the_start_and_does_not_fail_it() {
    let site = Site::new();
    let (seed, here) = (site.addr(), site.addr());
    let mut limits = Limits::default();
    limits.dial_timeout = SECOND / 2;
    let client = site.node_without_seeds("client", here).seed(seed.to_string()).limits(limits);
    let began = Instant::now();
    let client = client.join_timeout(2 * SECOND).start().await.unwrap();
    assert!(began.elapsed() <= 2 * SECOND + SECOND / 10, "{:?}", began.elapsed());
    assert!(!client.mesh().joining().borrow().joined);

    let desk = DeskClient::new(&client);
    let began = Instant::now();
    let error = desk.write().timeout(3 * SECOND).await.unwrap_err();
    let waited = began.elapsed();
    assert!(
        (3 * SECOND..4 * SECOND).contains(&waited),
        "must wait for its own timeout: {waited:?}"
    );
    let CallError::NoProvider(why) = &error else { panic!("{error:?}") };
    assert_eq!(error.executed(), Executed::No);
    let tried: Vec<_> = why.tried().collect();
    assert_matches!(tried[..], [("10.0.0.1:7000", "timed out after 500ms")], "{tried:?}");
    let text = error.to_string();
    assert!(text.contains("still joining") && text.contains("10.0.0.1:7000"), "{text}");

    // A call made before a provider is available completes as soon as a node can serve it.
    let early = tokio::spawn({
        let desk = desk.clone();
        async move { desk.write().timeout(PATIENCE).await }
    });
    tokio::task::yield_now().await;
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.node_without_seeds("db", seed).serve(handler.clone()).start().await.unwrap();
    assert_eq!(early.await.unwrap().unwrap(), "db");
    met(&[&client, &db]).await;
    assert!(client.mesh().joining().borrow().joined);
    assert_eq!(handler.count().began, 1);
}

#[tokio::test(start_paused = true)]
async fn call_made_while_joining_waits_until_the_node_has_joined() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let _db = site.serve("db", &handler).await;
    // The network is so slow that no other node is known yet when `start` returns.
    site.network.delay(Duration::from_millis(200));
    let client = site.node("client").join_timeout(Duration::ZERO).start().await.unwrap();
    assert!(!client.mesh().joining().borrow().joined);
    let desk = DeskClient::new(&client);
    assert_eq!(desk.write().timeout(PATIENCE).await.unwrap(), "db");
}

#[tokio::test(start_paused = true)]
async fn node_joins_when_its_seeds_contain_duplicates_and_its_own_address() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.serve("db", &handler).await;
    let here = site.addr();
    let seeds = [db.local_addr(), db.local_addr(), here];
    let client = seeds.iter().fold(site.node_without_seeds("client", here), |client, seed| {
        client.seed(seed.to_string())
    });
    let client = timeout(PATIENCE, client.start()).await.unwrap().unwrap();
    met(&[&db, &client]).await;
    assert_eq!(DeskClient::new(&client).write().await.unwrap(), "db");
}

#[tokio::test(start_paused = true)]
async fn call_right_after_the_start_finds_the_services_that_the_seed_knows() {
    let site = Site::new();
    let seed = site.node("seed").start().await.unwrap();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.serve("db", &handler).await;
    met(&[&seed, &db]).await;
    site.network.delay(Duration::from_millis(20));
    let client = site.client().await;
    assert_eq!(DeskClient::new(&client).write().await.unwrap(), "db");
}

/// This test uses real sockets, since nodes on one machine discover each other through files.
#[tokio::test]
async fn error_names_a_neighbour_with_another_cookie_when_no_node_is_available() {
    let dir = tempfile::tempdir().unwrap();
    let node = |name: &str, cookie: &str| {
        nebula::Node::builder(name).realm("cookies").cookie(cookie).runtime_dir(dir.path())
    };
    let server = node("server", "one").serve(TestHandler::new("server", Behavior::Answer));
    let server = server.start().await.unwrap();
    let client = node("client", "another").start().await.unwrap();
    let desk = DeskClient::new(&client);
    let named = async {
        loop {
            let error = desk.act().await.unwrap_err().to_string();
            if error.contains("found no other node in its realm, tried: ")
                && error.contains("cluster secret")
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, named).await.unwrap();
    client.shutdown().await.unwrap();
    server.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn node_that_was_shut_down_makes_no_calls() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    let desk = DeskClient::new(&client);
    assert!(desk.act().await.is_ok());
    client.shutdown().await.unwrap();
    let began = Instant::now();
    let told = "the calling node has been shut down";
    let error = desk.act().await.unwrap_err();
    assert!(error.to_string().contains(told), "{error}");
    let error = desk.act().all().await.unwrap_err();
    assert!(error.to_string().contains(told), "{error}");
    assert_eq!((began.elapsed(), handler.count().began), (Duration::ZERO, 1));
}
