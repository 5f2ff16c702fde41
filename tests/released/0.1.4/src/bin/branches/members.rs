//! What is new within one cluster.

use std::fs;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::stream;
use macula::IncidentKind;
use nebula::call::QuorumError;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula_voter::{Voter, VoterState, Voters};
use released_70dcba00::{
    ArchiveClient, BasketClient, CatalogClient, Device, LOAD_ERROR, Order, PATIENCE, SECOND,
    baskets, until,
};
use tokio::time::sleep;

use crate::{ControlClient, Role, Seed, VISITS};

/// Starts a node of the server, and returns its address.
async fn start(control: &ControlClient, seed: &Seed, name: &str, role: Role) -> String {
    let seeds = Vec::from_iter(seed.address.clone());
    control.start(seed.realm.clone(), name.to_owned(), seeds, role).await.unwrap()
}

async fn stop(control: &ControlClient, names: &[&str]) {
    for name in names {
        control.stop(name.to_string()).await.unwrap();
    }
}

fn replica(group: &str, count: u16) -> Role {
    Role::Replica { group: group.to_owned(), count }
}

/// Replica groups, the surplus and the behaviour version in reports, and the deadline of an upload.
pub async fn rosters(control: &ControlClient) {
    let web = Seed::new("shards").node("web").start().await.unwrap();
    for (name, group, count) in [("x-1", "x", 1), ("x-2", "x", 1), ("y-1", "y", 3)] {
        start(control, &Seed::of(&web), name, replica(group, count)).await;
    }
    until("the replicas", async || web.nodes().serving("Catalog").count() == 3).await;

    let catalog = CatalogClient::new(&web);
    assert_eq!(catalog.host().all().await.unwrap().total(), 5);
    assert_eq!(catalog.host().on(tag("x")).quorum(majority()).await.unwrap().total(), 2);
    let error = catalog.host().quorum(majority()).await.unwrap_err();
    assert!(matches!(error, QuorumError::NoTarget(_)), "{error:?}");

    let first = || web.nodes().by_name("x-1").unwrap();
    let has_surplus = async || {
        let report = web.cluster().report(first().id()).await.unwrap();
        report.quorums.iter().any(|it| it.service == "Catalog" && it.surplus == 1)
    };
    until("the surplus", has_surplus).await;
    until("a load report", async || first().runtime().is_some()).await;
    assert_eq!(first().runtime().unwrap().behavior_version().as_deref(), Some("0.1.4"));

    assert_eq!(ArchiveClient::new(&web).extend(stream::pending::<u32>()).await, Ok(true));
    stop(control, &["x-1", "x-2", "y-1"]).await;
    web.shutdown().await.unwrap();
}

/// A seed ends the isolation of a node only if its record lacks the mark of an isolated node.
pub async fn isolation(control: &ControlClient) {
    let sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let unresponsive = sockets.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
    for (name, is_isolated) in [("stranded", true), ("founder", false)] {
        let seeds = if is_isolated { unresponsive.to_vec() } else { Vec::new() };
        let address =
            control.start(name.into(), name.into(), seeds, replica("x", 3)).await.unwrap();
        let node = Seed::new(name).node("web").seed(address).join_timeout(SECOND);
        let node = unresponsive.iter().fold(node, |node, seed| node.seed(seed));
        let node = node.start().await.unwrap();
        until("the seed's record", async || node.nodes().serving("Catalog").count() == 1).await;

        if is_isolated {
            sleep(3 * SECOND).await;
            assert!(node.mesh().is_isolated());
        } else {
            until("the end of the isolation", async || !node.mesh().is_isolated()).await;
        }
        node.shutdown().await.unwrap();
        stop(control, &[name]).await;
    }
}

/// A voter on a copy of the directory of the server's voter stops.
pub async fn duplicate_voter(control: &ControlClient) {
    let dir = tempfile::tempdir().unwrap();
    let (original, copy) = (dir.path().join("original"), dir.path().join("copy"));
    let web = Seed::new("locks").node("web").start().await.unwrap();
    start(control, &Seed::of(&web), "voter", Role::Voter(original.clone())).await;
    web.lock("billing").timeout(PATIENCE).await.unwrap().release().await;

    fs::create_dir(&copy).unwrap();
    fs::copy(original.join("votes"), copy.join("votes")).unwrap();
    let other = Seed::of(&web).node("copy").start().await.unwrap();
    let duplicate = Voter::new(copy).start_on(&other).await.unwrap();
    let has_stopped = async || {
        let status = Voters::of(&web).status().await;
        let has = |name: &str, state| status.iter().any(|it| it.name == name && it.state == state);
        has("copy", VoterState::Duplicate) && has("voter", VoterState::Leads) && !duplicate.leads()
    };
    until("the duplicate", has_stopped).await;
    other.shutdown().await.unwrap();
    web.shutdown().await.unwrap();
    stop(control, &["voter"]).await;
}

