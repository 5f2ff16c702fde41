//! Postmortems of locks and queue groups, and the healthy uses of locks and voters that resemble them.
//!
//! `db-1` to `db-3` are voters. `app-1` and `app-2` take turns with the lock `billing`, and handle the
//! events of `web` as the queue group `mail`.

use std::future::pending;
use std::time::Duration;

use nebula::event;
use nebula::extend::diagnostics::WorkKind;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::testing::{Cluster, TestNode};
use nebula_voter::Voter;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::application::{Faults, SECOND};
use super::postmortems::{WIDTH, verdict};
use super::quorums::{assert_finds, repeat, snapshot_after};
use crate::doctor::cluster::voters::check_voters;
use crate::doctor::screen;
use crate::doctor::verdict::Health::{self, Degraded, Healthy, Unhealthy};
use crate::rows::{WorkRow, work_rows};
use crate::survey::{ClusterSnapshot, reports};

const VOTERS: [&str; 3] = ["db-1", "db-2", "db-3"];
const HOLD: Duration = Duration::from_millis(300);

#[event(idempotent)]
#[derive(Deserialize, Serialize)]
struct Sold {
    is_poison: bool,
}

struct Office {
    cluster: Cluster,
    voters: Vec<TestNode>,
    apps: Vec<TestNode>,
    web: TestNode,
    operator: TestNode,
    faults: Faults,
    /// The index of each app that gets a poison event.
    poisoned: mpsc::UnboundedReceiver<usize>,
    _directories: TempDir,
}

async fn take_turns(node: Node, faults: Faults) {
    loop {
        let Ok(_lock) = node.lock("billing").await else { return };
        if faults.has(&format!("{} deadlocks", node.name())) {
            let _again = node.lock("billing").await;
        }
        faults.hang(&format!("{} keeps the lock", node.name())).await;
        sleep(HOLD).await;
    }
}

impl Office {
    /// Returns once the office has run healthily for so long that no node looks like a script.
    async fn start() -> Self {
        let mut cluster = Cluster::new(1);
        let directories = TempDir::new().unwrap();
        let mut voters = Vec::new();
        for name in VOTERS {
            let directory = directories.path().join(name);
            let vote = move |node: Node| {
                let voter = Voter::new(&directory).among(VOTERS);
                async move { voter.start_on(&node).await.map(drop).map_err(nebula::Error::new) }
            };
            voters.push(cluster.node(name).on_start(vote).start().await);
        }

        let faults = Faults::default();
        let (poison, poisoned) = mpsc::unbounded_channel();
        let mut apps = Vec::new();
        for (index, name) in ["app-1", "app-2"].into_iter().enumerate() {
            let (faults, poison) = (faults.clone(), poison.clone());
            let work = move |node: Node| {
                tokio::spawn(take_turns(node.clone(), faults.clone()));
                let (faults, poison) = (faults.clone(), poison.clone());
                let handle = move |sold: Received<Sold>| {
                    let (faults, poison) = (faults.clone(), poison.clone());
                    async move {
                        if sold.is_poison {
                            poison.send(index).unwrap();
                            pending::<()>().await;
                        }
                        faults.hang(&format!("{name} stalls")).await;
                    }
                };
                async move {
                    node.subscribe::<Sold>().group("mail").each(handle).await?;
                    Ok(())
                }
            };
            apps.push(cluster.node(name).on_start(work).start().await);
        }

        let web = cluster.node("web").start().await;
        let operator = cluster.node("operator").start().await;
        cluster.settle().await;
        let publisher = Node::clone(&web);
        repeat(SECOND / 4, move || {
            let publisher = publisher.clone();
            async move { publisher.publish(Sold { is_poison: false }).await.is_ok() }
        });
        let office = Self {
            cluster,
            voters,
            apps,
            web,
            operator,
            faults,
            poisoned,
            _directories: directories,
        };
        office.assert_verdict(65, Healthy, "").await;
        office
    }

    fn inject(&self, fault: &'static str) {
        self.faults.0.lock().insert(fault);
    }

    /// The first three lines must have the parts of `cause`.
    async fn assert_verdict(&self, seconds: u32, health: Health, cause: &str) -> ClusterSnapshot {
        let snapshot = snapshot_after(seconds, &self.operator).await;
        let verdict = verdict(&snapshot);
        let lines = screen::render(&verdict, WIDTH, false);
        println!("{}\n", lines.join("\n"));
        let first_lines = lines[..lines.len().min(3)].join("\n");
        assert!(
            cause.split('…').all(|part| first_lines.contains(part)),
            "the cause is not {cause}"
        );
        assert_eq!(verdict.health(), health);
        snapshot
    }
}

fn locks(snapshot: &ClusterSnapshot) -> Vec<WorkRow> {
    let mut rows = work_rows(&reports(&snapshot.responses));
    rows.retain(|row| row.kind == WorkKind::Lock);
    rows
}

fn lock(snapshot: &ClusterSnapshot, name: &str) -> WorkRow {
    locks(snapshot).into_iter().find(|row| row.name == name).unwrap()
}

/// shakenfist/shakenfist#3802
#[tokio::test(start_paused = true)]
async fn lock_holder_deadlocks() {
    let office = Office::start().await;
    office.inject("app-1 deadlocks");
    let cause = "1 hold of lock `billing` on app-1 does not finish…the backlog is 2";
    let snapshot = office.assert_verdict(35, Degraded, cause).await;
    let row = lock(&snapshot, "billing");
    assert_eq!((row.state, row.running, row.backlog), ("stuck", 1, 2));
}

