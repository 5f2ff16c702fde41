//! The types in the OpenAPI document, for services and events on other nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use nebula::prelude::*;
use nebula::stream::Incoming;
use nebula::testing::Cluster;
use nebula::{Status, event, stream};
use nebula_gateway::Gateway;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tower::ServiceExt as _;

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Item {
    sku: String,
    count: u16,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
enum PlaceError {
    SoldOut { left: u16 },
}

#[derive(Clone, Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
enum FindError {
    #[error("There is no order {0}")]
    #[status(code = 404, name = "not_found", public)]
    NoOrder(u64),
    #[error("the disk is full")]
    #[status(code = 507, name = "disk_full")]
    Disk,
    #[error("the key is wrong")]
    #[status(code = 500, name = "wrong_key")]
    Key {
        /// A schema gap, which the document must not mention.
        #[serde(rename(serialize = "out", deserialize = "in"))]
        key: u8,
    },
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Secret {
    #[serde(rename(serialize = "out", deserialize = "in"))]
    code: u8,
}

#[service(global)]
trait Orders {
    /// Places an order.
    #[api]
    async fn place(&self, items: Vec<Item>, note: Option<String>) -> Result<u64, PlaceError>;
    #[api]
    async fn find(&self, id: u64) -> Result<Item, FindError>;
    #[api]
    async fn cancel(&self) -> Result<(), Status>;
    #[api]
    async fn follow(&self) -> impl Stream<Item = Result<Item, String>>;
    #[api]
    async fn track(&self, id: u64) -> Result<impl Stream<Item = Result<u8, FindError>>, FindError>;
    #[api]
    async fn import(&self, items: Incoming<Item>);
    #[api]
    async fn ratio(&self, count: u64, of: u64) -> f64;
    #[api]
    async fn secret(&self, secret: Secret) -> Secret;
}

struct Shop;

impl Orders for Shop {
    async fn place(&self, _: Vec<Item>, _: Option<String>) -> Result<u64, PlaceError> {
        Err(PlaceError::SoldOut { left: 1 })
    }
    async fn find(&self, id: u64) -> Result<Item, FindError> {
        Err(FindError::NoOrder(id))
    }
    async fn cancel(&self) -> Result<(), Status> {
        Ok(())
    }
    async fn follow(&self) -> impl Stream<Item = Result<Item, String>> {
        stream::iter([])
    }
    async fn track(&self, id: u64) -> Result<impl Stream<Item = Result<u8, FindError>>, FindError> {
        match id {
            0 => Err(FindError::NoOrder(id)),
            1 => Ok(stream::iter([Err(FindError::NoOrder(id))])),
            _ => Ok(stream::iter([Err(FindError::Disk)])),
        }
    }
    async fn import(&self, _: Incoming<Item>) {}
    async fn ratio(&self, count: u64, of: u64) -> f64 {
        count as f64 / of as f64
    }
    async fn secret(&self, secret: Secret) -> Secret {
        secret
    }
}

mod stock {
    use super::*;

    /// How many times a `Counted` was deserialized.
    pub(super) static READ: AtomicUsize = AtomicUsize::new(0);

    /// A different type with the same name as the `Item` of `Orders`.
    #[event]
    #[derive(Clone, Debug, Deserialize, Serialize)]
    pub(super) struct Item {
        pub(super) shelves: BTreeMap<u32, u8>,
    }

    #[derive(Serialize)]
    pub(super) struct Counted;

    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            READ.fetch_add(1, Ordering::Relaxed);
            <()>::deserialize(from).map(|()| Self)
        }
    }

    #[service(global)]
    pub(super) trait Stock {
        #[api]
        async fn count(&self, counted: Counted);
    }

    pub(super) struct Shelf;

    impl Stock for Shelf {
        async fn count(&self, _: Counted) {}
    }
}

async fn ask(app: &Router, request: Request<Body>) -> (u16, Value) {
    let response = app.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, serde_json::from_slice(&body).unwrap())
}

async fn document(app: &Router) -> Value {
    ask(app, Request::get("/openapi.json").body(Body::empty()).unwrap()).await.1
}

