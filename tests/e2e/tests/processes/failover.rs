//! Clusters of real processes that are killed, frozen, restarted and shut down.
//!
//! No test depends on timing: each step waits for its condition with a long timeout, and an oracle
//! compares the results of the callers with the logs of the servers.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use e2e::{LedgerClient, Outcome, Overdrawn, Site, Traffic, Work, until};
use macula::MemberEvent;
use nebula::Topology;
use nebula::call::{Executed, QuorumError};
use nebula::prelude::*;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// Creates a cluster environment ([`Site`]) in a temporary directory.
fn site() -> (TempDir, Site) {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    (dir, site)
}

#[tokio::test]
async fn three_processes_answer_every_kind_of_call() {
    let (_dir, site) = site();
    let names = ["s1", "s2", "s3"];
    let servers = site.serve_all(names).await;
    let topology = names.into_iter().try_fold(Topology::new(), |t, name| t.node(name, ["ledger"]));
    let node = site.node("client").topology(topology.unwrap()).start().await.unwrap();
    site.sees(&node, &names).await;
    let ledger = LedgerClient::new(&node);

    assert_eq!(ledger.find(site.call()).await, Ok(2));
    let mut said = ledger.spend(site.call(), 101).await.unwrap_err();
    assert_eq!(said, CallError::App(Overdrawn { amount: 101 }));
    said = ledger.spend(site.call(), 7).to(node.id()).await.unwrap_err();
    assert_eq!(said.executed(), Executed::No, "the client serves nothing: {said}");

    let everyone = ledger.whoami().on(tag("ledger")).all().await.unwrap();
    assert!(everyone.is_complete());
    let pids: BTreeSet<_> = everyone.ok().map(|who| who.pid).collect();
    assert_eq!(pids, servers.iter().map(|server| server.pid()).collect());
    assert!(everyone.ok().all(|who| who.caller.as_deref() == Some("client")));

    let votes = ledger.add(site.call()).quorum(majority()).await.unwrap();
    assert_eq!(votes.required(), 2);
    assert!(votes.successes().iter().all(|reply| reply.value == 8), "{votes:?}");

    let picked = ledger.whoami().pick(|nodes| nodes.by_name("s2")).await.unwrap();
    assert_eq!(picked.name, "s2");

    // One of three configured nodes cannot form a majority, so the quorum is rejected before any
    // request is sent.
    let [s1, s2, s3] = servers;
    s1.kill().await;
    s2.leave().await;
    site.sees(&node, &["s3"]).await;
    let call = site.call();
    match ledger.add(call).quorum(majority()).await {
        Err(QuorumError::NoTarget(why)) if why.nodes().map(|it| it.0).eq(["s1", "s2"]) => {}
        other => panic!("{other:?}"),
    }
    s3.leave().await;
    assert_eq!(site.executions("s3", "add"), 1, "only the first quorum call should have run");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_calls_survive_a_kill_and_others_run_at_most_once() {
    let (_dir, site) = site();
    let [s1, s2, s3] = site.serve_all(["s1", "s2", "s3"]).await;
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &["s1", "s2", "s3"]).await;

    let steady = Traffic::start(&site, &node, 2, Work::Find, 15 * SECOND);
    let mut slow = JoinSet::new();
    until("s1 runs calls of both kinds", async || {
        // The target of a call is random, so keep calling until s1 is chosen.
        for work in [Work::FindSlowly(2 * SECOND), Work::AddSlowly(2 * SECOND)] {
            let (site, node) = (site.clone(), node.clone());
            slow.spawn(async move { work.once(&site, &node, 15 * SECOND).await });
        }
        let ran = |method| site.executions("s1", method) > 0;
        ran("find_slowly") && ran("add_slowly")
    })
    .await;
    s1.kill().await;
    let lost_by = Instant::now();
    let mut outcomes = slow.join_all().await;
    site.sees(&node, &["s2", "s3"]).await;
    println!("the kill was detected after {:?}", lost_by.elapsed());
    steady.more(20).await;
    outcomes.extend(steady.stop().await.into_iter().flatten());
    s2.kill().await;
    s3.kill().await;

    site.judge(&outcomes);
    let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.result.is_err()).collect();
    assert!(!failed.is_empty(), "calls should have been in flight on the killed node");
    for outcome in failed {
        let error = outcome.result.as_ref().unwrap_err();
        assert!(!outcome.idempotent, "{outcome:?}");
        assert_matches!(error, CallError::Disconnected(_) | CallError::Deadline(_), "{outcome:?}");
        assert_eq!(error.executed(), Executed::Unknown, "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn calls_avoid_a_suspected_frozen_node_until_it_continues() {
    let (_dir, site) = site();
    let [s1, s2] = site.serve_all(["s1", "s2"]).await;
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &["s1", "s2"]).await;
    let id = node.nodes().by_name("s1").unwrap().id();
    let ledger = LedgerClient::new(&node);
    let served = || site.executions("s1", "find");
    let mut events = node.mesh().watch_members();

    let traffic = Traffic::start(&site, &node, 4, Work::Find, 10 * SECOND);
    let once = Traffic::start(&site, &node, 2, Work::Add, 2 * SECOND);
    until("s1 receives traffic", async || served() > 0).await;
    let frozen = s1.freeze().await;
    until("the frozen node is suspected", async || node.mesh().peer(&id).suspect).await;
    let before = served();

    // A non-idempotent call pinned to this node waits for it until the deadline.
    let (call, start) = (site.call(), Instant::now());
    let error = ledger.add(call).to(id).timeout(SECOND).await.unwrap_err();
    let elapsed = start.elapsed();
    assert_matches!(error, CallError::Deadline(_), "{error:#}");
    assert_eq!(error.executed(), Executed::Unknown, "{error:#}");
    assert!(elapsed >= SECOND && elapsed < 2 * SECOND, "{elapsed:?}");
    let alone = Outcome { call, idempotent: false, elapsed, result: Err(error) };

    // A call to all nodes returns an error for the frozen node, and the replies of the others.
    let all = ledger.whoami().timeout(SECOND / 2).all().await.unwrap();
    assert_eq!(all.ok().map(|who| who.name.as_str()).collect::<Vec<_>>(), ["s2"]);
    let (silent, error) = all.failures().next().unwrap();
    assert!(silent.id == id && error.executed() == Executed::Unknown, "{silent}: {error:#}");
    assert_matches!(error, CallError::Deadline(_) | CallError::Disconnected(_), "{error:#}");

    traffic.more(200).await;
    frozen.thaw().await;
    until("the thawed node receives calls", async || served() > before + 10).await;

    // Freeze a node again, this time until it is declared dead. Callers get the same results.
    while events.try_recv().is_ok() {}
    let frozen = s1.freeze().await;
    until(
        "the frozen node is declared dead",
        async || matches!(events.try_recv(), Ok(MemberEvent::Down(down)) if down == id),
    )
    .await;
    traffic.more(50).await;
    let before = served();
    frozen.thaw().await;
    until("the node declared dead receives traffic again", async || served() > before + 10).await;

    let (callers, once) = (traffic.stop().await, once.stop().await);
    s1.kill().await;
    s2.kill().await;
    for outcomes in callers.iter().chain(&once) {
        // A node becomes suspect after half a second without a packet. `s1` was frozen twice.
        let slow = outcomes.iter().filter(|outcome| outcome.elapsed > SECOND * 2 / 5).count();
        assert!(slow <= 4, "{slow} calls of one caller waited for the frozen node");
    }
    for outcome in callers.iter().flatten() {
        assert!(outcome.result.is_ok() && outcome.elapsed < 3 * SECOND, "{outcome:?}");
    }
    for error in once.iter().flatten().filter_map(|outcome| outcome.result.as_ref().err()) {
        assert_matches!(error, CallError::Deadline(_) | CallError::Disconnected(_), "{error:#}");
        assert_eq!(error.executed(), Executed::Unknown, "{error:#}");
    }
    site.judge(&[callers.concat(), once.concat(), vec![alone]].concat());
}

