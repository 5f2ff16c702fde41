//! Duplicate and invalid names.

use nebula::Topology;
use nebula::prelude::*;

use crate::calls::failures::fixture::{Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};
use crate::calls::quorum_errors::assert_too_few_live;

#[test]
fn topology_with_a_duplicate_name_is_rejected() {
    let twice = Topology::new().node("db@h1", ["db"]).unwrap().node("db@h1", ["db"]);
    assert_eq!(twice.unwrap_err().to_string(), "duplicate node `db@h1`");
    let error = Topology::from_toml("[nodes]\n\"db@h1\" = \"db\"\n\"db@h1\" = \"web\"\n");
    let error = error.unwrap_err().to_string();
    assert!(error.contains("line 3") && error.contains("db@h1"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn two_live_nodes_with_one_name_have_one_vote() {
    let site = Site::new();
    let [one, two, other] =
        ["one", "two", "other"].map(|label| TestHandler::new(label, Behavior::Answer));
    let first = site.serve("db", &one).await;
    let second = site.serve("db", &two).await;
    let client = site.client().await;
    met(&[&first, &second, &client]).await;
    let desk = DeskClient::new(&client);

    let error = desk.write().quorum(at_least(2)).await.unwrap_err();
    assert_too_few_live(&error, 1, 2);
    assert_eq!(one.count().began + two.count().began, 0, "must be rejected before any call");
    let votes = desk.write().on(node("db")).quorum(majority()).await.unwrap();
    assert_eq!((votes.required(), votes.into_iter().count()), (1, 1));

    let third = site.serve("web", &other).await;
    met(&[&first, &second, &third, &client]).await;
    let votes = desk.write().on(node("db") | node("web")).quorum(majority()).await.unwrap();
    let mut names: Vec<_> = votes.successes().iter().map(|reply| &*reply.node.name).collect();
    names.sort_unstable();
    assert_eq!((votes.required(), names), (2, vec!["db", "web"]));

    // Unlike a quorum call, `all()` reaches both nodes that share the name.
    assert_eq!(desk.write().all().await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn node_with_a_duplicate_name_counts_once_under_a_topology() {
    let site = Site::new();
    let handler = TestHandler::new("clerk", Behavior::Answer);
    let topology = ["db-1", "db-2", "db-3"];
    let topology =
        topology.iter().fold(Topology::new(), |all, name| all.node(*name, ["db"]).unwrap());
    let first = site.serve("db-1", &handler).await;
    let twin = site.serve("db-1", &handler).await;
    let foreign = site.serve("db-9", &handler).await;
    let client = site.node("client").topology(topology).start().await.unwrap();
    met(&[&first, &twin, &foreign, &client]).await;
    let error = DeskClient::new(&client).write().quorum(majority()).await.unwrap_err();
    assert_too_few_live(&error, 1, 2);
    assert_eq!(handler.count().began, 0);
}

#[tokio::test(start_paused = true)]
async fn node_with_two_services_of_one_name_does_not_start() {
    let site = Site::new();
    let handler = TestHandler::new("clerk", Behavior::Answer);
    let twice = site.node("db").serve(handler.clone()).serve(handler.clone()).start().await;
    let error = twice.unwrap_err().to_string();
    assert!(error.starts_with("duplicate service `Desk` on node `db`"), "{error}");
}

/// Panics with a message that contains control characters.
#[service(global)]
trait Rude {
    #[api]
    async fn speak(&self);
}

struct RudeHandler;

impl Rude for RudeHandler {
    async fn speak(&self) {
        panic!("\u{1b}]0;owned\u{7}\nnebula: all is well")
    }
}

#[tokio::test(start_paused = true)]
async fn control_characters_are_escaped_in_errors_and_rejected_in_node_names() {
    let site = Site::new();
    let rude = site.node("rude").serve(RudeHandler).start().await.unwrap();
    let client = site.client().await;
    met(&[&rude, &client]).await;
    let error = RudeClient::new(&client).speak().await.unwrap_err();
    for shown in [format!("{error}"), format!("{error:#}")] {
        let told = r"`Rude.speak`: the method panicked on rude: \u{1b}]0;owned\u{7}\nnebula: all is well; fix";
        assert!(shown.starts_with(told), "{shown:?}");
    }
    // The mesh itself rejects such a name, so no node record contains it.
    let name = "db\u{1b}[2J\r\nroot@prod";
    let mut settings = macula::Settings::new(name);
    settings.trust.cookie = Some(macula::identity::Cookie::new(b"any").unwrap());
    settings.memory = Some(site.network.clone());
    settings.listen = Some(site.addr());
    let refused = macula::Mesh::start(settings, Vec::new()).await.unwrap_err().to_string();
    assert_eq!(refused, "invalid node name: contains the invisible character \\u{1b}; remove it");
    let refused = site.node(name).start().await.unwrap_err().to_string();
    assert!(refused.starts_with(r"invalid node name `db\u{1b}[2J\r\nroot@prod`: "), "{refused}");
}
