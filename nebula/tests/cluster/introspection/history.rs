//! The history that nodes record, and operator actions, in virtual time.

use std::time::Duration;

use futures_util::future::join_all;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::{Departure, Incident, IncidentCause, IncidentKind, PastFigures};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, run};
use test_support::CapturedLog;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

#[service(global, max_concurrent = 1, queue = 1)]
trait Orders {
    /// Returns the name of the node after some seconds.
    #[api(timeout = "60s")]
    async fn place(&self, seconds: u32) -> String;
}

#[derive(Clone)]
struct Desk(&'static str);

impl Orders for Desk {
    async fn place(&self, seconds: u32) -> String {
        sleep(seconds * SECOND).await;
        self.0.to_owned()
    }
}

async fn start_desk(cluster: &mut Cluster, name: &'static str) -> TestNode {
    cluster.node(name).serve(Desk(name)).start().await
}

async fn departure(node: &TestNode, name: &str) -> Option<Departure> {
    node.cluster().history().await.departures.into_iter().find(|gone| gone.name == name)
}

fn incidents(node: &TestNode, kind: IncidentKind) -> Vec<Incident> {
    node.mesh().incidents().into_iter().filter(|incident| incident.kind == kind).collect()
}

#[test]
fn node_is_missed_when_it_crashes_and_not_when_it_shuts_down() {
    run(1, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let crashed = start_desk(&mut cluster, "db-1").await;
        let stopped = start_desk(&mut cluster, "db-2").await;
        cluster.settle().await;
        let addr = web.nodes().get(crashed.id()).unwrap().addr();
        cluster.kill(&crashed);
        cluster.shutdown(&stopped).await.unwrap();
        sleep(MINUTE).await;

        let lost = departure(&web, "db-1").await.unwrap();
        assert!(lost.is_missed() && !lost.has_left && lost.services == ["Orders"], "{lost:?}");
        assert!(addr.is_some() && lost.addr == addr && (MINUTE / 2..=MINUTE).contains(&lost.ago));
        let left = departure(&web, "db-2").await.unwrap();
        assert!(left.has_left && !left.is_missed(), "{left:?}");
        for (kind, name) in [(IncidentKind::Lost, "db-1"), (IncidentKind::Left, "db-2")] {
            let subjects = Vec::from_iter(incidents(&web, kind).into_iter().map(|it| it.subject));
            assert_eq!(subjects, [name]);
        }

        cluster.restart(&crashed).await;
        cluster.settle().await;
        assert_eq!(departure(&web, "db-1").await, None);
    });
}

#[test]
fn lost_node_is_remembered_when_all_that_saw_it_are_restarted_one_by_one() {
    run(2, async |mut cluster| {
        let mut nodes = [cluster.node("a").start().await, cluster.node("b").start().await];
        let db = start_desk(&mut cluster, "db").await;
        cluster.settle().await;
        cluster.kill(&db);
        sleep(MINUTE).await;
        for node in &mut nodes {
            cluster.shutdown(node).await.unwrap();
            *node = cluster.restart_as_new(node).await;
            sleep(10 * SECOND).await;
        }
        let lost = departure(&nodes[1], "db").await.unwrap();
        assert!(lost.is_missed() && lost.ago > MINUTE, "{lost:?}");

        assert!(
            nodes[0].cluster().forget("db").await && !nodes[0].cluster().forget("nobody").await
        );
        cluster.kill(&nodes[0]);
        assert!(!departure(&nodes[1], "db").await.unwrap().is_missed());
    });
}

#[test]
fn new_node_fetches_the_departures_without_the_incidents() {
    run(2, async |mut cluster| {
        let witness = cluster.node("witness").start().await;
        let db = start_desk(&mut cluster, "db").await;
        cluster.settle().await;
        cluster.kill(&db);
        sleep(MINUTE).await;
        let newcomer = cluster.node("newcomer").start().await;
        sleep(10 * SECOND).await;
        let mut served = witness.mesh().served_calls();
        served.retain(|it| it.service == "nebula.node" && it.counts.ended > 0);
        assert_eq!(Vec::from_iter(served.iter().map(|it| &it.method)), ["departures"]);
        cluster.kill(&witness);
        assert!(departure(&newcomer, "db").await.unwrap().is_missed());
    });
}