/// kurrent-io/KurrentDB#1604
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lock_holder_freezes() {
    let office = Office::start().await;
    office.inject("app-1 keeps the lock");
    sleep(SECOND).await;
    office.cluster.pause(&office.apps[0]);
    let snapshot = office.assert_verdict(35, Unhealthy, "✗ lost: app-1").await;
    assert_eq!(lock(&snapshot, "billing").state, "ok");
}

/// apache/activemq#2196
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_worker_of_a_queue_group_stalls() {
    let office = Office::start().await;
    office.inject("app-2 stalls");
    let cause = "queue group `mail` of `Sold` on app-2 (not on app-1)…not finish";
    let snapshot = office.assert_verdict(35, Degraded, cause).await;
    let text = screen::render(&verdict(&snapshot), WIDTH, true).join("\n");
    assert!(!text.contains("billing"), "a working lock is blamed: {text}");
}

/// incident.io's postmortem of a poison pill
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn poison_event_crashes_the_workers() {
    let mut office = Office::start().await;
    office.web.publish(Sold { is_poison: true }).await.unwrap();
    for _ in 0..3 {
        let index = office.poisoned.recv().await.unwrap();
        office.apps[index] = office.cluster.restart(&office.apps[index]).await;
    }
    office.assert_verdict(35, Degraded, "lost events of Sold@mail…three workers").await;
}

#[tokio::test(start_paused = true)]
async fn lock_of_a_leader_is_healthy() {
    let office = Office::start().await;
    for app in &office.apps {
        // A leader's first attempts may fail.
        for _ in 0..3 {
            app.lock("leader").await.unwrap().release().await;
        }
    }
    for node in office.apps.iter().map(|app| Node::clone(app)) {
        tokio::spawn(async move { node.lock("leader").await.unwrap().lost().await });
    }

    let snapshot = office.assert_verdict(60, Healthy, "").await;
    let row = lock(&snapshot, "leader");
    assert_eq!((row.state, row.running, row.backlog), ("ok", 1, 1));
    // A lock that is held for long on purpose reports no age, which would look like a stall.
    assert_eq!(row.oldest_ms, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lock_that_is_usually_held_for_long_is_healthy() {
    let mut cluster = Cluster::new(1);
    let app = cluster.node("app").start().await;
    Voter::in_memory().start_on(&app).await.unwrap();
    for node in [(); 3].map(|()| Node::clone(&app)) {
        tokio::spawn(async move {
            while let Ok(_lock) = node.lock("batch").await {
                sleep(20 * SECOND).await;
            }
        });
    }
    let operator = cluster.node("operator").start().await;
    let row = lock(&snapshot_after(310, &operator).await, "batch");
    assert_eq!((row.state, row.running, row.backlog), ("ok", 1, 2));
}

#[tokio::test(start_paused = true)]
async fn names_of_locks_are_grouped_and_limited() {
    let mut cluster = Cluster::new(1);
    let app = cluster.node("app").start().await;
    Voter::in_memory().start_on(&app).await.unwrap();
    let orders = ["order-17/items", "order-4f2a/items"].map(String::from);
    let letters = || 'a'..='l';
    let users = letters().flat_map(|first| letters().map(move |last| format!("{first}{last}")));
    for name in orders.into_iter().chain(users) {
        app.lock(name).await.unwrap().release().await;
    }
    // A request that is not granted leaves the backlog.
    let held = app.lock("aa").await.unwrap();
    app.lock("aa").timeout(SECOND).await.unwrap_err();
    drop(held);

    let snapshot = snapshot_after(10, &*cluster.node("operator").start().await).await;
    let rows = locks(&snapshot);
    assert_eq!(rows.len(), 128);
    assert!(rows.iter().all(|row| row.running + row.backlog == 0 && row.causes.is_empty()));
    assert!(lock(&snapshot, "order-*/items").per_second > 0.0);
}

#[tokio::test(start_paused = true)]
async fn graceful_restart_of_a_voter_is_no_problem() {
    let mut office = Office::start().await;
    for index in 0..VOTERS.len() {
        office.cluster.shutdown(&office.voters[index]).await.unwrap();
        let snapshot = office.assert_verdict(2, Degraded, "after a graceful shutdown").await;
        let gate = check_voters(&snapshot.voters, &snapshot.locks, &snapshot.incidents);
        assert!(gate.iter().any(|finding| finding.is_problem), "`nebula voters` must fail");

        office.voters[index] = office.cluster.restart(&office.voters[index]).await;
        for _ in 0..10 {
            sleep(SECOND / 4).await;
            let verdict = verdict(&snapshot_after(0, &office.operator).await);
            assert_eq!(verdict.problem_count(), 0, "{:#?}", verdict.causes);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_stays_away_is_a_problem() {
    let office = Office::start().await;
    office.cluster.shutdown(&office.voters[2]).await.unwrap();
    assert_finds(&snapshot_after(5, &office.operator).await, "! voters: db-3 is missing");
    office.assert_verdict(60, Unhealthy, "✗ voters: db-3 is missing…voters replace").await;

    office.cluster.shutdown(&office.voters[1]).await.unwrap();
    assert_finds(&snapshot_after(5, &office.operator).await, "✗ voters: locks are unavailable");
}
