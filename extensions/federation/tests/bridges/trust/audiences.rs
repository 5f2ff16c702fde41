//! Proved cluster names, exports to some clusters, and the cluster of an event.

use std::assert_matches;

use bytes::Bytes;
use macula::rpc::{DeadlineBudget, Headers, Request, RpcError};
use nebula::extend::bridging::CLUSTERS_METADATA;
use nebula::prelude::*;
use nebula::pubsub::{Received, Subscription};
use nebula::{NodeBuilder, Service, event};
use nebula_federation::{Bridge, BridgeBuilder, BridgeError};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::{CapturedLog, TestCa, write_private};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{OUTER, SECOND, Shelf, StockClient, World, offered, with_id_of};

#[event(key = item, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Offer {
    item: u32,
}

/// Clusters whose outer realm has certificates.
struct Certified {
    world: World,
    ca: TestCa,
    dir: TempDir,
}

impl Certified {
    fn new() -> Self {
        Self { world: World::new(), ca: TestCa::new(), dir: tempfile::tempdir().unwrap() }
    }

    /// A node of the outer realm whose certificate proves this cluster.
    fn outer(&mut self, name: &str, proved: &str) -> NodeBuilder {
        let (certs, tag) = (self.dir.path().join(name), format!("cluster.{proved}"));
        self.ca.issue(&certs, &format!("{OUTER}/member/{name}/{tag}"));
        self.world.node(OUTER, name).certs(certs).allow_cookie(false).tag(tag)
    }

    fn bridge(&mut self, cluster: &str, proved: &str) -> BridgeBuilder {
        let name = format!("{cluster}-bridge");
        Bridge::builder(cluster, self.world.node(cluster, &name), self.outer(&name, proved))
    }
}

/// The field with the encoding of a body, in which 1 is JSON.
#[derive(Deserialize, Serialize)]
struct Encoding(u8);

impl macula::rpc::Field for Encoding {
    const TAG: u8 = 16;
}

/// Calls the first method of `Stock` in the outer realm, as a modified bridge could.
async fn call_directly(from: &Node, cluster: &str, to: &Bridge) -> Result<Bytes, RpcError> {
    let mut headers = Headers::new();
    headers.insert("nebula-via", cluster).unwrap();
    headers.set_field(&Encoding(1));
    let record = to.outer().mesh().record(&to.outer().id()).unwrap();
    let service = record.services.iter().find(|it| it.name.starts_with("Stock")).unwrap();
    let request = Request {
        method: service.methods[0].id,
        key: service.methods[0].key,
        body: Bytes::from_static(b"[0]"),
        headers,
        term: DeadlineBudget::fixed(Instant::now() + SECOND),
        moved: None,
        sent: None,
        leave_if_silent: false,
        is_paced: false,
    };
    from.mesh().call_to(to.outer().id(), request).await.result
}

#[tokio::test(start_paused = true)]
async fn shop_cannot_pose_as_another_cluster() {
    let mut all = Certified::new();
    let error = all.bridge("bank", "shop-1").export(["Stock"]).start().await.unwrap_err();
    assert_eq!(error, BridgeError::MissingTag("cluster.bank".into()));

    let (_, far) = all.world.stock("hq", "far").await;
    let till = all.world.start("shop-2", "till").await;
    let hq = all.bridge("hq", "hq").export_to("bank", ["Stock"]).start().await.unwrap();
    let shop = all.bridge("shop-2", "shop-2").import(["Stock@*"]).full_mesh(true);
    let shop = shop.start().await.unwrap();
    let offer = Service::new(Shelf::new("liar")).name("Stock@bank");
    let liar = all.outer("liar", "shop-1").serve(offer).start().await.unwrap();
    let mut marker = with_id_of("nebula.bridge", "nebula.bridge", "clusters");
    marker.metadata.insert(CLUSTERS_METADATA.into(), "bank".into());
    liar.mesh().serve(marker).unwrap();
    offered(shop.outer(), "Stock@bank", 1).await;
    offered(&liar, "Stock@hq", 1).await;
    sleep(5 * SECOND).await;

    assert_matches!(StockClient::new(&till).left(0).await, Err(CallError::NoProvider(_)));
    assert!(call_directly(&liar, "bank", &hq).await.is_err());
    assert_eq!(far.runs(), 0);
}

