//! Watches of services and nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use nebula::Service;
use nebula::server::ServiceState;
use nebula::testing::Cluster;
use tokio::time::timeout;

use crate::calls::discovery::fixture::{Lines, SECOND, Store, names};

/// A watch yields only changes of its own service, with the current instances.
#[tokio::test(start_paused = true)]
async fn instance_and_node_watches_yield_only_changes_of_their_service() {
    let mut cluster = Cluster::new(1);
    let db = cluster.node("db").start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let mut users = web.cluster().watch(|cluster| cluster.instances("Users"));
    let mut nodes = web.cluster().watch(|cluster| {
        Vec::from_iter(cluster.instances("Users").into_iter().map(|instance| instance.node_name))
    });
    let mut services = web.cluster().watch(|cluster| cluster.services());
    assert!(users.changed().await.unwrap().is_empty(), "the first call returns immediately");
    assert!(nodes.changed().await.unwrap().is_empty());
    assert!(services.changed().await.unwrap().is_empty());
    let told = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&told);
    let mut others = web.cluster().watch(|cluster| cluster.instances("Users"));
    tokio::spawn(async move {
        while others.changed().await.is_some() {
            counted.fetch_add(1, SeqCst);
        }
    });

    let service = db.serve(Service::new(Store::new("db")).version("1.1.0")).await.unwrap();
    assert_eq!(users.changed().await.unwrap()[0].version, "1.1.0");
    assert_eq!(nodes.changed().await.unwrap(), ["db"]);
    assert_eq!(services.changed().await.unwrap(), ["Users"]);
    // New nodes and other services change the cluster, but not this service.
    web.serve(Lines::default()).await.unwrap();
    let third = cluster.node("third").tag("new").start().await;
    cluster.settle().await;
    assert!(timeout(30 * SECOND, users.changed()).await.is_err());
    assert!(timeout(30 * SECOND, nodes.changed()).await.is_err());
    assert_eq!(services.changed().await.unwrap(), ["Diary", "Users"]);
    assert_eq!(told.load(SeqCst), 2);

    third.serve(Store::new("third")).await.unwrap();
    assert_eq!(names(&users.changed().await.unwrap()), ["db", "third"]);
    service.stop().await.unwrap();
    assert_eq!(names(&users.changed().await.unwrap()), ["third"]);
    cluster.kill(&third);
    assert!(users.changed().await.unwrap().is_empty());
    assert_eq!(services.changed().await.unwrap(), ["Diary"]);
    cluster.shutdown(&web).await.unwrap();
    while services.changed().await.is_some() {}
    assert!(users.changed().await.is_none(), "the node has stopped");
}

/// A local service can be watched on its node although it is not announced to others. The watch
/// includes its status.
#[tokio::test(start_paused = true)]
async fn non_global_service_can_be_watched_locally() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("one").start().await;
    let mut diary = node.cluster().watch(|cluster| cluster.instances("Diary"));
    assert!(diary.changed().await.unwrap().is_empty());
    let service = node.serve(Lines::default()).await.unwrap();
    let mut seen = diary.changed().await.unwrap();
    while seen[0].running() != ServiceState::Running {
        seen = diary.changed().await.unwrap();
    }
    assert_eq!(seen, [service.info()]);
    service.pause("night").await.unwrap();
    while !diary.changed().await.unwrap().is_empty() {}
    assert!(timeout(30 * SECOND, diary.changed()).await.is_err());
}
