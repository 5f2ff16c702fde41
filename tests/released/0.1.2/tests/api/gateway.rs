//! Scopes and trace ids.

use nebula::Headers;
use nebula::prelude::*;
use nebula::testing::TestRealm;
use nebula_gateway::{Gateway, Keys, Scope};
use released_93d7a749::{Browser, Log, Shelf, ledgers, price};
use tokio::sync::watch;

async fn start_node() -> Node {
    let node = TestRealm::new().node("db").tag("db").serve(Shelf(Some(7)));
    node.serve(ledgers(&Log::default())).start().await.unwrap()
}

#[tokio::test]
async fn scope_limits_methods_and_actors() {
    let node = start_node().await;
    let status = async |scope: fn() -> Result<Scope, Status>, route: &str, key: &str| {
        let gateway = Gateway::new(&node).expose("Stock", ["count", "purge"]);
        let gateway = gateway.expose("Ledger", ["book"]).scope(move |_| async move { scope() });
        let (headers, body) = match key {
            "" => (String::new(), "{}"),
            key => (format!("nebula-key: {key}\r\n"), r#"{"entry": "open"}"#),
        };
        Browser::open(gateway, &format!("POST {route}"), &headers, body).await.status
    };
    let tenant = || {
        let scope = Scope::none().service("Ledger", Keys::prefix("acme/"));
        Ok(scope.method("Ledger", "book", Keys::one(7)).method("Stock", "count", Keys::all()))
    };
    for (route, key, expected) in [
        ("/Stock/count", "", 200),
        ("/Stock/purge", "", 403),
        ("/Ledger/book", "acme/ada", 200),
        ("/Ledger/book", "7", 200),
        ("/Ledger/book", "other/ada", 403),
    ] {
        assert_eq!(status(tenant, route, key).await, expected, "{route} {key}");
    }
    assert_eq!(status(|| Ok(Scope::all()), "/Stock/purge", "").await, 200);
    assert_eq!(status(|| Err(Status::unauthorized("log in")), "/Stock/count", "").await, 401);
}

#[tokio::test]
async fn scope_limits_events_until_it_is_revoked() {
    let node = start_node().await;
    node.publish(price("coffee", 300)).await.unwrap();
    node.publish(price("tea", 250)).await.unwrap();
    let (logout, session) = watch::channel(());
    let scope = move |_: Headers| {
        let mut session = session.clone();
        let revoked = async move { session.changed().await.unwrap() };
        async { Ok(Scope::none().events("Price", Keys::one("tea")).until(revoked)) }
    };
    let gateway = Gateway::new(&node).expose_events("Price").scope(scope);
    let mut browser = Browser::open(gateway, "GET /events/Price", "", "").await;
    assert_eq!(browser.event().await.unwrap()["product"], "tea");
    logout.send(()).unwrap();
    assert_eq!(browser.event().await, None);

    let gateway = || Gateway::new(&node).scope(|_| async { Ok(Scope::none()) });
    let open = |gateway| Browser::open(gateway, "GET /events/Price?key=coffee", "", "");
    assert_eq!(open(gateway().expose_events("Price")).await.status, 403);
    let mut browser = open(gateway().expose_public_events("Price")).await;
    assert_eq!(browser.event().await.unwrap()["cents"], 300);
}

#[tokio::test]
async fn response_has_the_id_of_its_recorded_trace() {
    let node = start_node().await;
    let open = |has_ids| {
        let gateway = Gateway::new(&node).expose("Stock", ["count"]).trace_ids(has_ids);
        Browser::open(gateway, "POST /Stock/count", "nebula-trace: record\r\n", "{}")
    };
    let response = open(true).await;
    let id = response.header("nebula-trace-id").unwrap();
    let found = node.cluster().samples(node.id(), None, Some(id)).await.unwrap();
    assert!(found.samples.iter().any(|it| it.name == "Stock.count"), "{found:?}");
    assert_eq!(open(false).await.header("nebula-trace-id"), None);
}
