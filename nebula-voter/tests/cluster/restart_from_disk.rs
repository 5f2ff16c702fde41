//! Raft voters with on-disk state, in real time.

use std::time::Duration;

use nebula::testing::TestRealm;
use nebula_voter::Voter;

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

/// The only voter restarts with a truncated file, or with an earlier copy of it.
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
    for part in [0.9, 0.5, 0.3, 0.7] {
        take_locks().await;
        let bytes = std::fs::read(&file).unwrap();
        std::fs::write(&file, &bytes[..(bytes.len() as f64 * part) as usize]).unwrap();
        take_locks().await;
    }
    std::fs::write(&file, copy).unwrap();
    take_locks().await;
}
