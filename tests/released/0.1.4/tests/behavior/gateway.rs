//! What the versions change about the gateway's hooks.

use nebula::Headers;
use nebula::prelude::*;
use nebula_gateway::Gateway;
use released_70dcba00::{Replica, SECOND};
use tokio::time::sleep;
use tower_service::Service as _;

use crate::fixture::{assert_by_version, get};

#[test]
fn event_route_hides_a_transient_error_of_a_hook() {
    assert_by_version([503, 200, 200], async |mut cluster| {
        let node = cluster.node("gateway").start().await;
        let hook = |_| async { Err::<Headers, _>(Status::new("hook", 503, "")) };
        let router = Gateway::new(&node).expose_public_events("Order").caller(hook).router();
        get(router, "/events/Order", &[("accept", "text/event-stream")]).await.status().as_u16()
    });
}

#[test]
fn timeout_of_the_client_includes_the_hooks() {
    assert_by_version([200, 504, 504], async |mut cluster| {
        let node = cluster.node("gateway").serve(Replica("gateway".into())).start().await;
        let hook = |_| async {
            sleep(3 * SECOND).await;
            Ok::<_, Status>(Headers::new())
        };
        let mut router = Gateway::new(&node).expose("Catalog", ["host"]).caller(hook).router();
        let request = axum::http::Request::post("/Catalog/host").header("nebula-timeout", "1");
        let request = request.header("content-type", "application/json");
        let request = request.body(axum::body::Body::from("{}")).unwrap();
        router.call(request).await.unwrap().status().as_u16()
    });
}
