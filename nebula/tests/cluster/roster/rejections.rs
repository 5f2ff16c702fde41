//! Why a majority is rejected before any call is sent.

use std::assert_matches;

use nebula::testing::run;

use super::*;

#[test]
fn majority_without_a_defined_total_is_rejected() {
    run(1, async |mut cluster| {
        let web = cluster.node("web").start().await;
        start_replicas(&mut cluster, &["a@h1", "b@h1", "c@h1"], |it| it).await;

        let store = StoreClient::new(&web);
        for store in [store.clone(), store.with(|options| options.on(sel!(@a | @b | @c)))] {
            let error = store.put().quorum(majority()).await.unwrap_err();
            assert_matches!(error, QuorumError::NoTarget(_), "{error}");
            assert!(error.to_string().contains("declare `replicas`"), "{error}");
        }
        store.get().agreed(majority()).await.unwrap_err();
        store.put().quorum(available_majority()).await.unwrap();
        store.put().among(["a@h1", "b@h1", "c@h1"]).quorum(majority()).await.unwrap();
    });
}

#[test]
fn failed_majority_explains_itself() {
    run(2, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let nodes = start_replicas(&mut cluster, &["a", "b", "c"], |it| it.replicas(3)).await;
        web.cluster().drain(nodes[1].id(), SECOND).await.unwrap();
        cluster.kill(&nodes[2]);
        cluster.settle().await;
        assert_eq!(majority_of(&nodes[0]).await, Err((1, 2)));

        let error = StoreClient::new(&web).put().quorum(majority()).await.unwrap_err();
        assert_matches!(error, QuorumError::NoTarget(_), "{error}");
        for part in ["Store.put", "quorum of 2", "b is drained", "c is lost", "`nebula resume`"] {
            assert!(error.to_string().contains(part), "{part}: {error}");
        }
    });
}
