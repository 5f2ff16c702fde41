//! Replica groups, and a replica count in a file.

use std::fs;

use nebula::call::QuorumError;
use nebula::prelude::*;
use released_70dcba00::{CatalogClient, SECOND};
use tokio::time::sleep;

use crate::fixture::{run_0_1_4, start_replicas};

#[test]
fn each_replica_group_has_its_own_count() {
    run_0_1_4(async |mut cluster| {
        let names = ["x-1", "x-2", "x-3"];
        let x =
            start_replicas(&mut cluster, &names, |it| it.replica_group("one").replicas(3)).await;
        start_replicas(&mut cluster, &["y-1"], |it| it.replica_group("two").replicas(1)).await;
        let catalog = CatalogClient::new(&x[0]);
        assert_eq!(catalog.host().all().await.unwrap().total(), 4);
        assert_eq!(catalog.host().on(tag("one")).quorum(majority()).await.unwrap().total(), 3);
        let error = catalog.host().quorum(majority()).await.unwrap_err();
        assert!(matches!(error, QuorumError::NoTarget(_)), "{error:?}");

        // A new member of another group replaces nobody in this one.
        cluster.kill(&x[2]);
        start_replicas(&mut cluster, &["y-2"], |it| it.replica_group("two").replicas(1)).await;
        sleep(30 * SECOND).await;
        assert_eq!(catalog.host().on(tag("one")).all().await.unwrap().missing(), ["x-3"]);
    });
}

#[test]
fn replicas_file_overrides_the_code_and_is_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("replicas");
    run_0_1_4(async |mut cluster| {
        let missing = cluster.node("missing").with(|it| it.replicas_file(&path));
        assert!(missing.try_start().await.is_err());

        fs::write(&path, "2").unwrap();
        let names = ["a-1", "a-2"];
        let nodes =
            start_replicas(&mut cluster, &names, |it| it.replicas_file(&path).replicas(9)).await;
        let catalog = CatalogClient::new(&nodes[0]);
        for (content, total) in [("2", 2), ("3\n", 3), ("many", 3), ("2", 2)] {
            fs::write(&path, content).unwrap();
            sleep(5 * SECOND).await;
            assert_eq!(
                catalog.host().quorum(majority()).await.unwrap().total(),
                total,
                "{content}"
            );
        }
    });
}

#[test]
fn report_counts_the_surplus_of_replicas() {
    run_0_1_4(async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &["a-1", "a-2", "a-3"], |it| it.replicas(2)).await;
        let report = nodes[0].cluster().report(nodes[1].id()).await.unwrap();
        let quorum = report.quorums.iter().find(|it| it.service == "Catalog").unwrap();
        assert_eq!(quorum.surplus, 1);
    });
}
