//! Clients can discover how to log in.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request};
use nebula::Headers;
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula_gateway::{Gateway, Login};
use serde_json::{Value, json};
use tower::ServiceExt as _;

#[service(global)]
trait Door {
    /// Fails with this HTTP status code.
    #[api]
    async fn open(&self, http: u16) -> Result<(), Status>;
}

struct Locked;

impl Door for Locked {
    async fn open(&self, http: u16) -> Result<(), Status> {
        Err(Status::new("locked", http, "the door is locked"))
    }
}

async fn nobody(_: Parts) -> Result<Headers, Status> {
    Err(Status::unauthorized("log in first"))
}

fn gateway(node: &Node) -> Gateway {
    Gateway::new(node).expose("Door", ["open"]).expose_tools("Door", ["open"]).expose_events("Rang")
}

/// Sends a `POST` request if there is a body, and else a `GET` request.
async fn send(app: &Router, path: &str, body: &str) -> (u16, HeaderMap, Value) {
    let request = if body.is_empty() { Request::get(path) } else { Request::post(path) };
    let request =
        request.header("content-type", "application/json").header("origin", "http://localhost");
    let response = app.clone().oneshot(request.body(Body::from(body.to_owned())).unwrap()).await;
    let (parts, body) = response.unwrap().into_parts();
    let body = serde_json::from_slice(&to_bytes(body, 1 << 20).await.unwrap()).unwrap_or_default();
    (parts.status.as_u16(), parts.headers, body)
}

#[tokio::test(start_paused = true)]
async fn each_401_has_a_challenge_and_the_document_has_the_scheme() {
    let mut cluster = Cluster::new(7);
    let node = cluster.node("server").serve(Locked).start().await;
    let bearer = json!({ "bearer": { "type": "http", "scheme": "bearer" } });
    let key = json!({ "apiKey": { "type": "apiKey", "in": "header", "name": "x-key" } });
    for (login, scheme, schemes, security) in [
        (None, "Bearer ", bearer, json!([{ "bearer": [] }, {}])),
        (Some(Login::header("x-key")), "ApiKey ", key, json!([{ "apiKey": [] }])),
    ] {
        let gateway = gateway(&node).caller(nobody).origins(["http://localhost"]);
        let app = login.into_iter().fold(gateway, Gateway::login).router();
        for (path, body) in [("/Door/open", "{}"), ("/mcp", "{}"), ("/events/Rang", "")] {
            let (status, headers, _) = send(&app, path, body).await;
            assert!(
                status == 401 && headers["www-authenticate"].to_str().unwrap().starts_with(scheme)
            );
            assert!(
                headers["access-control-expose-headers"].to_str().unwrap().contains("www-auth")
            );
        }
        let document = send(&app, "/openapi.json", "").await.2;
        assert_eq!(
            [&document["components"]["securitySchemes"], &document["security"]],
            [&schemes, &security]
        );
        assert_eq!(send(&app, "/.well-known/oauth-protected-resource", "").await.0, 404);
    }
}

#[tokio::test(start_paused = true)]
async fn method_error_gets_a_challenge_for_401_and_never_a_success_code() {
    let mut cluster = Cluster::new(7);
    let node = cluster.node("server").serve(Locked).start().await;
    let app = gateway(&node).router();
    for (http, sent) in [(401, 401), (403, 403), (200, 500), (204, 500), (304, 500), (101, 500)] {
        let (status, headers, body) = send(&app, "/Door/open", &format!("[{http}]")).await;
        assert_eq!((status, &body["code"]), (sent, &json!("locked")), "{http}");
        assert_eq!(headers.contains_key("www-authenticate"), http == 401);
    }
}

#[tokio::test(start_paused = true)]
async fn challenge_leads_to_the_issuer_from_a_nested_router() {
    let mut cluster = Cluster::new(7);
    let node = cluster.node("server").serve(Locked).start().await;
    let login = Login::oauth("http://localhost/id/", "http://localhost/api/", ["read", "write"]);
    let gateway = gateway(&node).caller(nobody).origins(["http://localhost"]).login(login.unwrap());
    let app = Router::new().nest("/api", gateway.router());
    for (path, resource) in [("/api/mcp", "/api/mcp"), ("/api/Door/open", "/api")] {
        let headers = send(&app, path, "{}").await.1;
        let parts = Vec::from_iter(headers["www-authenticate"].to_str().unwrap().split('"'));
        assert_eq!(
            [parts[0], parts[2], parts[3]],
            ["Bearer resource_metadata=", ", scope=", "read write"]
        );
        let metadata = send(&app, parts[1], "").await.2;
        assert_eq!(metadata["resource"], format!("http://localhost{resource}"));
        assert_eq!(metadata["authorization_servers"], json!(["http://localhost/id/"]));
    }
}

#[test]
fn oauth_rejects_what_would_break_the_challenge() {
    let good = "https://localhost";
    for url in [
        "",
        "localhost",
        "/api",
        "ftp://localhost",
        "https://localhost/?a",
        "https://localhost/\"",
        "https://localhost\r\n",
    ] {
        assert!(
            Login::oauth(url, good, ["a"]).unwrap_err().to_string().contains("issuer"),
            "{url}"
        );
        assert!(Login::oauth(good, url, ["a"]).unwrap_err().to_string().contains("public URL"));
    }
    for scope in ["", "a b", "\"", "ä"] {
        assert!(Login::oauth(good, good, [scope]).is_err(), "{scope}");
    }
}
