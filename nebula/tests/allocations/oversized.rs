//! A value of a hundred times its size limit is rejected within twice that limit of memory.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use macula::Limits;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::plugins::Cache;
use nebula::prelude::*;
use nebula::shared::{Key, Map};
use nebula::testing::{Cluster, TestNode};
use nebula::{NodeBuilder, Service, stream};
use serde::{Deserialize, Serialize, Serializer};
use stats_alloc::Region;

use crate::ALLOCATOR;

const MAX_BODY: usize = 4 << 20;
const MAX_EVENT: usize = 1 << 20;
const MAX_SHARED_VALUE: usize = 16 << 10;

type Blob = Vec<Bytes>;

/// A value that takes little memory until it is encoded.
fn blob(length: usize) -> Blob {
    static CHUNK: [u8; 100 << 10] = [0; _];
    vec![Bytes::from_static(&CHUNK); length / CHUNK.len()]
}

#[service(global)]
trait Blobs {
    #[api(idempotent)]
    async fn put(&self, value: Blob);
    #[api(idempotent)]
    async fn get(&self, length: usize) -> Blob;
    #[api]
    async fn fail(&self, length: usize) -> Result<(), Blob>;
    #[api]
    async fn upload(&self, items: Incoming<Blob>) -> Option<usize>;
    /// Sends an empty item first.
    #[api]
    async fn download(&self, length: usize) -> impl Stream<Item = Blob>;
}

struct Store;

impl Blobs for Store {
    async fn put(&self, _: Blob) {}

    async fn get(&self, length: usize) -> Blob {
        blob(length)
    }

    async fn fail(&self, length: usize) -> Result<(), Blob> {
        Err(blob(length))
    }

    async fn upload(&self, mut items: Incoming<Blob>) -> Option<usize> {
        items.next().await.map(|item| item.len())
    }

    async fn download(&self, length: usize) -> impl Stream<Item = Blob> {
        stream::iter([Blob::new(), blob(length)])
    }
}

#[nebula::event]
#[derive(Clone, Debug, Deserialize, Serialize)]
struct Saved(Blob);

async fn start(cluster: &mut Cluster, name: &str, max_body: usize) -> TestNode {
    let mut limits = Limits::default();
    limits.max_body = max_body;
    cluster.node(name).with(move |node: NodeBuilder| node.limits(limits.clone())).start().await
}

/// Counts all allocations of all nodes, which is an upper bound of the sender's peak.
async fn assert_rejected<T, E: Display>(
    limit: usize,
    reason: &str,
    operation: impl IntoFuture<Output = Result<T, E>>,
) {
    let region = Region::new(ALLOCATOR);
    let error = operation.await.err().expect("the value is too large").to_string();
    let multiple = region.change().bytes_allocated as f64 / limit as f64;
    println!("{multiple:.2} times the limit: {error}");
    assert!(error.contains(reason) && multiple <= 2.0);
}

#[tokio::test(start_paused = true)]
async fn oversized_message_or_item_is_rejected_within_twice_the_limit() {
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    let server = start(&mut cluster, "server", MAX_BODY).await;
    let cache = Cache::ttl(Duration::from_secs(1)).method("get").max_bytes(100_000);
    server.serve(Service::new(Store).plugin(cache)).await.unwrap();
    let blobs = BlobsClient::new(&*start(&mut cluster, "client", MAX_BODY).await);
    cluster.settle().await;

    let length = 100 * MAX_BODY;
    assert_rejected(MAX_BODY, "limit", blobs.put(blob(length))).await;
    assert_rejected(MAX_BODY, "limit", blobs.get(length)).await;
    let fail = async { blobs.fail(length).await.map_err(|error| format!("{error:?}")) };
    assert_rejected(MAX_BODY, "TooLarge", fail).await;
    assert_rejected(MAX_BODY, "limit", blobs.upload(stream::iter([blob(length)]))).await;
    let download = async {
        let mut items = blobs.download(length).await.unwrap();
        assert_eq!(items.next().await, Some(Ok(Blob::new())));
        items.next().await.unwrap()
    };
    assert_rejected(MAX_BODY, "limit", download).await;
}

#[tokio::test(start_paused = true)]
async fn item_above_only_its_senders_limit_arrives() {
    let mut cluster = Cluster::new(1);
    let small = start(&mut cluster, "small", 1000).await;
    let large = start(&mut cluster, "large", 2 * MAX_BODY).await;
    for node in [&small, &large] {
        node.serve(Store).await.unwrap();
    }
    cluster.settle().await;

    let length = MAX_BODY * 9 / 8;
    let item = blob(length);
    let uploaded = BlobsClient::new(&small).upload(stream::iter([item.clone()])).to("large").await;
    assert_eq!(uploaded, Ok(Some(item.len())));
    let mut items = BlobsClient::new(&large).download(length).to("small").await.unwrap();
    items.next().await;
    assert!(items.next().await == Some(Ok(item)));
}

#[tokio::test(start_paused = true)]
async fn oversized_event_entry_or_stored_call_is_rejected_with_its_length() {
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    let node = cluster.node("app").start().await;
    let _subscription = node.subscribe::<Saved>().await.unwrap();
    let length = 100 * MAX_EVENT;
    assert_rejected(MAX_EVENT, "too large: 10486", node.publish(Saved(blob(length)))).await;

    let blobs = BlobsClient::new(&node);
    let store = || StoredCall::try_from(blobs.put(blob(length)));
    assert_rejected(MAX_EVENT, "10486", async {
        nebula::extend::jobs::with_size_limit(MAX_EVENT, store)
    })
    .await;

    let map = node.shared(Key::<Map<String, Blob>>::new("blobs"));
    let insert = async { map.insert("a", blob(100 * MAX_SHARED_VALUE)) };
    assert_rejected(MAX_SHARED_VALUE, "too large: 1638481 bytes", insert).await;
}

/// Serializes as the length of an encoded blob, as a digest or a compressed value would.
#[derive(Clone, Debug, Deserialize)]
struct Summary(usize);

impl Serialize for Summary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        codec::encode(&blob(self.0), Format::Cbor).unwrap().len().serialize(serializer)
    }
}

#[tokio::test(start_paused = true)]
async fn limit_does_not_truncate_what_a_value_encodes_for_itself() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("app").start().await;
    let map = node.shared(Key::<Map<String, Summary>>::new("summaries"));
    map.insert("a", Summary(100 * MAX_SHARED_VALUE)).unwrap();
    assert_eq!(map.get("a").unwrap().unwrap().0, 1_638_481);
}
