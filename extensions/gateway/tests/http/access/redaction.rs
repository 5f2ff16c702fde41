//! What an error tells a client, on every route.

use std::future::pending;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use nebula::prelude::*;
use nebula::stream;
use nebula::testing::{Cluster, TestNode};
use nebula_gateway::Gateway;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;
use tower::ServiceExt as _;

use crate::PATIENCE;

#[derive(Debug, Deserialize, Serialize)]
enum CheckoutError {
    Database(Status),
}

#[service(global)]
trait Checkout {
    /// Propagates the error of a nested call that has not run.
    #[api]
    async fn nested(&self) -> Result<(), Status>;
    #[api]
    async fn wrapped(&self) -> Result<(), CheckoutError>;
    #[api]
    async fn batch(&self) -> Vec<Result<(), Status>>;
    #[api]
    async fn plain(&self) -> Result<(), String>;
    #[api]
    async fn items(&self) -> impl Stream<Item = Result<u32, String>>;
}

struct Till {
    absent: CheckoutClient,
}

impl Checkout for Till {
    async fn nested(&self) -> Result<(), Status> {
        self.absent.batch().no_wait().await?;
        Ok(())
    }

    async fn wrapped(&self) -> Result<(), CheckoutError> {
        Err(CheckoutError::Database(Status::conflict("secret").internal()))
    }

    async fn batch(&self) -> Vec<Result<(), Status>> {
        vec![Err(Status::internal_error("secret"))]
    }

    async fn plain(&self) -> Result<(), String> {
        Err("secret".into())
    }

    async fn items(&self) -> impl Stream<Item = Result<u32, String>> {
        stream::iter([Ok(1), Err("secret".into())])
    }
}

async fn start(cluster: &mut Cluster) -> TestNode {
    let node = cluster.node("app").start().await;
    node.serve(Till { absent: CheckoutClient::named(&node, "Absent").unwrap() }).await.unwrap();
    node
}

async fn post(app: &Router, path: &str, body: Value) -> String {
    let request = Request::post(path)
        .header("content-type", "application/json")
        .header("nebula-end", "line")
        .header("nebula-timeout", "2");
    let response = app.clone().oneshot(request.body(Body::from(body.to_string())).unwrap());
    let body = timeout(PATIENCE, response).await.expect("no response").unwrap().into_body();
    String::from_utf8_lossy(&to_bytes(body, usize::MAX).await.unwrap()).replace('\\', "")
}

/// The bodies that an HTTP client and an MCP host receive, without escapes.
async fn bodies(gateway: Gateway, method: &str) -> [String; 2] {
    let app = gateway.expose("Checkout", [method]).expose_tools("Checkout", [method]).router();
    let params = json!({ "name": format!("Checkout_{method}") });
    let tool = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    [post(&app, &format!("/Checkout/{method}"), json!([])).await, post(&app, "/mcp", tool).await]
}

#[tokio::test(start_paused = true)]
async fn error_of_a_nested_call_does_not_deny_that_the_method_ran() {
    let mut cluster = Cluster::new(1);
    let node = start(&mut cluster).await;
    for body in bodies(Gateway::new(&node), "nested").await {
        assert!(body.contains(r#""data":{"executed":"yes"}"#), "{body}");
    }
    let error = CheckoutClient::new(&node).nested().await.unwrap_err();
    for status in [error.status(), error.public(), Status::from(error)] {
        assert_eq!(status.get("executed"), Some("yes"));
    }
}

#[tokio::test(start_paused = true)]
async fn internal_status_is_withheld_at_any_depth_but_only_from_clients() {
    let mut cluster = Cluster::new(2);
    let node = start(&mut cluster).await;
    for method in ["wrapped", "batch"] {
        for body in bodies(Gateway::new(&node), method).await {
            assert!(body.contains("reference") && !body.contains("secret"), "{body}");
        }
    }
    let batch = node.call_raw("Checkout", "batch", json!([])).await.unwrap();
    assert_eq!(batch[0]["Err"]["message"], "secret");
}

#[tokio::test(start_paused = true)]
async fn timeout_of_the_client_covers_a_hook_that_hangs() {
    let mut cluster = Cluster::new(3);
    let node = start(&mut cluster).await;
    let gateway = || Gateway::new(&node);
    for gateway in [gateway().caller(|_| pending()), gateway().scope(|_| pending())] {
        for body in bodies(gateway, "plain").await {
            assert!(body.contains(r#""http":504"#), "{body}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn error_without_a_status_is_redacted_on_request() {
    let mut cluster = Cluster::new(4);
    let node = start(&mut cluster).await;
    let redacting = || Gateway::new(&node).redact_errors(true);
    for method in ["plain", "items"] {
        for body in bodies(Gateway::new(&node), method).await {
            assert!(body.contains("secret"), "{body}");
        }
        for body in bodies(redacting(), method).await {
            assert!(body.contains("reference") && !body.contains("secret"), "{body}");
        }
    }
    assert_eq!(bodies(redacting(), "nested").await, bodies(Gateway::new(&node), "nested").await);
}
