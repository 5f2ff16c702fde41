//! Uses each new feature of the protocol on the server's nodes, and panics if one fails.

use std::time::SystemTime;

use futures_util::StreamExt as _;
use nebula::dht::Record;
use nebula::diagnostics::{IncidentCause, WorkKind};
use nebula::nodes::node;
use nebula::prelude::*;
use nebula::{NodeBuilder, Selector, TraceContext, event};
use nebula_gateway::Gateway;
use released_93d7a749::{
    Browser, Device, PATIENCE, Price, REPLICAS, SECOND, Samples, Sold, StockClient, TillClient,
    next, price, sorted, topology, until,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use crate::{ControlClient, KEYS};

/// The server's cluster.
struct Site<'a> {
    samples: Samples,
    seed: &'a str,
}

impl Site<'_> {
    fn node(&self, name: &str, certs: &str) -> NodeBuilder {
        self.samples.node(name, certs).seed(self.seed)
    }

    async fn join(&self, name: &str, certs: &str) -> Node {
        let node = self.node(name, certs).start().await.unwrap();
        node.wait_for_services(["Control"], PATIENCE).await.unwrap();
        until("both replicas", async || node.nodes().serving("Stock").count() == 2).await;
        node
    }
}

pub async fn run(seed: &str) -> nebula::Result<()> {
    let site = Site { samples: Samples::copy(), seed };
    let (web, ops) = (site.join("web-1", "web").await, site.join("ops", "ops").await);
    topologies(&site, &web).await;
    dht(&web).await;
    claims(&site, &web).await;
    event_feed(&web).await;
    undecodable_event(&web).await;
    denials(&site).await;
    reports(&web, &ops).await;
    revoked_key(&site, &ops).await;
    leaves(&site, &web).await;
    ops.shutdown().await?;
    web.shutdown().await
}

/// Only the server's topology names `db-3`.
async fn topologies(site: &Site<'_>, web: &Node) {
    let votes = StockClient::new(web).count().quorum(majority()).await.unwrap();
    assert_eq!((votes.total(), votes.missing()), (3, &["db-3".to_owned()][..]));

    // An edit that changes no replica has another hash, so the caller must fetch the server's.
    let larger = topology().node("web-2", ["web"]).unwrap();
    let caller = site.node("web-2", "web").topology(larger).start().await.unwrap();
    let stock = StockClient::new(&caller);
    let votes = stock.count().wait_for_provider().quorum(majority()).await.unwrap();
    assert_eq!(votes.total(), REPLICAS.len());
    caller.shutdown().await.unwrap();
}

async fn dht(web: &Node) {
    let publish = |n| web.dht().publish(Record::new(format!("client/{n}")).metadata("ram"));
    let publications = Vec::from_iter((0..KEYS).map(|n| publish(n).unwrap()));
    web.dht().flush().await.unwrap();
    let control = ControlClient::new(web);
    for n in 0..KEYS {
        let providers = web.dht().lookup(&format!("server/{n}")).await.unwrap();
        let [provider] = &providers[..] else { panic!("{providers:?}") };
        assert_eq!((&*provider.name, &*provider.metadata), ("db-1", &b"ssd"[..]));
        let found = control.lookup(&format!("client/{n}")).await.unwrap();
        assert_eq!(found, [("web-1".to_owned(), b"ram".to_vec())]);
    }
    drop(publications);
    web.dht().flush().await.unwrap();
    until("the withdrawal", async || control.lookup("client/0").await.unwrap().is_empty()).await;
}

/// The server must not serve a retained event that a departed publisher has replaced.
async fn claims(site: &Site<'_>, web: &Node) {
    let control = ControlClient::new(web);
    control.publish("tea", 100).await.unwrap();
    control.publish("coffee", 200).await.unwrap();
    let publisher = site.join("web-3", "web").await;
    publisher.publish(price("tea", 120)).await.unwrap();
    publisher.shutdown().await.unwrap();

    let mut prices = web.subscribe::<Price>().await.unwrap();
    assert_eq!(next(&mut prices).await.product, "coffee");
    // A live event follows the retained ones of its publisher.
    control.publish("milk", 90).await.unwrap();
    assert_eq!(next(&mut prices).await.product, "milk");
}

async fn event_feed(web: &Node) {
    let gateway = Gateway::new(web).expose_public_events("Price");
    let mut browser = Browser::open(gateway, "GET /events/Price?key=cocoa", "", "").await;
    for cents in [300, 310] {
        ControlClient::new(web).publish("cocoa", cents).await.unwrap();
        assert_eq!(browser.event().await, Some(json!({ "product": "cocoa", "cents": cents })));
    }
}

/// The server's subscription tells the publisher that it cannot decode an event.
async fn undecodable_event(web: &Node) {
    #[event]
    #[derive(Deserialize, Serialize)]
    struct Stocked {
        count: Option<u32>,
    }

    let publish = |count| web.publish(Stocked { count }).at_least(1).acknowledged();
    publish(Some(1)).await.unwrap();
    publish(None).await.unwrap_err();
    publish(Some(2)).await.unwrap();
}

