//! What the behaviour version changes about majorities, in a cluster that has both versions.

use nebula::BehaviorVersion::V0_1_3;
use nebula::testing::run;

use super::*;

#[test]
fn majority_without_a_defined_total_is_rejected_under_the_new_version() {
    run(1, async |mut cluster| {
        cluster.behavior_version(nebula::BehaviorVersion::V0_1_2);
        let new = cluster.node("new").with(|it| it.behavior_version(V0_1_3)).start().await;
        let old = start_replicas(&mut cluster, &["a@h1", "b@h1", "c@h1"], |it| it).await;
        assert_eq!(majority_of(&old[0]).await, Ok((2, 3)));

        let store = StoreClient::new(&new);
        for store in [store.clone(), store.with(|options| options.on(sel!(@a | @b | @c)))] {
            let error = store.put().quorum(majority()).await.unwrap_err();
            assert!(matches!(error, QuorumError::NoTarget(_)), "{error}");
            assert!(error.to_string().contains("declare `replicas`"), "{error}");
        }
        store.get().agreed(majority()).await.unwrap_err();
        store.put().quorum(available_majority()).await.unwrap();
        store.put().among(["a@h1", "b@h1", "c@h1"]).quorum(majority()).await.unwrap();
    });
}

#[test]
fn failed_majority_explains_itself_under_the_new_version() {
    run(2, async |mut cluster| {
        cluster.behavior_version(nebula::BehaviorVersion::V0_1_2);
        let new = cluster.node("new").with(|it| it.behavior_version(V0_1_3)).start().await;
        let old = start_replicas(&mut cluster, &["a", "b", "c"], |it| it.replicas(3)).await;
        new.cluster().drain(old[1].id(), SECOND).await.unwrap();
        cluster.kill(&old[2]);
        cluster.settle().await;
        assert_eq!(majority_of(&old[0]).await, Err((1, 2)));

        let error = StoreClient::new(&new).put().quorum(majority()).await.unwrap_err();
        assert!(matches!(error, QuorumError::NoTarget(_)), "{error}");
        for part in ["Store.put", "quorum of 2", "b is drained", "c is lost", "`nebula resume`"] {
            assert!(error.to_string().contains(part), "{part}: {error}");
        }
    });
}
