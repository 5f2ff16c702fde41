//! Raft voters with on-disk state, in real time.

use std::assert_matches;
use std::time::Duration;

use nebula::testing::TestRealm;
use nebula_voter::{Voter, VoterError};

const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];

#[tokio::test]
async fn voter_says_after_a_restart_which_others_are_missing() {
    let (dir, realm) = (tempfile::tempdir().unwrap(), TestRealm::new());
    let start = async |name: &str| {
        let node = realm.node(name).start().await.unwrap();
        let voter = Voter::new(dir.path().join(name)).among(NAMES).start_on(&node).await;
        (node, voter.unwrap())
    };
    let mut voters = Vec::new();
    for name in NAMES {
        voters.push(start(name).await);
    }
    for (_, voter) in &voters {
        voter.ready(Duration::from_secs(60)).await.unwrap();
    }
    for (node, _) in voters {
        node.shutdown().await.unwrap();
    }
    let (_node, voter) = start("db-1").await;
    assert_eq!(voter.voters(), NAMES);
    let error = voter.ready(Duration::from_secs(1)).await.unwrap_err().to_string();
    assert!(error.contains("db-1 cannot reach db-2, db-3"), "{error}");
}

/// The only voter restarts with an earlier copy of its file, and without the file.
#[tokio::test]
async fn tokens_rise_when_the_only_voter_has_an_older_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("votes");
    let mut last = 0;
    let mut take_locks = async || {
        let node = TestRealm::new().node("db-1").start().await.unwrap();
        let _voter = Voter::new(dir.path()).start_on(&node).await.unwrap();
        for _ in 0..20 {
            // Use a new name each time, since the older file may record the last lock as held.
            let name = last.to_string();
            let lock = node.lock(&name).timeout(Duration::from_secs(60)).await.unwrap();
            assert!(lock.token().get() > last, "{} after {last}", lock.token());
            last = lock.token().get();
        }
        node.shutdown().await.unwrap();
        // The voter closes its file last.
        while std::fs::File::open(&file).unwrap().try_lock().is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    take_locks().await;
    let copy = std::fs::read(&file).unwrap();
    take_locks().await;
    std::fs::write(&file, copy).unwrap();
    take_locks().await;
    std::fs::remove_file(&file).unwrap();
    take_locks().await;
}

#[test]
fn voter_with_a_damaged_file_is_repaired_as_its_error_says() {
    let damages: [fn(&mut Vec<u8>); 3] =
        [|file| *file.last_mut().unwrap() ^= 1, |file| file.truncate(file.len() - 1), Vec::clear];
    let (dir, timeout) = (tempfile::tempdir().unwrap(), Duration::from_secs(60));
    let voter = |name: &str| Voter::new(dir.path().join(name)).among(NAMES);
    nebula::testing::run(1, async |mut cluster| {
        let mut nodes = Vec::new();
        for name in NAMES {
            let node = cluster.node(name).start().await;
            voter(name).start_on(&node).await.unwrap();
            nodes.push(node);
        }
        let lock = nodes[0].lock("invoices").timeout(timeout).await.unwrap();
        let file = dir.path().join("db-2/votes");
        cluster.shutdown(&nodes[1]).await.unwrap();
        let node = cluster.restart(&nodes[1]).await;
        while std::fs::File::open(&file).unwrap().try_lock().is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let intact = std::fs::read(&file).unwrap();
        for damage in damages {
            let mut bytes = intact.clone();
            damage(&mut bytes);
            std::fs::write(&file, bytes).unwrap();
            let error = voter("db-2").start_on(&node).await.unwrap_err();
            assert_matches!(error, VoterError::Storage { .. }, "{error}");
            for remedy in ["delete the file `votes`", "`nebula voters replace db-2 db-2`"] {
                assert!(error.to_string().contains(remedy), "{error}");
            }
        }
        std::fs::remove_file(&file).unwrap();
        let repaired = voter("db-2").start_on(&node).await.unwrap();
        cluster.settle().await;
        repaired.replace("db-2", "db-2").await.unwrap();
        repaired.ready(timeout).await.unwrap();
        assert!(lock.is_held());
    });
}
