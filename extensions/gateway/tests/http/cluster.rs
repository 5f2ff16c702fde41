//! A gateway on a node that has neither the service nor its contract.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula_gateway::{Gateway, probes};
use tower::ServiceExt as _;

#[service(global, on = "&eu")]
trait Records {
    #[api]
    async fn region(&self) -> String;
}

struct Region(&'static str);

impl Records for Region {
    async fn region(&self) -> String {
        self.0.to_owned()
    }
}

#[tokio::test(start_paused = true)]
async fn calls_go_only_to_nodes_that_the_contract_selects() {
    let mut cluster = Cluster::new(1);
    for region in ["eu", "us"] {
        cluster.node(region).tag(region).serve(Region(region)).start().await;
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let described = web.cluster().describe("Records").await.unwrap();
    assert_eq!(serde_json::to_value(&described.methods[0]).unwrap()["selector"], "&eu");
    let app = Gateway::new(&web).expose("Records", ["region"]).router();
    for _ in 0..20 {
        let request = Request::post("/Records/region").header("content-type", "application/json");
        let response = app.clone().oneshot(request.body(Body::from("{}")).unwrap()).await.unwrap();
        assert_eq!(to_bytes(response.into_body(), 1 << 10).await.unwrap(), r#""eu""#);
    }
}

#[service(global, name = "Records", on = "&us")]
trait MovedRecords {
    #[api]
    async fn region(&self) -> String;
}

struct Moved;

impl MovedRecords for Moved {
    async fn region(&self) -> String {
        "us".to_owned()
    }
}

#[tokio::test(start_paused = true)]
async fn calls_follow_a_deployment_that_changes_the_selector() {
    let mut cluster = Cluster::new(3);
    let web = cluster.node("web").start().await;
    let old = cluster.node("eu").tag("eu").serve(Region("eu")).start().await;
    cluster.settle().await;
    let app = Gateway::new(&web).expose("Records", ["region"]).router();
    let region = async || {
        let request = Request::post("/Records/region").body(Body::empty()).unwrap();
        to_bytes(app.clone().oneshot(request).await.unwrap().into_body(), 1 << 10).await.unwrap()
    };
    assert_eq!(region().await, r#""eu""#);
    cluster.node("us").tag("us").serve(Moved).start().await;
    cluster.shutdown(&old).await.unwrap();
    cluster.settle().await;
    assert_eq!(region().await, r#""us""#);
}

/// A new pod reaches none of the old ones, but a client that has not joined either reaches it.
#[tokio::test(start_paused = true)]
async fn pod_that_has_met_only_a_lost_client_is_not_ready() {
    for count in [3, 0] {
        let mut cluster = Cluster::new(1);
        let pod = |node: nebula::NodeBuilder| {
            let seeds = ["10.0.0.1:7000", "10.9.9.1:7000", "10.9.9.2:7000", "10.9.9.3:7000"];
            seeds.into_iter().fold(node, nebula::NodeBuilder::seed)
        };
        let new = cluster.node("new").tag("eu").with(|it| pod(it).replicas(count));
        let new = new.serve(Region("eu")).start().await;
        assert_eq!(new.local_addr().to_string(), "10.0.0.1:7000");
        let client = cluster.node("client").with(pod).start().await;
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
        assert_eq!(client.nodes().len(), 2);
        for path in ["/ready", "/ready?min_members=2"] {
            let request = Request::get(path).body(Body::empty()).unwrap();
            let status = probes(&new).oneshot(request).await.unwrap().status();
            assert_eq!(status, 503, "{count}, {path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn replica_with_unresponsive_seeds_is_not_ready() {
    let network = macula::MemoryNetwork::new(1);
    let (own, retired) = ("10.0.0.1:7000", "10.0.0.2:7000");
    network.unplug(retired.parse().unwrap());
    let db = nebula::Node::builder("db").cookie("of this test");
    let db = db.memory(network, own.parse().unwrap()).seed(own).seed(retired);
    let db = db.replicas(1).start().await.unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;

    let request = Request::get("/ready").body(Body::empty()).unwrap();
    let status = probes(&db).oneshot(request).await.unwrap().status();
    assert_eq!(status.as_u16(), 503);
}

#[tokio::test(start_paused = true)]
async fn isolated_node_is_not_ready_if_the_probe_requires_members() {
    let mut cluster = Cluster::new(2);
    let db = cluster.node("db").start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let status = async |path: &str| {
        let request = Request::get(path).body(Body::empty()).unwrap();
        probes(&web).oneshot(request).await.unwrap().status().as_u16()
    };
    assert_eq!(status("/ready?min_members=2").await, 200);
    cluster.kill(&db);
    cluster.settle().await;
    assert_eq!(status("/ready?from=lb&min_members=2").await, 503);
    assert_eq!(status("/ready?from=lb").await, 200);
    assert_eq!(status("/ready?min_members=two").await, 400);
    cluster.restart(&db).await;
    cluster.settle().await;
    assert_eq!(status("/ready?min_members=2").await, 200);
}