#[test]
fn failed_fetch_of_departures_is_logged_and_retried() {
    test_support::isolate!();
    let log = CapturedLog::default();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone());
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    run(2, async |mut cluster| {
        let witness = cluster.node("witness").start().await;
        let db = start_desk(&mut cluster, "db").await;
        cluster.settle().await;
        cluster.kill(&db);
        sleep(MINUTE).await;
        let newcomer = cluster.node("newcomer").start().await;
        while newcomer.nodes().get(witness.id()).is_none_or(|it| it.runtime().is_none()) {
            sleep(SECOND / 10).await;
        }
        cluster.pause(&witness);
        sleep(10 * SECOND).await;
        let lines = log.lines("cannot fetch the departures");
        assert!(lines.first().is_some_and(|line| line.contains("witness")), "{lines:?}");

        cluster.resume(&witness);
        sleep(2 * MINUTE).await;
        cluster.kill(&witness);
        assert!(departure(&newcomer, "db").await.unwrap().is_missed());
    });
}

#[test]
fn lost_node_is_not_missed_when_one_with_another_name_does_its_job() {
    run(3, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let pod = start_desk(&mut cluster, "shop-x7k").await;
        cluster.settle().await;
        cluster.kill(&pod);
        sleep(MINUTE).await;
        cluster.node("script").start().await;
        sleep(5 * SECOND).await;
        assert!(departure(&web, "shop-x7k").await.unwrap().is_missed());
        start_desk(&mut cluster, "shop-p2m").await;
        sleep(5 * SECOND).await;
        let lost = departure(&web, "shop-x7k").await.unwrap();
        assert_eq!((lost.is_missed(), lost.replaced_by.as_deref()), (false, Some("shop-p2m")));
    });
}

#[tokio::test]
async fn departure_is_remembered_when_the_only_node_that_saw_it_restarts() {
    let (realm, dir) = (nebula::testing::TestRealm::new(), tempfile::tempdir().unwrap());
    let start = async || realm.node("web").identity(dir.path().join("key")).start().await.unwrap();
    let web = start().await;
    let db = realm.node("db").serve(Desk("db")).start().await.unwrap();
    // Wait until the node has appeared in a snapshot.
    while web.mesh().incidents().iter().all(|incident| incident.subject != "db") {
        sleep(SECOND / 20).await;
    }
    db.shutdown().await.unwrap();
    let stored = async {
        while !dir.path().join("key.departures").exists() {
            sleep(SECOND / 20).await;
        }
    };
    tokio::time::timeout(MINUTE, stored).await.unwrap();
    web.shutdown().await.unwrap();

    let web = start().await;
    let [gone] = &web.cluster().history().await.departures[..] else {
        panic!("expected one departure")
    };
    assert_eq!((&*gone.name, gone.id), ("db", db.id()));
    web.shutdown().await.unwrap();
}

#[test]
fn drained_node_finishes_its_calls_and_gets_no_more_until_it_is_resumed() {
    run(4, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let first = start_desk(&mut cluster, "db-1").await;
        start_desk(&mut cluster, "db-2").await;
        cluster.settle().await;
        let (orders, id) = (OrdersClient::new(&web), first.id());
        let caller = orders.clone();
        let running = tokio::spawn(async move { caller.place(10).to(id).await });
        sleep(SECOND).await;

        assert_eq!(web.cluster().drain(id, 2 * SECOND).await.unwrap(), ["Orders"]);
        assert_eq!(web.cluster().drain(id, MINUTE).await.unwrap(), [""; 0]);
        assert_eq!(running.await.unwrap().unwrap(), "db-1");
        for _ in 0..20 {
            assert_eq!(orders.place(0).await.unwrap(), "db-2");
        }
        sleep(3 * SECOND).await;
        assert!(web.nodes().get(id).unwrap().runtime().unwrap().is_drained);

        assert_eq!(web.cluster().resume(id).await.unwrap(), [""; 0]);
        assert_eq!(orders.place(0).to(id).await.unwrap(), "db-1");
    });
}

