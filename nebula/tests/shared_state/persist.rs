//! Persistence to disk.

use std::assert_matches;
use std::path::Path;
#[cfg(target_os = "linux")]
use std::process::Command;
use std::time::Duration;

use nebula::shared::{Counter, Key, Map, SharedError};
use nebula::testing::{Cluster, TestNode};
use tokio::time::sleep;

const HITS: Key<Counter> = Key::new("hits");
const FLAGS: Key<Map<String, u32>> = Key::new("flags");

/// Starts a node that persists its replica in this directory.
async fn start(cluster: &mut Cluster, name: &str, dir: &Path) -> TestNode {
    let node = cluster.node(name).start().await;
    node.persist_shared(dir).await.unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn objects_survive_when_all_nodes_stop_or_crash() {
    for crashes in [false, true] {
        let (dir, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(1));
        for run in 1..=3 {
            let a = start(&mut cluster, &format!("a{run}"), &dir.path().join("a")).await;
            let b = start(&mut cluster, &format!("b{run}"), &dir.path().join("b")).await;
            a.shared(HITS).add(10).unwrap();
            b.shared(FLAGS).insert(format!("run {run}"), run).unwrap();
            b.shared(FLAGS).remove(format!("run {}", run - 1)).unwrap();
            b.shared(HITS).add(1).unwrap().on(1).await.unwrap();
            a.shared(HITS).add(0).unwrap().on(1).await.unwrap();
            assert_eq!(a.shared(HITS).get(), 11 * i64::from(run));
            assert_eq!(a.shared(FLAGS).entries().unwrap(), [(format!("run {run}"), run)]);
            if crashes {
                sleep(Duration::from_secs(1)).await;
                cluster.kill(&a);
                cluster.kill(&b);
                // A real crash ends the process, which closes the files immediately.
                sleep(Duration::from_secs(1)).await;
            } else {
                cluster.shutdown(&a).await.unwrap();
                cluster.shutdown(&b).await.unwrap();
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removed_key_is_not_resurrected_by_a_returning_node() {
    let (dir, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(2));
    let a = start(&mut cluster, "a", &dir.path().join("a")).await;
    let b = start(&mut cluster, "b", &dir.path().join("b")).await;
    b.shared(FLAGS).insert("old", 1).unwrap().on(1).await.unwrap();
    cluster.shutdown(&a).await.unwrap();
    b.shared(FLAGS).remove("old").unwrap();
    b.shared(FLAGS).insert("new", 2).unwrap();
    let a = cluster.restart(&a).await;
    a.persist_shared(dir.path().join("a")).await.unwrap();
    a.shared(FLAGS).synced().await.unwrap();
    sleep(Duration::from_secs(20)).await;
    for node in [&a, &b] {
        assert_eq!(node.shared(FLAGS).entries().unwrap(), [("new".to_owned(), 2)]);
    }
}

#[tokio::test(start_paused = true)]
async fn unusable_directory_is_rejected_with_the_reason() {
    let (dir, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(3));
    let a = start(&mut cluster, "a", &dir.path().join("a")).await;
    let b = cluster.node("b").start().await;
    let error = b.persist_shared(dir.path().join("a")).await.unwrap_err();
    assert_matches!(error, SharedError::Storage { .. }, "{error}");
    assert!(error.to_string().contains("in use by another node"), "{error}");
    cluster.shutdown(&a).await.unwrap();
    b.persist_shared(dir.path().join("a")).await.unwrap();
    let error = b.persist_shared(dir.path().join("b")).await.unwrap_err();
    assert!(error.to_string().contains("already has an on-disk copy"), "{error}");

    let c = cluster.node("c").start().await;
    let file = dir.path().join("c").join("shared.redb");
    std::fs::create_dir(dir.path().join("c")).unwrap();
    std::fs::write(&file, "no database").unwrap();
    let error = c.persist_shared(dir.path().join("c")).await.unwrap_err();
    assert!(error.to_string().contains("shared.redb"), "{error}");
    assert_eq!(std::fs::read(&file).unwrap(), b"no database");
    let mut damaged = std::fs::read("../tests/stored/samples/formats/shared-1.redb").unwrap();
    damaged[8 << 10..40 << 10].fill(0xa5);
    std::fs::write(&file, damaged).unwrap();
    let error = c.persist_shared(dir.path().join("c")).await.unwrap_err();
    assert!(error.to_string().contains("shared.redb"), "{error}");
    assert!(error.to_string().contains("delete it"), "{error}");
    let error = c.persist_shared(&file).await.unwrap_err();
    assert!(error.to_string().contains("shared.redb"), "{error}");
}

/// Re-executes this test in a process with a file size limit of one megabyte.
#[cfg(target_os = "linux")]
fn run_with_file_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", "trap '' XFSZ; ulimit -S -f 2048; exec \"$@\"", "sh"]);
    command.args(test_support::rerun_args()).env(SHORT_FILES, dir.path());
    test_support::assert_rerun_passed(&command.output().unwrap());
}

#[cfg(target_os = "linux")]
const SHORT_FILES: &str = "SHARED_SHORT_FILES";

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn everything_is_stored_as_soon_as_the_disk_is_not_full_any_more() {
    let Some(dir) = std::env::var_os(SHORT_FILES) else {
        return run_with_file_size_limit();
    };
    let mut cluster = Cluster::new(5);
    let a = start(&mut cluster, "a", dir.as_ref()).await;
    let texts = a.shared(Key::<Map<u32, String>>::new("texts"));
    texts.insert(0, "before".into()).unwrap();
    sleep(Duration::from_secs(1)).await;
    for number in 1..200 {
        texts.insert(number, "x".repeat(10_000)).unwrap();
    }
    sleep(Duration::from_secs(300)).await;
    let problems = a.cluster().report(a.id()).await.unwrap().problems;
    assert!(problems.iter().any(|problem| problem.contains("shared.redb")), "{problems:?}");

    test_support::process::lift_file_size_limit();
    texts.remove(1).unwrap();
    texts.insert(200, "after".into()).unwrap();
    sleep(Duration::from_secs(20)).await;
    assert_eq!(a.cluster().report(a.id()).await.unwrap().problems, [""; 0]);
    cluster.kill(&a);
    sleep(Duration::from_secs(1)).await;
    let b = start(&mut cluster, "b", dir.as_ref()).await;
    let texts = b.shared(Key::<Map<u32, String>>::new("texts"));
    assert_eq!((texts.len(), texts.contains(1)), (200, false));
    assert_eq!(
        (texts.get(0).unwrap().as_deref(), texts.get(200).unwrap().as_deref()),
        (Some("before"), Some("after"))
    );
}

#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn deleted_file_is_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let mut cluster = Cluster::new(1);
    let old = start(&mut cluster, "old", &path).await;
    old.shared(HITS).add(7).unwrap();
    sleep(Duration::from_secs(1)).await;
    std::fs::remove_dir_all(&path).unwrap();
    cluster.shutdown(&old).await.unwrap();
    assert_eq!(start(&mut cluster, "new", &path).await.shared(HITS).get(), 7);
}