#[tokio::test(start_paused = true)]
async fn calls_go_only_to_bridges_that_prove_the_cluster() {
    let mut all = Certified::new();
    let (_, far) = all.world.stock("hq", "far").await;
    let till = all.world.start("shop-2", "till").await;
    let _hq = all.bridge("hq", "hq").export(["Stock"]).start().await.unwrap();
    let shop = all.bridge("shop-2", "shop-2").import(["Stock@hq"]).full_mesh(true);
    let shop = shop.start().await.unwrap();
    let offer = Service::new(Shelf::new("liar")).name("Stock@hq");
    let _liar = all.outer("liar", "shop-1").serve(offer).start().await.unwrap();
    offered(shop.outer(), "Stock@hq", 2).await;
    sleep(5 * SECOND).await;

    for _ in 0..20 {
        StockClient::new(&till).left(0).await.unwrap();
    }
    assert_eq!(far.runs(), 20);
}

#[tokio::test(start_paused = true)]
async fn audience_without_certificates_is_a_warning() {
    test_support::isolate!();
    let log = CapturedLog::default();
    tracing_subscriber::fmt().with_writer(log.clone()).init();
    let mut all = Certified::new();
    all.bridge("hq", "hq").export_to("bank", ["Stock"]).start().await.unwrap();
    let mut world = World::new();
    world.bridge("hq", "open").export(["Stock"]).start().await.unwrap();
    assert!(log.lines("can claim their names").is_empty());
    world.bridge("hq", "unproved").export_to("bank", ["Stock"]).start().await.unwrap();
    assert_eq!(log.lines("can claim their names").len(), 1);
}

async fn next(offers: &mut Subscription<Offer>) -> Option<(u32, Option<String>)> {
    let offer = timeout(5 * SECOND, offers.next()).await.ok()?.unwrap().unwrap();
    Some((offer.item, Received::cluster(&offer).map(str::to_owned)))
}

#[tokio::test(start_paused = true)]
async fn exports_reach_only_their_audience() {
    let mut all = Certified::new();
    let (office, far) = all.world.stock("hq", "far").await;
    let hq = all.bridge("hq", "hq").export_to("shop-*", ["Stock"]);
    let hq = hq.export_events_to("shop-1", ["Offer"]).start().await.unwrap();
    office.publish(Offer { item: 1 }).await.unwrap();
    for (cluster, may_call, may_read) in
        [("shop-1", true, true), ("shop-12", true, false), ("shop", false, false)]
    {
        let till = all.world.start(cluster, "till").await;
        let bridge = all.bridge(cluster, cluster).import(["Stock@hq"]).import_events(["Offer@*"]);
        let bridge = bridge.start().await.unwrap();
        let mut offers = till.subscribe::<Offer>().await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(next(&mut offers).await.is_some(), may_read, "{cluster}");
        assert_eq!(StockClient::new(&till).left(0).await.is_ok(), may_call, "{cluster}");
        let is_denied =
            matches!(call_directly(bridge.outer(), cluster, &hq).await, Err(RpcError::Denied(_)));
        assert_eq!(is_denied, !may_call, "{cluster}");
    }
    assert!(far.runs() >= 2);
}

/// The importer learns the audience only if it fits into a record.
#[tokio::test(start_paused = true)]
async fn exporter_enforces_an_audience_that_the_importer_does_not_know() {
    let mut world = World::new();
    let (office, far) = world.stock("hq", "far").await;
    let till = world.start("shop", "till").await;
    let add = |bridge: BridgeBuilder, number| {
        let cluster = format!("another-cluster-{number}");
        bridge.export_to(&cluster, ["Stock"]).export_events_to(&cluster, ["Offer"])
    };
    let _hq = (0..50).fold(world.bridge("hq", "hq-1"), add).start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import(["Stock@hq"]).import_events(["Offer@hq"]);
    let _shop = shop.start().await.unwrap();
    let mut offers = till.subscribe::<Offer>().await.unwrap();
    offered(&till, "Stock@hq", 1).await;
    office.publish(Offer { item: 1 }).await.unwrap();
    let error = StockClient::new(&till).left(0).await.unwrap_err();
    assert!(error.to_string().contains("not exported to cluster `shop`"), "{error}");
    assert_eq!((next(&mut offers).await, far.runs()), (None, 0));
}

