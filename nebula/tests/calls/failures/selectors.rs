//! Selectors that name unknown nodes or tags, or select no node.

use std::assert_matches;

use nebula::CallError;
use nebula::Topology;
use nebula::call::{Executed, QuorumError};
use nebula::nodes::SelectorFault;
use nebula::prelude::*;
use tokio::time::Instant;

use crate::calls::failures::fixture::{Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};
use crate::calls::quorum_errors::assert_too_few_live;

#[service(global, on = "&stora")]
trait Mistagged {
    #[api]
    async fn act(&self);
}

#[service(global)]
trait Misnamed {
    #[api(on = "@stroe-1")]
    async fn act(&self);
}

struct Nothing;
impl Mistagged for Nothing {
    async fn act(&self) {}
}
impl Misnamed for Nothing {
    async fn act(&self) {}
}

fn topology() -> Topology {
    Topology::new().node("store-1@h1", ["store"]).unwrap().node("client", ["web"]).unwrap()
}

#[tokio::test(start_paused = true)]
async fn start_fails_when_attributes_name_nodes_or_tags_outside_the_topology() {
    let site = Site::new();
    let node = site.node("store-1@h1").tag("store").topology(topology());
    let error = node.serve_as::<MistaggedClient>(Nothing).start().await.unwrap_err().to_string();
    assert!(error.contains("invalid selector `&stora` on service `Mistagged`"), "{error}");
    assert!(
        error.contains("no configured node has the tag `stora`, did you mean `store`?"),
        "{error}"
    );

    let node = site.node("store-1@h1").tag("store").topology(topology());
    let error = node.serve_as::<MisnamedClient>(Nothing).start().await.unwrap_err().to_string();
    assert!(error.contains("no configured node is named `stroe-1`"), "{error}");
    assert!(error.contains("did you mean `store-1`?"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn call_fails_immediately_when_it_names_nodes_or_tags_outside_the_topology() {
    let site = Site::new();
    let handler = TestHandler::new("store", Behavior::Answer);
    let store = site.node("store-1@h1").tag("store").topology(topology());
    let store = store.serve(handler.clone()).start().await.unwrap();
    let client = site.node("client").tag("web").topology(topology()).start().await.unwrap();
    met(&[&store, &client]).await;
    let desk = DeskClient::new(&client);
    assert_eq!(desk.act().on(tag("store") & node("store-1")).await.unwrap(), "store");

    let began = Instant::now();
    for (selector, hint) in [
        (tag("stora"), "no configured node has the tag `stora`, did you mean `store`?"),
        (!tag("wbe"), "no configured node has the tag `wbe`, did you mean `web`?"),
        (node("stor-1"), "no configured node is named `stor-1`, did you mean `store-1`?"),
        (node("store-1@h2"), "did you mean `store-1@h1`?"),
        (tag("store") & tag("web"), "no configured node matches"),
    ] {
        let error = desk.act().on(selector.clone()).await.unwrap_err();
        assert_matches!(error, CallError::NoProvider(_));
        assert_eq!(error.executed(), Executed::No);
        assert!(error.to_string().contains(hint), "{error}");
        let error = desk.act().on(selector.clone()).all().await.unwrap_err();
        assert!(error.to_string().contains(hint), "{error}");
        let error = desk.act().on(selector.clone()).first().await.unwrap_err();
        assert!(error.to_string().contains(hint), "{error}");
        let error = desk.act().on(selector).quorum(majority()).await.unwrap_err();
        assert_matches!(error, QuorumError::NoTarget(_));
        assert!(error.to_string().contains(hint), "{error}");
    }
    assert_eq!(began.elapsed().as_millis(), 0, "the calls must fail without waiting");
    assert_eq!(handler.count().began, 1);
}

#[test]
fn empty_selector_is_rejected() {
    for text in ["", "   ", "\n"] {
        let error = text.parse::<Selector>().unwrap_err();
        assert_eq!(error.fault(), &SelectorFault::Empty);
        assert!(error.to_string().contains("a selector must not be empty; omit it"), "{error}");
    }
    assert!("()".parse::<Selector>().is_err());
}

// BLK-09
#[tokio::test(start_paused = true)]
async fn quorum_among_no_picked_nodes_is_unreachable() {
    let site = Site::new();
    let handler = TestHandler::new("store", Behavior::Answer);
    let store = site.serve("store", &handler).await;
    let desk = DeskClient::new(&store);
    let error = desk.act().pick_many(|_| None).quorum(at_least(2)).await.unwrap_err();
    assert_too_few_live(&error, 0, 2);
    assert_eq!(handler.count().began, 0);
}
