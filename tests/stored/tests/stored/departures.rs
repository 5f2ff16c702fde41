//! `*.departures`, a node's history of the members that it has lost.

use nebula::NodeBuilder;
use stored::shop::{CatalogClient, Replica};
use stored::{HOUR, Samples};

use crate::fixture::{Shelf, StockClient, lone_node};

fn stored_node(files: &Samples) -> NodeBuilder {
    files.renew_departures("node.key.departures");
    lone_node("web").identity(files.path("node.key"))
}

#[tokio::test]
async fn departures_keep_their_causes_and_details() {
    let files = Samples::copy("0.1.0");
    let node = stored_node(&files).start().await.unwrap();
    let mut departures = node.cluster().history().await.departures;
    departures.sort_by(|a, b| a.name.cmp(&b.name));
    let [lost, left, forgotten] = &departures[..] else { panic!("{departures:?}") };

    assert_eq!((&*lost.name, &*lost.machine), ("db-1", "h1"));
    assert_eq!(lost.id.to_string(), files.read("lost.id"));
    assert!(lost.is_missed() && lost.was_voter && !lost.was_relay && lost.replaced_by.is_none());
    assert!(lost.tags == ["db", "eu"] && lost.services == ["Mail"]);
    assert!(lost.addr.unwrap().ip().is_loopback() && lost.ago < HOUR);
    assert!(left.name == "db-2" && left.has_left && !left.is_missed());
    assert!(forgotten.name == "db-3" && forgotten.is_forgotten && !forgotten.has_left);
    node.shutdown().await.unwrap();
}

/// Without their memberships, the replaced `db-1` would count, and the drained `db-2` would not.
#[tokio::test]
async fn departures_keep_the_roster() {
    let files = Samples::copy("0.1.3");
    let node = stored_node(&files).tag("db").serve(Shelf).start().await.unwrap();
    assert_eq!(node.cluster().history().await.departures.len(), 2);
    assert_eq!(StockClient::new(&node).count().missing_nodes().await, ["db-2"]);
    node.shutdown().await.unwrap();
}

/// Only the file knows that the lost `x-1` was in the group `x`, whose count is 3.
#[tokio::test]
async fn departure_keeps_its_group_and_its_count() {
    let files = Samples::copy("0.1.4");
    let node = stored_node(&files).replica_group("y").replicas(1);
    let node = node.serve(Replica("web".into())).start().await.unwrap();
    let replies = CatalogClient::new(&node).host().all().await.unwrap();
    assert_eq!(replies.total(), 4, "{replies:?}");
    assert!(replies.missing().iter().any(|name| name == "x-1"), "{replies:?}");
    node.shutdown().await.unwrap();
}
