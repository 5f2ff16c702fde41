//! No result of a call to all looks complete without a member.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use nebula::Status;
use nebula::call::{RollingError, scatter};
use nebula::prelude::*;
use nebula::stream::StreamExt as _;
use nebula::testing::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

use super::{Empty, SECOND, StoreClient, start_replicas};

#[service(global)]
trait Keys {
    #[api(idempotent)]
    async fn revoke(&self, failing: String) -> Result<(), String>;
    #[api]
    async fn append(&self);
}

struct Shard {
    name: &'static str,
    calls: AtomicU32,
}

impl Keys for Shard {
    async fn revoke(&self, failing: String) -> Result<(), String> {
        self.calls.fetch_add(1, SeqCst);
        if failing == self.name { Err("the disk is full".into()) } else { Ok(()) }
    }

    async fn append(&self) {
        self.calls.fetch_add(1, SeqCst);
        sleep(SECOND).await;
    }
}

struct Shop {
    cluster: Cluster,
    web: TestNode,
    nodes: Vec<TestNode>,
    shards: Vec<Arc<Shard>>,
}

impl Shop {
    async fn start() -> Self {
        let mut cluster = Cluster::new(1);
        let shards = ["s1", "s2", "s3"].map(|name| Arc::new(Shard { name, calls: 0.into() }));
        let mut nodes = Vec::new();
        for shard in &shards {
            let node = cluster.node(shard.name).with(|node| node.replicas(3));
            nodes.push(node.serve(Arc::clone(shard)).start().await);
        }
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        Self { cluster, web, nodes, shards: shards.into() }
    }

    fn isolate_last(&self) {
        self.cluster.partition(&[&self.nodes[2]], &[&self.nodes[0], &self.nodes[1], &self.web]);
    }

