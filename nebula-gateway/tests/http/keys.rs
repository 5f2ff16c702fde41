//! Requests for the objects of a keyed service.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::http::request::Parts;
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula::{Headers, Service, Status};
use nebula_gateway::Gateway;
use tower::ServiceExt as _;

#[service(global, keyed)]
trait Named {
    #[api]
    async fn name(&self) -> String;
}

impl Named for String {
    async fn name(&self) -> String {
        self.clone()
    }
}

async fn ask(router: &Router, request: Request<Body>) -> (u16, String) {
    let response = router.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

async fn name(router: &Router, key: Option<&[u8]>) -> (u16, String) {
    let request = key
        .into_iter()
        .fold(Request::post("/Named/name"), |request, key| request.header("nebula-key", key));
    ask(router, request.body(Body::empty()).unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn request_reaches_the_object_of_its_header_unless_the_gateway_chooses_the_key() {
    let mut cluster = Cluster::new(1);
    let names = || Service::keyed(|key: String| async { Ok::<_, Status>(key) });
    let _server = cluster.node("server").serve_fresh(names).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let gateway = || Gateway::new(&web).expose("Named", ["name"]);
    let open = gateway().router();
    assert_eq!(name(&open, Some("zoë".as_bytes())).await, (200, "\"zoë\"".into()));
    let (status, text) = name(&open, None).await;
    assert!(status == 400 && text.contains("the header `nebula-key`"), "{text}");
    for key in [&b""[..], b"\xff", &[b'x'; 257]] {
        let (status, text) = name(&open, Some(key)).await;
        assert!(status == 400 && text.contains("invalid_key"), "{text}");
    }
    let (_, document) =
        ask(&open, Request::get("/openapi.json").body(Body::empty()).unwrap()).await;
    assert!(document.contains(r#""name":"nebula-key""#), "{document}");

    let own = gateway().caller(|_: Parts| async {
        let mut headers = Headers::new();
        headers.insert("nebula-key", "ada").unwrap();
        Ok(headers)
    });
    assert_eq!(name(&own.router(), Some(b"bob")).await, (200, "\"ada\"".into()));
}
