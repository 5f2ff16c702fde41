//! Tests which nodes a call is routed to.

use std::assert_matches;

use macula::identity::NodeId;
use nebula::CallError;
use nebula::call::Executed;
use nebula::prelude::*;
use tokio::time::Instant;

use crate::calls::failures::fixture::{Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};

#[service]
trait Private {
    #[api]
    async fn secret(&self) -> u8;
}

struct Safe;
impl Private for Safe {
    async fn secret(&self) -> u8 {
        42
    }
}

#[tokio::test(start_paused = true)]
async fn call_to_a_missing_node_fails_without_waiting() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    let nobody = NodeId::from_bytes([9; 32]);
    let desk = DeskClient::new(&client);
    let began = Instant::now();
    let error = desk.act().to(nobody).await.unwrap_err();
    assert_eq!(began.elapsed().as_millis(), 0);
    assert_matches!(error, CallError::NoProvider(_));
    assert_eq!(error.executed(), Executed::No);
    let says = format!("{} (is not a live member of this cluster)", nobody.short());
    assert!(error.to_string().contains(&says), "{error}");
    assert!(desk.act().to(nobody).all().await.is_err());
    // A node without services causes a different error.
    let error = desk.act().to(client.id()).await.unwrap_err();
    assert!(error.to_string().contains("client (does not serve it)"), "{error}");
    assert_eq!(handler.count().began, 0);
}

#[tokio::test(start_paused = true)]
async fn node_prefers_its_own_service() {
    let site = Site::new();
    let handlers = ["a", "b", "c"].map(|label| TestHandler::new(label, Behavior::Answer));
    let mut nodes = Vec::new();
    for handler in &handlers {
        nodes.push(site.node("db").tag("db").serve(handler.clone()).start().await.unwrap());
    }
    met(&nodes.iter().collect::<Vec<_>>()).await;
    let desk = DeskClient::new(&nodes[1]);
    for _ in 0..10 {
        assert_eq!(desk.act().await.unwrap(), "b");
        assert_eq!(desk.act().on(tag("db")).await.unwrap(), "b");
        assert_eq!(desk.act().on(node("db")).await.unwrap(), "b");
    }
    assert_eq!(handlers.map(|handler| handler.count().began), [0, 30, 0]);
}

#[tokio::test(start_paused = true)]
async fn service_that_is_not_global_is_unavailable_to_other_nodes() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let db = site.node("db").serve(Safe).serve(handler.clone()).start().await.unwrap();
    let client = site.client().await;
    met(&[&db, &client]).await;
    assert_eq!(PrivateClient::new(&db).secret().await, Ok(42));
    assert_eq!(PrivateClient::new(&db).secret().to(db.id()).await, Ok(42));
    let outside = PrivateClient::new(&client);
    for error in [
        outside.secret().await.unwrap_err(),
        outside.secret().to(db.id()).await.unwrap_err(),
        outside.secret().on(node("db")).await.unwrap_err(),
    ] {
        assert_matches!(error, CallError::NoProvider(_));
        let told = "db (is a remote node, and `Private` is not `#[service(global)]`";
        assert!(error.to_string().contains(told), "{error}");
    }
    let told = client.mesh().view();
    let told = told.nodes().iter().filter_map(|node| node.record.as_ref());
    let told: Vec<_> = told.flat_map(|record| &record.services).map(|s| s.name.clone()).collect();
    assert_eq!(told, ["Desk"]);
}