#[tokio::test]
async fn node_restarted_with_its_key_keeps_its_id_on_any_port() {
    let (_dir, site) = site();
    let [s1, s2] = site.serve_all(["s1", "s2"]).await;
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &["s1", "s2"]).await;
    let id = node.nodes().by_name("s1").unwrap().id();
    assert_eq!(id.to_string(), s1.id());

    // The node restarts on the same port, before any other node has noticed.
    let (addr, pid) = (s1.addr(), s1.pid());
    s1.kill().await;
    let s1 = site.serve_at("s1", addr).await;
    assert_eq!((s1.id(), s1.addr()), (id.to_string().as_str(), addr));
    assert_ne!(s1.pid(), pid);
    site.reaches(&node, &s1).await;
    site.sees(&node, &["s1", "s2"]).await;

    // The node restarts on another port, after all nodes have noticed.
    s1.kill().await;
    site.sees(&node, &["s2"]).await;
    let s1 = site.serve("s1").await;
    assert_eq!(s1.id(), id.to_string());
    site.reaches(&node, &s1).await;
    assert_eq!(node.nodes().by_name("s1").unwrap().id(), id);

    // A client without earlier connections finds each node once.
    let late = site.node("late").start().await.unwrap();
    site.sees(&late, &["s1", "s2"]).await;
    let all = LedgerClient::new(&late).whoami().all().await.unwrap();
    let pids: Vec<_> = all.ok().map(|who| who.pid).collect();
    assert_eq!(pids, [s1.pid(), s2.pid()]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_fails_no_call() {
    let (_dir, site) = site();
    let servers = site.serve_all(["s1", "s2", "s3"]).await;
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &["s1", "s2", "s3"]).await;
    let traffic = Traffic::start(&site, &node, 4, Work::Find, 10 * SECOND);
    let once = Traffic::start(&site, &node, 4, Work::AddSlowly(SECOND / 50), 10 * SECOND);
    traffic.more(20).await;
    let mut restarted = Vec::new();
    for server in servers {
        let (name, addr) = (server.name().to_owned(), server.addr());
        assert!(server.leave().await.success());
        let server = site.serve_at(&name, addr).await;
        site.reaches(&node, &server).await;
        traffic.more(20).await;
        restarted.push(server);
    }
    let outcomes = [traffic.stop().await, once.stop().await].concat().concat();
    for server in restarted {
        assert!(server.leave().await.success());
    }
    site.judge(&outcomes);
    let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.result.is_err()).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_node_finishes_in_flight_calls_and_rejects_new_calls() {
    let (_dir, site) = site();
    let [mut s1, s2] = site.serve_all(["s1", "s2"]).await;
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &["s1", "s2"]).await;
    let ledger = LedgerClient::new(&node);
    let id = node.nodes().by_name("s1").unwrap().id();

    let mut running = JoinSet::new();
    for _ in 0..4 {
        let (ledger, call) = (ledger.clone(), site.call());
        running.spawn(async move {
            let start = Instant::now();
            let result = ledger.add_slowly(call, 3 * SECOND).to(id).timeout(20 * SECOND).await;
            Outcome { call, idempotent: false, elapsed: start.elapsed(), result }
        });
    }
    until("s1 runs four calls", async || site.executions("s1", "add_slowly") == 4).await;
    let traffic = Traffic::start(&site, &node, 2, Work::Add, 10 * SECOND);
    s1.dismiss();
    let mut outcomes = Vec::new();
    until("s1 rejects a call", async || {
        let (call, start) = (site.call(), Instant::now());
        let result = ledger.add(call).to(id).timeout(10 * SECOND).await;
        let refused = result.is_err();
        let outcome = Outcome { call, idempotent: false, elapsed: start.elapsed(), result };
        if let Err(error) = &outcome.result {
            assert_eq!(error.executed(), Executed::No, "{error:#}");
        }
        outcomes.push(outcome);
        refused
    })
    .await;
    assert!(running.try_join_next().is_none(), "the earlier calls should still be in flight");
    traffic.more(20).await;
    outcomes.extend(running.join_all().await);
    assert!(s1.leave().await.success());
    traffic.more(20).await;
    let added = traffic.stop().await.concat();
    assert!(s2.leave().await.success());

    let finished = outcomes.iter().filter(|outcome| outcome.elapsed > 2 * SECOND);
    assert_eq!(finished.filter(|outcome| outcome.result.is_ok()).count(), 4, "{outcomes:#?}");
    assert!(added.iter().all(|outcome| outcome.result.is_ok()), "{added:#?}");
    site.judge(&[outcomes, added].concat());
}

#[tokio::test]
async fn process_that_becomes_slow_loses_its_share_until_it_recovers() {
    let (_dir, site) = site();
    let _servers = site.serve_all(["s1", "s2", "s3"]).await;
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &["s1", "s2", "s3"]).await;
    let ledger = LedgerClient::new(&node);
    let share_of_s3 = async |calls: usize| {
        let before = site.executions("s3", "find_slowly");
        for _ in 0..calls {
            ledger.find_slowly(site.call(), SECOND / 100).timeout(60 * SECOND).await.unwrap();
        }
        (site.executions("s3", "find_slowly") - before) as f64 / calls as f64
    };
    until("s3 has its share", async || share_of_s3(60).await > 0.25).await;

    let marker = site.books().join("s3.slow");
    std::fs::write(&marker, "").unwrap();
    let (first, later) = (share_of_s3(20).await, share_of_s3(200).await);
    println!("the slow process got {first} of the first 20 calls, and {later} of the next 200");
    assert!(later < 0.05, "{later}");

    std::fs::remove_file(marker).unwrap();
    let recovered = Instant::now();
    until("s3 has its share again", async || share_of_s3(60).await > 0.25).await;
    println!("it had its share again after {:?}", recovered.elapsed());
}