fn component(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn keys(object: &Value) -> Vec<&str> {
    object.as_object().unwrap().keys().map(String::as_str).collect()
}

#[tokio::test(start_paused = true)]
async fn document_has_the_types_of_arguments_results_errors_and_items() {
    let mut cluster = Cluster::new(7);
    let _server = cluster.node("server").serve(Shop).start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    let methods = ["place", "find", "cancel", "follow", "track", "import", "ratio"];
    let document = document(&Gateway::new(&gateway).expose("Orders", methods).router()).await;
    let schemas = &document["components"]["schemas"];
    let names = ["Item", "OrdersFollowError", "PlaceError", "PlaceErrorResponse"];
    assert_eq!(keys(schemas)[..4], names, "types of `secret` and status errors must be omitted");
    assert_eq!(keys(schemas)[4..], ["PlaceErrorSoldOut", "PlaceErrorSoldOutVariant", "Status"]);
    assert_eq!(schemas["Item"]["required"], json!(["sku", "count"]));
    assert!(document["paths"].get("/Orders/import").is_none(), "the method takes a stream");

    let operation = |method: &str| &document["paths"][format!("/Orders/{method}")]["post"];
    let response = |method, code: &str, kind: &str| {
        operation(method)["responses"][code]["content"][format!("application/{kind}")]["schema"]
            .clone()
    };
    let arguments = &operation("place")["requestBody"]["content"]["application/json"]["schema"];
    assert_eq!(arguments["properties"]["items"]["items"], component("Item"));
    assert_eq!(
        (&arguments["required"], &arguments["additionalProperties"]),
        (&json!(["items"]), &json!(false))
    );
    assert_eq!(operation("place")["description"], "Places an order.");
    assert_eq!(response("place", "422", "json"), component("PlaceErrorResponse"));
    assert_eq!(schemas["PlaceErrorResponse"]["properties"]["error"], component("PlaceError"));
    assert_eq!(response("find", "200", "json"), component("Item"));
    assert_eq!(keys(&operation("find")["responses"]), ["200", "404", "500", "default"]);
    assert_eq!(keys(&operation("track")["responses"]), ["200", "404", "500", "default"]);
    assert_eq!(operation("find")["responses"]["404"]["description"], "`not_found`");
    assert!(!document.to_string().contains("disk_full"), "the error is not public");
    assert_eq!(keys(&operation("cancel")["responses"]), ["200", "default"]);
    assert_eq!(keys(&operation("ratio")["responses"]), ["200", "default"]);
    assert_eq!(response("follow", "200", "x-ndjson"), component("Item"));
    assert_eq!(schemas["OrdersFollowError"]["properties"]["error"], json!({ "type": "string" }));
    assert!(!document.to_string().contains("Not described"), "{document:#}");
}

#[tokio::test(start_paused = true)]
async fn document_reports_a_gap_when_a_type_serializes_and_deserializes_differently() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Shop).start().await;
    let document = document(&Gateway::new(&server).expose("Orders", ["secret"]).router()).await;
    let gap = "Not described: Secret2: the type serializes differently than it deserializes";
    assert_eq!(document["paths"]["/Orders/secret"]["post"]["description"], gap);
    assert_eq!(document["components"]["schemas"]["Secret"]["required"], json!(["in"]));
}

#[tokio::test(start_paused = true)]
async fn document_has_the_type_of_an_event_once_a_node_knows_it() {
    for role in ["publisher", "subscriber", "worker"] {
        let mut cluster = Cluster::new(7);
        let server = cluster.node("server").serve(Shop).start().await;
        let gateway = cluster.node("gateway").start().await;
        cluster.settle().await;
        let app = Gateway::new(&gateway).expose("Orders", ["find"]).expose_events("Item").router();
        let at = "/paths/~1events~1Item/get/responses/200/content/text~1event-stream/schema";
        let unknown = document(&app).await;
        assert!(unknown.pointer(at).unwrap().to_string().contains("Not described"), "{unknown:#}");
        let _kept: Box<dyn std::any::Any> = match role {
            "publisher" => {
                Box::new(server.publish(stock::Item { shelves: [].into() }).await.unwrap())
            }
            "subscriber" => Box::new(server.subscribe::<stock::Item>().await.unwrap()),
            _ => {
                let group = server.subscribe::<stock::Item>().group("log");
                Box::new(group.each(|_| async {}).await.unwrap())
            }
        };
        cluster.settle().await;
        tokio::time::advance(Duration::from_secs(1)).await;
        let known = document(&app).await;
        assert_eq!(known.pointer(at), Some(&component("Item2")));
        assert_eq!(known["components"]["schemas"]["Item2"]["required"], json!(["shelves"]));
    }
}

#[tokio::test(start_paused = true)]
async fn schemas_are_derived_once_per_service() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(stock::Shelf).start().await;
    let tool = cluster.node("tool").start().await;
    cluster.settle().await;
    let first = tool.cluster().describe("Stock").await.unwrap();
    let read = stock::READ.load(Ordering::Relaxed);
    assert!(read > 0 && first.methods[0].schemas.is_some());
    for node in [&tool, &server] {
        assert_eq!(node.cluster().describe("Stock").await.unwrap(), first);
    }
    assert_eq!(stock::READ.load(Ordering::Relaxed), read);
}

#[tokio::test(start_paused = true)]
async fn errors_of_streams_are_sent_as_their_public_status() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Shop).start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    for node in [&server, &gateway] {
        let app = Gateway::new(node).expose("Orders", ["track"]).router();
        for (id, status, code) in
            [(0, 404, "not_found"), (1, 404, "not_found"), (2, 500, "internal_error")]
        {
            let request = Request::post("/Orders/track").header("content-type", "application/json");
            let (found, body) = ask(&app, request.body(format!("[{id}]").into()).unwrap()).await;
            assert_eq!((found, &body["code"]), (status, &json!(code)), "{body}");
            assert!(!body.to_string().to_lowercase().contains("disk"), "{body}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn numbers_follow_the_schema_and_non_finite_results_are_reported() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Shop).start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    for node in [&server, &gateway] {
        let app = Gateway::new(node).expose("Orders", ["ratio"]).router();
        let ratio = async |body: &'static str| {
            let request = Request::post("/Orders/ratio").header("content-type", "application/json");
            ask(&app, request.body(body.into()).unwrap()).await
        };
        assert_eq!(ratio("[27.0, 1e1]").await, (200, json!(2.7)));
        let (status, body) = ratio("[27.0, 1.5]").await;
        assert!(status == 400 && body.to_string().contains("argument `of`"), "{body}");
        let (status, body) = ratio("[1, 0]").await;
        assert_eq!((status, &body["code"]), (500, &json!("result_not_json")), "{body}");
    }
}
