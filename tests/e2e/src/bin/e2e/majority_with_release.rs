//! Counts majorities among two servers of 0.1.2 or later and a current one: `majority_with_release NODE`.
//!
//! Pass that release's `node` binary. The current server is `e2e node`.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

use e2e::{LedgerClient, PATIENCE, Site, home, until};
use nebula::call::QuorumError;
use nebula::prelude::*;

const OLD: [&str; 2] = ["old-1", "old-2"];
const ALL: [&str; 3] = ["new", "old-1", "old-2"];

pub fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let old = args.first().ok_or("missing argument: the earlier release's `node` binary")?;
    let new = env::current_exe()?;
    let dir = env::temp_dir().join(format!("majority-{}", std::process::id()));
    run(&dir, Path::new(old), &new);
    // The logs are kept on failure.
    Ok(fs::remove_dir_all(dir)?)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn run(dir: &Path, old: &Path, new: &Path) {
    let sites = |name| {
        fs::create_dir_all(dir.join(name)).unwrap();
        [Site::new(&dir.join(name), old), Site::new(&dir.join(name), new).subcommand("node")]
    };
    tokio::join!(without_a_count(sites("a")), with_a_count_on_the_new_server(sites("b")));
    println!("one of three was no majority after drains or crashes");
}

async fn without_a_count([old, site]: [Site; 2]) {
    let [old_1, _old_2] = old.serve_all(OLD).await;
    let new = site.serve("new").await;
    let caller = site.node("caller").start().await.unwrap();
    assert_majority(&site, &caller, &ALL).await;

    for (drained, live) in [(OLD, "new"), (["new", "old-1"], "old-2")] {
        drain(&caller, drained).await;
        wait_for_reports(&caller, drained, true).await;
        assert_majority(&site, &caller, &[live]).await;
        for name in drained {
            caller.cluster().resume(caller.nodes().by_name(name).unwrap().id()).await.unwrap();
        }
        wait_for_reports(&caller, drained, false).await;
        assert_majority(&site, &caller, &ALL).await;
    }

    old_1.kill().await;
    assert_majority(&site, &caller, &["new", "old-2"]).await;
    new.kill().await;
    assert_majority(&site, &caller, &["old-2"]).await;

    // Only the old survivor can tell the next caller who was lost.
    let departures = site.dir().join("old-2.key.departures");
    until("the survivor has stored both losses", async || {
        let file = fs::read(&departures).unwrap_or_default();
        ["new", "old-1"].iter().all(|name| String::from_utf8_lossy(&file).contains(name))
    })
    .await;
    caller.shutdown().await.unwrap();
    let late = site.node("late").start().await.unwrap();
    assert_majority(&site, &late, &["old-2"]).await;
}

/// An old server does not say what it has withdrawn, so a caller that never saw it serve needs the count.
async fn with_a_count_on_the_new_server([old, site]: [Site; 2]) {
    let _old = old.serve_all(OLD).await;
    let _new = site.serve_with("new", home(), |it| _ = it.env("NODE_REPLICAS", "3")).await;
    let operator = site.node("operator").start().await.unwrap();
    assert_majority(&site, &operator, &ALL).await;
    drain(&operator, OLD).await;
    site.sees(&operator, &["new"]).await;

    let late = site.node("late").start().await.unwrap();
    assert_majority(&site, &late, &["new"]).await;
}

async fn drain(operator: &Node, names: [&str; 2]) {
    for name in names {
        let id = operator.nodes().by_name(name).unwrap().id();
        operator.cluster().drain(id, PATIENCE).await.unwrap();
    }
}

/// The record of an old server does not tell a drain from a stopped service, but its load report does.
async fn wait_for_reports(caller: &Node, names: [&str; 2], is_drained: bool) {
    let has_reported = |name: &&str| {
        let node = caller.nodes().by_name(name);
        node.is_some_and(|it| it.runtime().is_some_and(|it| it.is_drained == is_drained))
    };
    until("the load reports have arrived", async || names.iter().all(has_reported)).await;
}

/// Checks that a majority needs two of three, once the caller sees exactly the `live` servers.
async fn assert_majority(site: &Site, caller: &Node, live: &[&str]) {
    site.sees(caller, live).await;
    match (live.len(), LedgerClient::new(caller).find(site.call()).quorum(majority()).await) {
        (1, Err(QuorumError::Unreachable { workers: 1, required: 2 })) => {}
        (2.., Ok(votes)) => assert_eq!((votes.required(), votes.total()), (2, 3), "{live:?}"),
        (_, result) => panic!("{} with {live:?}: {result:?}", caller.name()),
    }
}
