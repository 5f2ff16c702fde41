//! Size limits, and use of a stopped node.

use std::assert_matches;

use nebula::shared::{Key, Presence, SharedError};
use nebula::testing::Cluster;

const FILES: Key<Presence<String, String>> = Key::new("files");

#[tokio::test(start_paused = true)]
async fn entries_are_rejected_beyond_the_limits_and_change_nothing() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("a").start().await;
    let files = node.shared(FILES);
    let error = files.track("a".repeat(2000), String::new()).unwrap_err();
    assert_matches!(error, SharedError::TooLarge { part: "key", limit: 1024, .. }, "{error}");
    let error = files.track("a", "b".repeat(20_000)).unwrap_err();
    assert_matches!(error, SharedError::TooLarge { part: "value", limit: 16384, .. }, "{error}");
    assert!(files.is_empty());

    let mut all = Vec::new();
    let error = loop {
        match files.track("a", "b".repeat(16_000)) {
            Ok(entry) => all.push(entry),
            Err(error) => break error,
        }
    };
    assert_matches!(error, SharedError::Full { .. }, "{error}");
    assert_eq!(files.get("a").unwrap().len(), all.len());
    assert!((4000..4200).contains(&all.len()), "{}", all.len());
    let mut updates = all.iter().map(|entry| entry.update("b".repeat(16_300)));
    assert!(updates.any(|update| update.is_err()));
    all[0].update("short".into()).unwrap();
    all.pop();
    all.push(files.track("a", "b".repeat(16_000)).unwrap());
}

#[tokio::test(start_paused = true)]
async fn entry_is_rejected_after_the_node_has_stopped() {
    let mut cluster = Cluster::new(2);
    let node = cluster.node("a").start().await;
    let files = node.shared(FILES);
    let entry = files.track("a", String::new()).unwrap();
    cluster.shutdown(&node).await.unwrap();
    assert_eq!(files.track("b", String::new()).unwrap_err(), SharedError::NodeStopped);
    assert_eq!(entry.update("c".into()).unwrap_err(), SharedError::NodeStopped);
    assert_eq!(entry.on(1).await.unwrap_err(), SharedError::NodeStopped);
    assert_eq!(files.synced().await.unwrap_err(), SharedError::NodeStopped);
    drop(entry);
    assert!(files.is_empty());
    assert_eq!(node.shared(FILES).track("b", String::new()).unwrap_err(), SharedError::NodeStopped);
}

#[test]
fn objects_can_be_used_outside_of_a_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let realm = nebula::testing::TestRealm::new();
    let start = async || realm.node("a").start().await.unwrap();
    let node = runtime.block_on(start());
    let files = node.shared(FILES);
    let entry = files.track("a", "b".into()).unwrap();
    futures_util::FutureExt::now_or_never(entry.on(0));
    assert_eq!(files.get("a").unwrap(), ["b"]);
    drop(entry);
    runtime.block_on(node.shutdown()).unwrap();
}
