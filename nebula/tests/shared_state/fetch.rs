//! Initial sync of a large map to a joining node.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};

use nebula::shared::{Key, Map};
use nebula::testing::Cluster;

const MAP: Key<Map<u64, u64>> = Key::new("map");
const ENTRIES: u64 = 5000;

/// A waker that counts the entries on its first wake-up, when the map becomes readable again.
struct CountOnFirstWake(Map<u64, u64>, OnceLock<usize>);

impl Wake for CountOnFirstWake {
    fn wake(self: Arc<Self>) {
        self.1
            .get_or_init(|| (0..ENTRIES).filter(|key| self.0.get(*key).unwrap().is_some()).count());
    }
}

#[tokio::test(start_paused = true)]
async fn new_node_can_read_between_the_steps_of_its_first_merge() {
    let mut cluster = Cluster::new(1);
    let old = cluster.node("old").start().await.shared(MAP);
    old.synced().await.unwrap();
    for key in 0..ENTRIES {
        old.insert(key, key).unwrap();
    }

    let new = cluster.node("new").start().await.shared(MAP);
    let (look, mut watch) = (Arc::new(CountOnFirstWake(new.clone(), OnceLock::new())), new.watch());
    let waker = Waker::from(Arc::clone(&look));
    assert!(pin!(watch.next()).poll(&mut Context::from_waker(&waker)).is_pending());
    new.synced().await.unwrap();
    assert_eq!(look.1.get(), Some(&1024));
    assert_eq!(new.len() as u64, ENTRIES);
}

#[tokio::test(start_paused = true)]
async fn many_entries_that_were_fetched_are_saved_and_loaded() {
    let (mut cluster, dir) = (Cluster::new(2), tempfile::tempdir().unwrap());
    let old = cluster.node("old").start().await;
    for key in 0..ENTRIES {
        old.shared(MAP).insert(key, key).unwrap();
    }
    old.shared(MAP).synced().await.unwrap();
    let new = cluster.node("new").start().await;
    new.persist_shared(dir.path()).await.unwrap();
    new.shared(MAP).synced().await.unwrap();
    cluster.shutdown(&old).await.unwrap();
    cluster.shutdown(&new).await.unwrap();

    let new = cluster.restart(&new).await;
    new.persist_shared(dir.path()).await.unwrap();
    let map = new.shared(MAP);
    assert!((0..ENTRIES).all(|key| map.get(key).unwrap() == Some(key)));
}