#[test]
fn rejected_calls_count_for_their_method_and_are_one_incident() {
    run(5, async |mut cluster| {
        let (web, db) = (cluster.node("web").start().await, start_desk(&mut cluster, "db").await);
        cluster.settle().await;
        let orders = OrdersClient::new(&web);
        let calls = join_all((0..10).map(|_| orders.place(2).into_future()));
        let failed = calls.await.iter().filter(|result| result.is_err()).count() as u64;
        sleep(2 * SECOND).await;

        let report = web.cluster().report(db.id()).await.unwrap();
        let method = report.methods.iter().find(|method| method.method == "place").unwrap();
        assert!(failed > 0 && method.refused >= failed, "{failed}: {method:?}");
        assert_eq!(method.failed, method.refused);
        let [overload] = &incidents(&db, IncidentKind::Overloaded)[..] else { panic!("one") };
        assert_eq!((&*overload.subject, overload.count), ("Orders.place", method.refused));
    });
}

#[test]
fn metrics_show_when_calls_were_made() {
    run(6, async |mut cluster| {
        let (web, db) = (cluster.node("web").start().await, start_desk(&mut cluster, "db").await);
        sleep(5 * MINUTE).await;
        for _ in 0..30 {
            OrdersClient::new(&web).place(1).await.unwrap();
        }
        sleep(2 * MINUTE).await;
        let figures = web.diagnostics().figures(db.id(), 4 * MINUTE).await.unwrap();
        let step = PastFigures::STEP.as_secs_f32();
        let calls = |steps: &[PastFigures]| -> f32 {
            steps.iter().map(|figures| figures.calls_per_second * step).sum()
        };
        let last_minute = figures.len() - (60.0 / step) as usize;
        assert!((25.0..35.0).contains(&calls(&figures)), "{figures:?}");
        assert!(calls(&figures[last_minute..]) < 2.0, "{figures:?}");
    });
}

#[test]
fn report_is_forwarded_when_only_other_nodes_reach_a_node() {
    run(7, async |mut cluster| {
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        cluster.node("between").start().await;
        cluster.settle().await;
        assert_eq!(a.cluster().report(b.id()).await.unwrap().through, None);
        cluster.partition(&[&a], &[&b]);
        sleep(20 * SECOND).await;
        assert_eq!(a.cluster().report(b.id()).await.unwrap().through.as_deref(), Some("between"));
    });
}

#[test]
fn rejection_expires_some_minutes_after_the_foreign_node_has_gone() {
    run(8, async |mut cluster| {
        let node = cluster.node("a").start().await;
        let stranger = cluster.node("b").with(|node| node.cookie("the cookie of another cluster"));
        let stranger = stranger.start().await;
        sleep(MINUTE).await;
        cluster.kill(&stranger);
        let [refused] = &incidents(&node, IncidentKind::Refused)[..] else { panic!("one") };
        assert!(refused.detail.contains("cluster secret") && refused.count > 1, "{refused:?}");
        assert_eq!(refused.cause, Some(IncidentCause::WrongCookie));
        let report = node.cluster().report(node.id()).await.unwrap();
        assert_eq!(report.refused_peers[0].cause, IncidentCause::WrongCookie);
        assert_eq!(
            incidents(&stranger, IncidentKind::NoSeed)[0].cause,
            Some(IncidentCause::RejectedByPeer)
        );
        assert!(!node.mesh().refusals().is_empty());
        sleep(6 * MINUTE).await;
        assert!(node.mesh().refusals().is_empty());
        assert!(incidents(&node, IncidentKind::Refused)[0].last >= 6 * MINUTE);
    });
}

#[test]
fn drain_and_resume_reach_all_members_without_waiting_for_gossip() {
    run(1, async |mut cluster| {
        let mut nodes = Vec::new();
        for number in 0..12 {
            nodes.push(cluster.node(format!("n{number}")).start().await);
        }
        cluster.settle().await;
        let (admin, id) = (nodes[0].cluster(), nodes[1].id());
        let count_witnesses = async || {
            // One second for the node's next sample, and one for each member's next snapshot.
            sleep(2 * SECOND + SECOND / 20).await;
            let views = nodes.iter().filter_map(|node| node.nodes().get(id));
            views.filter(|info| info.runtime().is_some_and(|it| it.is_drained)).count()
        };
        for _ in 0..3 {
            admin.drain(id, SECOND).await.unwrap();
            assert_eq!(count_witnesses().await, nodes.len());
            admin.resume(id).await.unwrap();
            assert_eq!(count_witnesses().await, 0);
        }
    });
}