/// A sole voter delays its shutdown while a stopping node has a periodic run in flight.
pub async fn delayed_shutdown(control: &ControlClient) {
    // The voter rightly stops if either process stalls for half a second. But without the requests
    // to delay its shutdown, it would stop early in every trial.
    let mut has_waited = false;
    for trial in 0..5 {
        has_waited = has_waited || voter_outlasts_a_run(control, &format!("jobs-{trial}")).await;
    }
    assert!(has_waited, "the voter has never waited for the run");
}

async fn voter_outlasts_a_run(control: &ControlClient, realm: &str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let web = Seed::new(realm).node("web").grace(15 * SECOND).start().await.unwrap();
    start(control, &Seed::of(&web), "voter", Role::Voter(dir.path().to_owned())).await;

    // 1 while the run is in flight, and 2 afterwards.
    let progress = Arc::<AtomicU32>::default();
    let steps = progress.clone();
    web.every("cleanup", 3600 * SECOND, move |_| {
        let steps = steps.clone();
        async move {
            steps.store(1, SeqCst);
            sleep(4 * SECOND).await;
            steps.store(2, SeqCst);
        }
    });
    until("the run", async || progress.load(SeqCst) > 0).await;

    let stop_voter = async {
        let was_running = progress.load(SeqCst) == 1;
        stop(control, &["voter"]).await;
        was_running && progress.load(SeqCst) == 2
    };
    let (shutdown, has_waited) = tokio::join!(web.shutdown(), stop_voter);
    has_waited && shutdown.is_ok()
}

/// What a leaf learns and sends through the server's hub.
pub async fn fleet(control: &ControlClient) {
    let web = Seed::new("fleet").node("web").serve(baskets().open_to_leaves());
    let web = web.start().await.unwrap();
    start(control, &Seed::of(&web), "hub", Role::Hub).await;
    start(control, &Seed::of(&web), "db", replica("db", 2)).await;
    let leaf = Seed::of(&web).node("till").serve(Device).start().await.unwrap();

    // Only the typed listing has the replica that never started.
    let catalog = CatalogClient::new(&leaf);
    catalog.host().wait_for_provider().await.unwrap();
    let replies = catalog.host().all().await.unwrap();
    assert_eq!((replies.total(), replies.is_complete()), (2, false), "{replies:?}");

    let basket = BasketClient::new(&leaf).key("ada");
    basket.items().wait_for_provider().await.unwrap();
    for item in 0..200 {
        basket.add(item).cast().await.unwrap();
    }
    assert!(basket.items().await.unwrap().into_iter().eq(0..200));
    let error = BasketClient::new(&leaf).key("broken").items().await.unwrap_err();
    assert_eq!(error.activation_failure(), Some(LOAD_ERROR));

    // The replies to these uploads end with the age of the group's backlog.
    let handled = Arc::<AtomicU32>::default();
    let count = handled.clone();
    let handle = move |_: Received<Order>| {
        let count = count.clone();
        async move {
            sleep(SECOND / 5).await;
            count.fetch_add(1, SeqCst);
        }
    };
    web.subscribe::<Order>().group("billing").each(handle).await.unwrap();
    let is_delivered =
        async || leaf.publish(Order { number: 0 }).acknowledged_by("billing").await.is_ok();
    until("the group", is_delivered).await;
    let before = handled.load(SeqCst);
    for number in 1..=10 {
        leaf.publish(Order { number }).await.unwrap();
    }
    until("the backlog", async || handled.load(SeqCst) >= before + 10).await;

    leaf.shutdown().await.unwrap();
    stop(control, &["db", "hub"]).await;
    web.shutdown().await.unwrap();
}

/// A node that cannot load its file aborts each `fetch`, so the server's node reports an overdue sync.
pub async fn unreadable_file(control: &ControlClient) {
    let (dir, seed) = (tempfile::tempdir().unwrap(), Seed::new("state"));
    let first = seed.node("first").start().await.unwrap();
    first.persist_shared(dir.path()).await.unwrap();
    first.shared(VISITS).add(7).unwrap();
    first.shutdown().await.unwrap();
    let file = dir.path().join("shared.redb");
    let content = fs::read(&file).unwrap();
    fs::write(&file, "no database").unwrap();

    let store = seed.node("store").start().await.unwrap();
    store.persist_shared(dir.path()).await.unwrap_err();
    start(control, &Seed::of(&store), "reader", Role::Reader).await;
    assert_eq!(control.visits("reader".into()).await, Ok(None));
    let is_overdue = async || {
        let report = store.cluster().report(store.nodes().by_name("reader").unwrap().id()).await;
        report.unwrap().incidents.unwrap().iter().any(|it| it.kind == IncidentKind::SyncOverdue)
    };
    until("the incident", is_overdue).await;

    fs::write(&file, content).unwrap();
    store.persist_shared(dir.path()).await.unwrap();
    until("the sync", async || control.visits("reader".into()).await == Ok(Some(7))).await;
    stop(control, &["reader"]).await;
    store.shutdown().await.unwrap();
}
