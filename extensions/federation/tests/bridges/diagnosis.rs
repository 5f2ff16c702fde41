//! What callers and operators are told when nothing crosses.

use macula::{IncidentCause, IncidentKind};
use nebula::event;
use nebula::prelude::*;
use nebula_federation::Bridge;
use serde::{Deserialize, Serialize};
use test_support::CapturedLog;
use tokio::time::sleep;

use crate::fixture::{OUTER, SECOND, Shop, StockClient, World};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Order;

/// The subjects and details of a node's ongoing incidents of one kind.
fn ongoing(node: &Node, kind: IncidentKind) -> Vec<String> {
    let incidents = node.mesh().incidents().into_iter();
    let ongoing = incidents.filter(|it| it.kind == kind && it.last < 2 * SECOND);
    let mut all = Vec::from_iter(ongoing.map(|it| format!("{}: {}", it.subject, it.detail)));
    all.sort();
    all
}

#[tokio::test(start_paused = true)]
async fn misspelled_event_names_are_reported_on_their_side() {
    let mut world = World::new();
    let office = world.start("hq", "office").await;
    let hq = world.bridge("hq", "hq-1").export_events(["Order", "Order:2", "Orders"]);
    let hq = hq.start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import_events(["order@hq", "Order@hp"]);
    let shop = shop.start().await.unwrap();
    sleep(12 * SECOND).await;
    office.publish(Order).await.unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(ongoing(hq.inner(), IncidentKind::UnpublishedExport), ["Order:2: ", "Orders: "]);
    assert_eq!(
        ongoing(shop.inner(), IncidentKind::MissingImport),
        [
            "Order@hp: no bridge of cluster `hp` is reachable (reachable: hq)",
            "order@hq: cluster `hq` does not export it, or has no node that serves it \
             (exported: Order, Order:2, Orders)"
        ]
    );
    let incidents = shop.inner().mesh().incidents();
    let cause = |import: &str| incidents.iter().find(|it| it.subject == import)?.cause;
    assert_eq!(cause("Order@hp"), Some(IncidentCause::Unreachable));
    assert_eq!(cause("order@hq"), Some(IncidentCause::NotOffered));
}

#[tokio::test(start_paused = true)]
async fn call_error_names_the_cluster_that_is_cut_off_until_it_returns() {
    let shop = Shop::start(1).await;
    shop.world.cut_link(&shop.hq_bridges, &shop.shop_bridges);
    sleep(4 * SECOND).await;
    for name in ["Stock", "Stock@hq", "Stock@*"] {
        let error = StockClient::named(&shop.till, name).unwrap().left(0).await.unwrap_err();
        assert!(error.to_string().contains("cannot import `Stock@hq`: no "), "{error}");
    }
    shop.world.network.heal();
    sleep(30 * SECOND).await;
    assert_eq!(shop.stock.left(0).await.unwrap(), "far");
    assert_eq!(shop.till.cluster().instances("nebula.bridge")[0].metadata.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn call_error_names_a_misspelled_import() {
    let mut world = World::new();
    world.stock("hq", "far").await;
    let till = world.start("shop", "till").await;
    world.bridge("hq", "hq-1").export(["Stock"]).start().await.unwrap();
    world.bridge("shop", "shop-1").import(["Stok@hq"]).start().await.unwrap();
    sleep(3 * SECOND).await;
    let error = StockClient::new(&till).left(0).await.unwrap_err().to_string();
    assert!(error.contains("does not offer `Stock`, and cannot import `Stok@hq`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn name_that_two_clusters_share_is_a_warning() {
    test_support::isolate!();
    let log = CapturedLog::default();
    tracing_subscriber::fmt().with_writer(log.clone()).init();
    let mut world = World::new();
    world.bridge("hq", "hq-1").start().await.unwrap();
    world.bridge("hq", "hq-2").start().await.unwrap();
    sleep(70 * SECOND).await;
    assert!(log.lines("uses its name").is_empty());
    let copy = Bridge::builder("hq", world.node("staging", "copy"), world.node(OUTER, "copy"));
    copy.start().await.unwrap();
    sleep(70 * SECOND).await;
    assert_eq!(log.lines("uses its name").len(), 3);
}
