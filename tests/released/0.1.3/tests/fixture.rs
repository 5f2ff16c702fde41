//! Two bridged clusters, and HTTP requests without a socket.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response};
use macula::MemoryNetwork;
use nebula::{Node, NodeBuilder};
use nebula_federation::Bridge;
use released_bc74c0e6::{Disk, SECOND};
use tokio::time::sleep;
use tower_service::Service as _;

/// `office` serves `Files` in the cluster `hq`. The cluster of `shop` imports it, and `Sold`.
pub struct Bridged {
    pub office: Node,
    pub shop: Node,
    _bridges: [Bridge; 2],
}

impl Bridged {
    /// `configure` applies to the inner node of the importing bridge.
    pub async fn start(configure: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        let network = MemoryNetwork::new(1);
        let node = |realm: &str, name: &str, host: u8| {
            let node = Node::builder(name).realm(realm).cookie(format!("the secret of {realm}"));
            node.memory(network.clone(), ([10, 0, 0, host], 7000).into()).random_seed(host.into())
        };
        let office = node("hq", "office", 1).serve(Disk).start().await.unwrap();
        let shop = node("shop", "shop", 2).start().await.unwrap();
        let inner = node("hq", "hq-1", 3).seed("10.0.0.1:7000");
        let exporter = Bridge::builder("hq", inner, node("world", "hq-1", 4));
        let exporter = exporter.export(["Files"]).export_events(["Sold"]).start().await.unwrap();
        let inner = configure(node("shop", "shop-1", 5).seed("10.0.0.2:7000"));
        let outer = node("world", "shop-1", 6).seed("10.0.0.4:7000");
        let importer = Bridge::builder("shop", inner, outer).import(["Files@hq"]);
        let importer = importer.import_events(["Sold@hq"]).start().await.unwrap();
        sleep(5 * SECOND).await;
        Self { office, shop, _bridges: [exporter, importer] }
    }
}

pub async fn get(mut router: Router, path: &str, accept: &str) -> Response<Body> {
    let request = Request::get(path).header("accept", accept);
    router.call(request.body(Body::empty()).unwrap()).await.unwrap()
}

pub async fn post(mut router: Router, path: &str, json: &str) -> Response<Body> {
    let request = Request::post(path).header("content-type", "application/json");
    router.call(request.body(Body::from(json.to_owned())).unwrap()).await.unwrap()
}

pub async fn text(response: Response<Body>) -> String {
    String::from_utf8(to_bytes(response.into_body(), 1 << 16).await.unwrap().into()).unwrap()
}