    fn calls(&self) -> Vec<u32> {
        self.shards.iter().map(|shard| shard.calls.load(SeqCst)).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn missing_member_has_a_failed_entry_and_prevents_a_rolling_call() {
    let shop = Shop::start().await;
    shop.isolate_last();
    shop.cluster.settle().await;
    let keys = KeysClient::new(&shop.web);

    let rolling = keys.revoke(String::new()).all().rolling(1).await;
    assert_matches!(rolling, Err(RollingError::NoTarget(why)) if why.to_string().contains("s3"));
    assert_eq!(shop.calls(), [0; 3]);

    let replies = keys.revoke(String::new()).all().await.unwrap();
    assert_matches!(replies.get("s3").unwrap().result, Err(CallError::NoProvider(_)));
    assert_eq!((replies.len(), replies.is_complete()), (3, false));

    let entries: Vec<_> = keys.revoke(String::new()).all().stream().collect().await;
    assert_eq!(Vec::from_iter(entries.iter().map(|it| it.result.is_ok())), [true, true, false]);

    shop.cluster.partition(&[&shop.web], &[&shop.nodes[0], &shop.nodes[1]]);
    shop.cluster.settle().await;
    let entries: Vec<_> = keys.revoke(String::new()).all().stream().collect().await;
    assert_eq!(Vec::from_iter(entries.iter().map(|it| it.result.is_ok())), [false; 3]);
}

#[tokio::test(start_paused = true)]
async fn until_complete_retries_only_what_is_outstanding() {
    let shop = Shop::start().await;
    shop.isolate_last();
    shop.cluster.settle().await;
    let keys = KeysClient::new(&shop.web);

    let began = Instant::now();
    let error =
        keys.revoke(String::new()).timeout(3 * SECOND).all().until_complete().await.unwrap_err();
    assert!(error.to_string().contains("s3"), "{error}");
    assert_eq!((began.elapsed().as_secs(), shop.calls()), (3, vec![1, 1, 0]));

    let heal = async {
        sleep(2 * SECOND).await;
        shop.cluster.heal();
    };
    let (replies, ()) = tokio::join!(keys.revoke(String::new()).all().until_complete(), heal);
    assert!(replies.unwrap().is_complete());
    assert_eq!(shop.calls(), [2, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn until_complete_repeats_neither_an_error_nor_a_method_that_may_have_run() {
    let shop = Shop::start().await;
    let keys = KeysClient::new(&shop.web);
    let began = Instant::now();
    let error = keys.revoke("s2".into()).all().until_complete().await.unwrap_err();
    assert!(error.to_string().contains("the disk is full"), "{error}");
    assert!(began.elapsed() < SECOND);

    let outage = async {
        sleep(SECOND / 2).await;
        shop.isolate_last();
        sleep(12 * SECOND).await;
        shop.cluster.heal();
    };
    let (result, ()) = tokio::join!(keys.append().all().until_complete(), outage);
    let replies = result.unwrap_err().0;
    assert_eq!(Vec::from_iter(replies.failures().map(|(node, _)| &*node.name)), ["s3"]);
    assert_eq!(shop.calls(), [2; 3]);
}

#[tokio::test(start_paused = true)]
async fn scatter_calls_a_node_once_per_item() {
    let shop = Shop::start().await;
    let keys = KeysClient::new(&shop.web);
    let nodes = keys.append().available_nodes();
    let owners = [&nodes[0], &nodes[1], &nodes[0], &nodes[1]].map(Clone::clone);

    let replies = scatter(owners.clone(), |_| keys.append()).all().await.unwrap();
    assert_eq!((replies.ok().count(), replies.is_complete()), (4, true));
    assert!(scatter(owners, |_| keys.append()).quorum(at_least(3)).await.is_err());
    assert_eq!(shop.calls().iter().sum::<u32>(), 4);
}

#[tokio::test(start_paused = true)]
async fn live_namesake_does_not_stand_in_for_a_lost_node() {
    let mut cluster = Cluster::new(1);
    let nodes = start_replicas(&mut cluster, &["cache"; 3], |node| node).await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let store = StoreClient::new(&web);

    cluster.partition(&[&nodes[0]], &[&nodes[1], &nodes[2], &web]);
    cluster.settle().await;
    let replies = store.put().all().await.unwrap();
    assert_eq!((replies.len(), replies.is_complete()), (3, false), "{replies:?}");

    cluster.heal();
    cluster.settle().await;
    assert!(store.put().all().await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn errors_of_multicast_calls_convert_like_those_of_a_plain_call() {
    macro_rules! errors_as {
        ($error:ty, $store:expr) => {{
            let attempt = async |strategy| -> Result<(), $error> {
                match strategy {
                    0 => drop($store.put().all().await?),
                    1 => drop($store.put().first().await?),
                    2 => drop($store.put().quorum(at_least(1)).await?),
                    3 => drop($store.put().all().rolling(1).await?),
                    _ => drop($store.put().timeout(SECOND).all().until_complete().await?),
                }
                Ok(())
            };
            let results = futures_util::future::join_all((0..5).map(&attempt)).await;
            Vec::from_iter(results.into_iter().map(Result::unwrap_err))
        }};
    }
    let mut cluster = Cluster::new(1);
    let node = cluster.node("web").serve(Empty).start().await;
    node.service("Store").unwrap().stop().await.unwrap();
    let store = StoreClient::new(&node);

    assert!(errors_as!(String, store).iter().all(|text| text.contains("Store")));
    assert!(
        errors_as!(nebula::Error, store).iter().all(|error| error.to_string().contains("Store"))
    );
    let kinds = Vec::from_iter(errors_as!(std::io::Error, store).iter().map(std::io::Error::kind));
    assert_eq!(kinds, [std::io::ErrorKind::NotConnected; 5]);
    let codes = Vec::from_iter(errors_as!(Status, store).iter().map(|it| it.code().to_owned()));
    assert_eq!(codes, ["service_not_available"; 5]);
}