async fn denials(site: &Site<'_>) {
    let guest = site.join("guest-1", "guest").await;
    let error = StockClient::new(&guest).count().await.unwrap_err();
    assert!(matches!(error, CallError::Denied(_)) && error.executed() == Executed::No, "{error:?}");
    // Only the denial of a policy ends up here, so this needs the marker in the reply.
    let mut tap = guest.cluster().watch_events("Price", None);
    let denial = timeout(PATIENCE, tap.try_next()).await.unwrap();
    assert!(matches!(denial, Err(CallError::Denied(_))), "{denial:?}");
    drop(tap);
    guest.shutdown().await.unwrap();
}

async fn reports(web: &Node, ops: &Node) {
    let id = |name| ops.nodes().by_name(name).unwrap().id();
    let trace = TraceContext::recorded().to_string();
    let stock = StockClient::new(web);
    stock.reorder().header("traceparent", &trace).to(id("db-1")).await.unwrap_err();
    let found = ops.cluster().samples(id("db-1"), None, trace.split('-').nth(1)).await.unwrap();
    let sample = found.samples.iter().find(|it| it.name == "Stock.reorder").unwrap();
    assert!(sample.kind == WorkKind::Call && sample.has_failed, "{sample:?}");

    let report = async |name| ops.cluster().report(id(name)).await.unwrap();
    let has_failure = async || {
        let mut work = report("db-1").await.work.unwrap().into_iter();
        work.any(|it| it.name == "Stock.reorder" && it.recent.failed() == 1)
    };
    until("the failure", has_failure).await;
    let policy = report("db-1").await.trust.unwrap().policy.unwrap();
    assert_eq!(Some(policy), ops.mesh().trust_status().policy);
    let hub = report("hub-1").await.hub.unwrap();
    assert!(hub.leaves == 1 && hub.is_accepting && hub.services.contains_key("Till"), "{hub:?}");
}

/// The server enforces the revocation of a key, and sends its holder the notice.
async fn revoked_key(site: &Site<'_>, ops: &Node) {
    ops.mesh().revoke(&site.samples.certificate("stolen").key, SystemTime::now()).unwrap();
    let server = ops.nodes().by_name("db-1").unwrap().id();
    let report = async || ops.cluster().report(server).await.unwrap();
    until("the revocation", async || report().await.trust.unwrap().revocations == 1).await;

    let stolen = site.node("stolen-1", "stolen").join_timeout(SECOND / 10).start().await.unwrap();
    until("the exclusion", async || stolen.is_excluded()).await;
    let is_revoked = Some(IncidentCause::CertificateRevoked);
    let has_cause = async || report().await.refused_peers.iter().any(|it| it.cause == is_revoked);
    until("the cause", has_cause).await;
    stolen.shutdown().await.unwrap();
}

/// Both sides have a caller and a leaf, first with the server's hub and then with the client's.
async fn leaves(site: &Site<'_>, web: &Node) {
    let till = site.samples.leaf("till-2").seed(site.seed).serve(Device(2)).start().await.unwrap();
    let control = ControlClient::new(web);
    let mut prices = till.subscribe::<Price>().key("sugar").await.unwrap();
    let mut use_hub = async |hub: &str, cents: u32| {
        let has_both = async || {
            let leaves = web.cluster().leaves(Selector::any()).await.unwrap().attached;
            leaves.iter().filter(|it| &*it.hub.name == hub).count() == 2 && leaves.len() == 2
        };
        until(hub, has_both).await;

        let tills = TillClient::new(web);
        for name in ["till-1", "till-2"] {
            assert_eq!(tills.caller().on(node(name)).await.unwrap(), "web-1");
            assert_eq!(control.call_till(name).await.unwrap(), "db-1");
            let receipts = tills.receipts(3).on(node(name)).await.unwrap();
            assert_eq!(receipts.collect::<Vec<_>>().await, [Ok(0), Ok(1), Ok(2)]);
        }
        assert_eq!(sorted(tills.number().all().await.unwrap().ok()), [&1, &2]);

        let stock = StockClient::new(&till);
        assert_eq!(stock.count().on(node("db-1")).await, Ok(Some(7)));
        assert!(matches!(stock.purge().await, Err(CallError::Denied(_))));
        assert_eq!(TillClient::new(&till).caller().on(node("till-1")).await.unwrap(), "till-2");

        control.publish("sugar", cents).await.unwrap();
        while next(&mut prices).await.cents != cents {}
        till.publish(Sold { till: "till-2".into(), cents }).acknowledged().await.unwrap();
        for receiver in ["group", "subscription"] {
            let line = format!("{receiver} till-2 {cents}");
            until(&line, async || control.sales().await.unwrap().contains(&line)).await;
        }
    };
    use_hub("hub-1", 1).await;
    let hub = site.join("hub-2", "hub").await;
    control.stop_hub().await.unwrap();
    use_hub("hub-2", 2).await;
    drop(prices);
    till.shutdown().await.unwrap();
    hub.shutdown().await.unwrap();
}