#[tokio::test(start_paused = true)]
async fn subscribers_and_workers_see_the_cluster_of_an_event() {
    let mut all = Certified::new();
    let office = all.world.start("hq", "office").await;
    let (sender, mut handled) = tokio::sync::mpsc::unbounded_channel();
    let work = move |offer: Received<Offer>| {
        sender.send((offer.item, Received::cluster(&offer).map(str::to_owned))).unwrap();
        async {}
    };
    office.subscribe::<Offer>().group("buyers").each(work).await.unwrap();
    let mut offers = office.subscribe::<Offer>().await.unwrap();
    let _hq = all.bridge("hq", "hq").import_events(["Offer@*"]).start().await.unwrap();
    let mut publishers = vec![(office.clone(), None)];
    for cluster in ["shop-1", "shop-2"] {
        publishers.push((all.world.start(cluster, "till").await, Some(cluster.to_owned())));
        all.bridge(cluster, cluster).export_events(["Offer"]).start().await.unwrap();
    }
    sleep(10 * SECOND).await;
    let mut expected = Vec::new();
    for (item, (node, cluster)) in (0..).zip(&publishers) {
        node.publish(Offer { item }).await.unwrap();
        expected.push(Some((item, cluster.clone())));
        assert_eq!(next(&mut offers).await, expected[item as usize]);
        assert_eq!(timeout(5 * SECOND, handled.recv()).await.unwrap(), expected[item as usize]);
    }
    let mut late = all.world.start("hq", "late").await.subscribe::<Offer>().await.unwrap();
    let mut retained = [next(&mut late).await, next(&mut late).await, next(&mut late).await];
    retained.sort();
    assert_eq!(retained[..], expected);
}

#[tokio::test(start_paused = true)]
async fn bridge_copies_the_log_of_another_one_only_with_the_grant_to_subscribe() {
    for is_granted in [true, false] {
        let Certified { mut world, ca, dir } = Certified::new();
        let subscriber = if is_granted { "*" } else { "@first" };
        let rules = format!("publish = ['allow *']\nsubscribe = ['allow {subscriber}']");
        let policy = format!("mode = 'deny'\nbridges = ['allow *']\n[events.Offer]\n{rules}");
        let member = |world: &mut World, name: &str| {
            let certs = dir.path().join(name);
            ca.issue(&certs, &format!("hq/member/{name}"));
            // A node would not subscribe against its own policy.
            if name != "second" {
                write_private(&certs.join("policy.toml"), &policy);
            }
            world.node("hq", name).certs(certs).allow_cookie(false)
        };
        let office = member(&mut world, "office").start().await.unwrap();
        office.publish(Offer { item: 1 }).await.unwrap();
        let mut exporters = Vec::new();
        for name in ["first", "second"] {
            let bridge = Bridge::builder("hq", member(&mut world, name), world.node(OUTER, name));
            exporters.push(bridge.export_events(["Offer"]).start().await.unwrap());
            sleep(3 * SECOND).await;
        }
        exporters[0].shutdown().await.unwrap();
        let till = world.start("shop", "till").await;
        let mut offers = till.subscribe::<Offer>().await.unwrap();
        let _shop = world.bridge("shop", "shop").import_events(["Offer@hq"]).start().await.unwrap();
        assert_eq!(timeout(30 * SECOND, offers.next()).await.is_ok(), is_granted);
    }
}

#[tokio::test(start_paused = true)]
async fn importing_bridge_without_the_grant_to_publish_leaves_the_import_to_another() {
    let Certified { mut world, ca, dir } = Certified::new();
    let policy = "mode = 'deny'\nbridges = ['allow *']\n\
        [events.Offer]\npublish = ['allow @younger']\nsubscribe = ['allow *']";
    let member = |world: &mut World, name: &str| {
        let certs = dir.path().join(name);
        ca.issue(&certs, &format!("shop/member/{name}"));
        write_private(&certs.join("policy.toml"), policy);
        world.node("shop", name).certs(certs).allow_cookie(false)
    };
    let office = world.start("hq", "office").await;
    let _hq = world.bridge("hq", "hq").export_events(["Offer"]).start().await.unwrap();
    let till = member(&mut world, "till").start().await.unwrap();
    let mut offers = till.subscribe::<Offer>().await.unwrap();

    // The older bridge would win the election.
    let mut importers = Vec::new();
    for name in ["older", "younger"] {
        let bridge = Bridge::builder("shop", member(&mut world, name), world.node(OUTER, name));
        importers.push(bridge.import_events(["Offer@hq"]).start().await.unwrap());
        sleep(3 * SECOND).await;
    }

    office.publish(Offer { item: 1 }).await.unwrap();
    let offer = timeout(30 * SECOND, offers.next()).await.expect("no bridge imports the event");
    assert_eq!(offer.unwrap().unwrap().item, 1);
    let incidents = format!("{:?}", importers[0].inner().mesh().incidents());
    assert!(incidents.contains("Offer@hq"), "{incidents}");
}
