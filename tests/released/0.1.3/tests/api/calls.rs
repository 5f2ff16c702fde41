//! The additions to calls, streams and services.

use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use nebula::config::Schema;
use nebula::plugins::Cache;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, run};
use nebula::{NodeId, Service};
use released_bc74c0e6::{
    Disk, FilesClient, PATIENCE, Shelf, StockClient, open_many_streams, until,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Starts `db-1` to `db-3`, each with its number as its count, and then a caller.
async fn start(cluster: &mut Cluster) -> (Vec<TestNode>, TestNode) {
    let mut replicas = Vec::new();
    for number in 1..=3 {
        let node = cluster.node(format!("db-{number}")).tag("db").with(|it| it.replicas(3));
        replicas.push(node.serve(Shelf(number)).start().await);
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    (replicas, web)
}

#[test]
fn lost_and_drained_replicas_count_towards_a_majority() {
    run(1, async |mut cluster| {
        let (replicas, web) = start(&mut cluster).await;
        cluster.kill(&replicas[2]);
        cluster.settle().await;
        let stock = StockClient::new(&web);
        let votes = stock.count().quorum(majority()).await.unwrap();
        assert_eq!((votes.total(), votes.missing()), (3, &["db-3".to_owned()][..]));

        web.cluster().drain(replicas[1].id(), PATIENCE).await.unwrap();
        let late = cluster.node("late").start().await;
        cluster.settle().await;
        assert!(StockClient::new(&late).count().quorum(majority()).await.is_err());
        assert!(!stock.count().all().await.unwrap().is_complete());

        web.cluster().resume(replicas[1].id()).await.unwrap();
        cluster.node("db-4").tag("db").with(|it| it.replicas(3)).serve(Shelf(4)).start().await;
        until("the replacement", async || stock.count().missing_nodes().await.is_empty()).await;
        assert_eq!(stock.count().quorum(majority()).await.unwrap().total(), 3);
    });
}

#[test]
fn call_goes_to_a_name_or_an_id() {
    run(1, async |mut cluster| {
        let (replicas, web) = start(&mut cluster).await;
        let stock = StockClient::new(&web);
        assert_eq!(stock.count().to("db-2").await, Ok(2));
        assert_eq!(stock.count().to(String::from("db-3")).await, Ok(3));
        let id = replicas[0].id().to_string();
        assert_eq!(stock.count().to(id.parse::<NodeId>().unwrap()).await, Ok(1));
        assert_eq!(stock.count().to("db-9").await.unwrap_err().executed(), Executed::No);

        let description = web.cluster().describe("Stock").await.unwrap();
        let raw = web.call_raw("Stock", "count", json!([])).selector_from(&description);
        assert_eq!(raw.to(replicas[1].id()).await, Ok(json!(2)));
    });
}

#[test]
fn nested_call_inherits_a_header() {
    #[service(global, deny_dropped_fields = "strict")]
    trait Shop {
        #[api]
        async fn tenant(&self) -> Option<String>;
    }
    struct Counter(StockClient);
    impl Shop for Counter {
        async fn tenant(&self) -> Option<String> {
            self.0.tenant().await.unwrap()
        }
    }

    run(1, async |mut cluster| {
        let (_, web) = start(&mut cluster).await;
        let counter = |node: &Node| Counter(StockClient::new(node));
        cluster.node("plain").serve_with(counter).start().await;
        cluster
            .node("shop")
            .with(|it| it.inherit_header("tenant"))
            .serve_with(counter)
            .start()
            .await;
        cluster.settle().await;
        let shop = ShopClient::new(&web);
        let tenant = |name| shop.tenant().header("tenant", "acme").to(name);
        assert_eq!(tenant("shop").await, Ok(Some("acme".to_owned())));
        assert_eq!(tenant("plain").await, Ok(None));
    });
}

#[test]
fn cache_keeps_the_replies_of_tenants_apart() {
    #[service(global)]
    trait Invoices {
        /// Returns the tenant, and the number of earlier queries.
        #[api(idempotent)]
        async fn list(&self, cx: &Context) -> (String, u32);
    }
    struct Database(Arc<AtomicU32>);
    impl Invoices for Database {
        async fn list(&self, cx: &Context) -> (String, u32) {
            (cx.header("tenant").unwrap().to_owned(), self.0.fetch_add(1, Ordering::Relaxed))
        }
    }

    run(1, async |mut cluster| {
        let node = cluster.node("db").start().await;
        let cache = Cache::ttl(PATIENCE).method("list");
        node.serve(Service::new(Database(Arc::default())).plugin(cache)).await.unwrap();
        let invoices = InvoicesClient::new(&node);
        let list = async |tenant| invoices.list().header("tenant", tenant).await.unwrap();
        for tenant in ["acme", "initech", "acme"] {
            assert_eq!(list(tenant).await.0, tenant);
        }
        assert_eq!(list("acme").await, list("acme").await);
    });
}

#[test]
fn byte_streams_convert_to_and_from_readers() {
    run(1, async |mut cluster| {
        cluster.node("db").serve(Disk).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let (files, mut bytes) = (FilesClient::new(&web), Vec::new());
        files.download(100_000).await.unwrap().into_reader().read_to_end(&mut bytes).await.unwrap();
        assert_eq!(bytes, [7; 100_000]);
        let chunks = nebula::stream::from_reader(Cursor::new(bytes));
        assert_eq!(files.upload(chunks).await, Ok(Some(100_000)));

        for is_finished in [true, false] {
            let (mut writer, chunks) = nebula::stream::pipe();
            let write = async move {
                writer.write_all(b"line").await.unwrap();
                if is_finished {
                    writer.shutdown().await.unwrap();
                }
            };
            let ((), length) = tokio::join!(write, files.upload(chunks));
            assert_eq!(length.ok().flatten(), is_finished.then_some(4));
        }
    });
}

#[test]
fn two_nodes_share_as_many_streams_as_the_contract_declares() {
    run(1, async |mut cluster| {
        cluster.node("db").serve(Disk).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        open_many_streams(&web).await;
    });
}

#[test]
fn schema_keeps_a_skipped_setting() {
    #[derive(Deserialize, Serialize)]
    struct Settings {
        pool: u32,
        #[serde(skip)]
        token: String,
    }

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("stock.toml");
    std::fs::write(&file, "pool = 8").unwrap();
    run(1, async |mut cluster| {
        let schema = Schema::new(Settings { pool: 4, token: "secret".into() })
            .keep(|defaults: &Settings, merged| merged.token.clone_from(&defaults.token));
        let service = Service::new(Shelf(7)).schema(schema).config_file(&file);
        let handle = cluster.node("db").start().await.serve(service).await.unwrap();
        let settings = handle.config::<Settings>().unwrap();
        assert_eq!((settings.pool, &*settings.token), (8, "secret"));
    });
}
