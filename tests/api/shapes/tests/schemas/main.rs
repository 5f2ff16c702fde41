//! The schemas of the shapes, as validators, OpenAPI generators and MCP hosts see them.

mod arguments;
mod derived;
mod dialects;
mod replies;
mod strings;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use nebula::testing::{Cluster, TestNode};
use nebula_gateway::Gateway;
use serde_json::{Value, json};
use tower::ServiceExt as _;

struct Api {
    app: Router,
    _nodes: (Cluster, TestNode, TestNode),
}

impl Api {
    async fn start() -> Self {
        Self::with(|gateway| gateway).await
    }

    async fn with(configure: impl FnOnce(Gateway) -> Gateway) -> Self {
        let mut cluster = Cluster::new(7);
        let server = cluster.node("server").serve(shapes::Mirror).start().await;
        let node = cluster.node("gateway").start().await;
        cluster.settle().await;
        Self { app: configure(shapes::gateway(&node)).router(), _nodes: (cluster, server, node) }
    }

    async fn send(&self, request: Request<Body>) -> (u16, String) {
        let response = self.app.clone().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), 16 << 20).await.unwrap();
        (status, String::from_utf8(body.into()).unwrap())
    }

    async fn post(&self, path: &str, body: Value) -> (u16, String) {
        let request = Request::post(path).header("content-type", "application/json");
        self.send(request.body(body.to_string().into()).unwrap()).await
    }

    async fn document(&self) -> Value {
        let request = Request::get("/openapi.json").body(Body::empty()).unwrap();
        serde_json::from_str(&self.send(request).await.1).unwrap()
    }

    async fn rpc(&self, method: &str, params: Value) -> Value {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        serde_json::from_str::<Value>(&self.post("/mcp", body).await.1).unwrap()["result"].take()
    }

    async fn tool(&self, method: &str) -> Value {
        let tools = self.rpc("tools/list", json!({})).await;
        let mut tools = tools["tools"].as_array().unwrap().iter();
        tools.find(|tool| tool["title"] == format!("Shapes.{method}")).unwrap().clone()
    }

    async fn call(&self, method: &str, value: Value) -> Value {
        let call = json!({ "name": format!("Shapes_{method}"), "arguments": { "value": value } });
        self.rpc("tools/call", call).await
    }
}

/// Returns a function that validates values, including their formats.
fn validator(schema: &Value) -> impl Fn(&Value) -> Result<(), String> + use<> {
    let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
    compiler.enable_format_assertions();
    compiler.add_resource("urn:schema", schema.clone()).unwrap();
    let index = compiler.compile("urn:schema", &mut schemas).unwrap_or_else(|it| panic!("{it:#}"));
    move |value| schemas.validate(value, index).map_err(|error| format!("{value}: {error:#}"))
}

/// All objects in a JSON value, each with the key that holds it or its array.
fn objects<'v>(key: &'v str, value: &'v Value) -> Vec<(&'v str, &'v Value)> {
    match value {
        Value::Array(all) => all.iter().flat_map(|item| objects(key, item)).collect(),
        Value::Object(all) => {
            let inner = all.iter().flat_map(|(key, value)| objects(key, value));
            inner.chain([(key, value)]).collect()
        }
        _ => Vec::new(),
    }
}

fn has_gap(schema: &Value) -> bool {
    schema.to_string().contains("Not described")
}
