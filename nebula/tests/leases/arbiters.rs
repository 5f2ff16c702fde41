//! How a node chooses its arbiter, and what happens if that is wrong or loses data.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use nebula::lease::Arbiter;
use nebula::testing::{Cluster, TestNode, TestRealm};
use nebula::{Node, Result};
use tokio::time::sleep;

use super::{SECOND, Source};

#[derive(Clone, Default)]
struct Table(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

impl Arbiter for Table {
    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        Ok(self.0.lock().unwrap().get(name).cloned())
    }

    async fn swap(&self, name: &str, current: Option<&[u8]>, new: &[u8]) -> Result<bool> {
        let mut records = self.0.lock().unwrap();
        let is_current = records.get(name).map(Vec::as_slice) == current;
        if is_current {
            records.insert(name.to_owned(), new.to_vec());
        }
        Ok(is_current)
    }
}

async fn start(cluster: &mut Cluster, name: &str, table: &Table) -> TestNode {
    cluster.node(name).with(|node| node.custom_arbiter(table.clone())).start().await
}

#[tokio::test(start_paused = true)]
async fn restored_or_emptied_arbiter_makes_all_holders_lapse() {
    for is_emptied in [false, true] {
        let (mut cluster, table, source) =
            (Cluster::new(1), Table::default(), Arc::<Source>::default());
        let mut caches =
            vec![source.cache(&*start(&mut cluster, "a", &table).await).await.unwrap()];
        let backup = if is_emptied { BTreeMap::new() } else { table.0.lock().unwrap().clone() };
        caches.push(source.cache(&*start(&mut cluster, "b", &table).await).await.unwrap());
        source.assert_coherent(&caches).await;

        *table.0.lock().unwrap() = backup;
        source.value.store(7, SeqCst);
        sleep(2 * SECOND).await;
        for cache in &caches {
            assert_eq!(cache.get("beta").await, Ok(7), "emptied: {is_emptied}");
        }
        source.assert_coherent(&caches).await;
    }
}

#[tokio::test(start_paused = true)]
async fn participant_with_another_arbiter_fails_to_start() {
    let (mut cluster, source) = (Cluster::new(1), Arc::<Source>::default());
    let first = start(&mut cluster, "first", &Table::default()).await;
    let caches = [source.cache(&first).await.unwrap()];
    let second = start(&mut cluster, "second", &Table::default()).await;

    let error = source.cache(&second).await.unwrap_err().to_string();
    assert!(error.contains("`first` holds this lease from another arbiter"), "{error}");
    assert!(source.is_caching(&caches[0]).await);
}

#[tokio::test(start_paused = true)]
async fn damaged_record_is_an_error_and_is_not_overwritten() {
    let (mut cluster, table, source) =
        (Cluster::new(1), Table::default(), Arc::<Source>::default());
    let node = start(&mut cluster, "a", &table).await;
    drop(source.cache(&node).await.unwrap());
    sleep(SECOND).await;
    table.0.lock().unwrap().values_mut().for_each(|record| *record = vec![9, 9]);

    let error = source.cache(&node).await.unwrap_err().to_string();
    assert!(error.contains("corrupt"), "{error}");
    assert!(table.0.lock().unwrap().values().eq([&[9, 9]]));
}

#[tokio::test]
async fn nodes_on_one_machine_need_no_setting() {
    let (realm, source) = (TestRealm::new(), Arc::<Source>::default());
    let mut caches = Vec::new();
    let nodes = [realm.node("a").start().await.unwrap(), realm.node("b").start().await.unwrap()];
    for node in &nodes {
        caches.push(source.cache(node).await.unwrap());
    }
    source.assert_coherent(&caches).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn node_that_other_machines_can_reach_names_the_choices() {
    let realm = TestRealm::new();
    let node = realm.node("a").advertise("192.0.2.1:9443".parse().unwrap()).start().await.unwrap();
    let error = Arc::<Source>::default().cache(&node).await.unwrap_err().to_string();
    assert!(
        ["Postgres URL", "voters", "custom_arbiter"].iter().all(|it| error.contains(it)),
        "{error}"
    );
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn invalid_setting_fails_the_start_without_showing_a_password() {
    let node = || Node::builder("a").realm("invalid-arbiter");
    for (node, cause) in [
        (node().arbiter("mysql://ada:secret@db"), "`voters`, or a URL"),
        (node().arbiter("postgres://ada:secret@db:port/shop"), "invalid `arbiter`"),
        (node().lease_duration(SECOND), "lease_duration"),
    ] {
        let error = format!("{:#}", node.start().await.unwrap_err());
        assert!(error.contains(cause) && !error.contains("secret"), "{error}");
    }
}
