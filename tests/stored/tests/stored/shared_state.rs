//! `shared.redb`, the on-disk copy of shared state.

use nebula::prelude::*;
use nebula::shared::{Key, Map};
use stored::shop::{BANNED, BANNER, HITS, USERS, ada};
use stored::{Samples, shop_releases};

use crate::fixture::lone_node;

async fn start(files: &Samples, dir: &str) -> Node {
    let node = lone_node("a").start().await.unwrap();
    node.persist_shared(files.path(dir)).await.unwrap();
    node
}

#[tokio::test]
async fn objects_keep_their_values_and_accept_changes() {
    let shops = shop_releases().into_iter().map(|release| (release, "db-1"));
    for (release, dir) in shops.chain([("0.1.0-beta".to_owned(), "")]) {
        let files = Samples::copy(&release);
        let node = start(&files, dir).await;
        assert_eq!(node.shared(HITS).get(), 41);
        assert_eq!(node.shared(BANNER).get().unwrap().as_deref(), Some("closed on Monday"));
        let mut banned = node.shared(BANNED).values().unwrap();
        banned.sort();
        assert_eq!(banned, ["eve", "mallory"]);
        assert_eq!(node.shared(USERS).entries().unwrap(), [(1, ada())]);

        node.shared(HITS).add(1).unwrap();
        node.shutdown().await.unwrap();
        let node = start(&files, dir).await;
        assert_eq!(node.shared(HITS).get(), 42);
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn file_of_format_1_opens_whole() {
    const FLAGS: Key<Map<String, u32>> = Key::new("flags");

    let files = Samples::copy("formats");
    files.duplicate("shared-1.redb", "shared.redb");
    let node = start(&files, "").await;
    assert_eq!(node.shared(HITS).get(), 42);
    assert_eq!(node.shared(BANNER).get().unwrap().as_deref(), Some("run 1"));
    assert_eq!(node.shared(BANNED).values().unwrap(), ["user 0", "user 1"]);
    assert_eq!(
        node.shared(FLAGS).entries().unwrap(),
        [("both".to_owned(), 1), ("only 1".to_owned(), 1)]
    );
    node.shutdown().await.unwrap();
}
