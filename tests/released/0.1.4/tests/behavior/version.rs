//! How the version 0.1.4 is chosen, and what it does in a whole process.

use std::env;
use std::process::Command;

use futures_util::{StreamExt as _, stream};
use nebula::BehaviorVersion::{self, V0_1_2, V0_1_3, V0_1_4};
use nebula::Service;
use nebula::call::QuorumError;
use nebula::prelude::*;
use nebula::testing::Cluster;
use released_70dcba00::{ArchiveClient, CatalogClient, Replica, SECOND, Tape};
use tokio::time::sleep;

use super::lifecycle::Flush;
use crate::fixture::{assert_by_version, start_replicas};

#[test]
fn version_is_named_after_its_release_and_is_not_the_default() {
    assert_eq!(("0.1.4".parse(), &*V0_1_4.to_string()), (Ok(V0_1_4), "0.1.4"));
    assert!(V0_1_3 < V0_1_4 && V0_1_4 <= BehaviorVersion::latest());
    assert_eq!(BehaviorVersion::default(), V0_1_2);
}

#[test]
fn version_keeps_the_options_of_0_1_3() {
    assert_by_version([false, true, true], async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &["a-1"], |it| it).await;
        let result = CatalogClient::new(&nodes[0]).host().quorum(majority()).await;
        matches!(result, Err(QuorumError::NoTarget(_)))
    });
}

/// Only a new process can safely get a variable or signal handlers, so the test starts itself.
#[tokio::test(start_paused = true)]
async fn variable_applies_to_all_nodes_and_to_clients_without_a_node() {
    if env::var_os("IS_CHILD_OF_TEST").is_some() {
        among_names_a_single_replica().await;
        input_resets_the_idle_timeout().await;
        run_until_signal_returns_the_error_of_another_task().await;
    } else {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--exact", std::thread::current().name().unwrap()]);
        child.env("IS_CHILD_OF_TEST", "1").env("NEBULA_DEFAULTS", "0.1.4");
        let stdout = String::from_utf8(child.output().unwrap().stdout).unwrap();
        assert!(stdout.contains("ok. 1 passed"), "{stdout}");
    }
}

async fn among_names_a_single_replica() {
    let catalog = CatalogClient::local(Replica("mock".into()));
    for names in [&["a"][..], &["a", "b"]] {
        let replies = catalog.host().among(names.iter().copied()).all().await.unwrap();
        assert_eq!(replies.len(), names.len());
        assert!(names.iter().all(|name| replies.get(*name).is_some()), "{replies:?}");
    }
}

async fn input_resets_the_idle_timeout() {
    let items = stream::iter(0..8).then(|_| sleep(SECOND)).map(|()| 7);
    let mut counts = ArchiveClient::local(Tape).tally(items).await.unwrap();
    assert_eq!(counts.next().await, Some(Ok(8)));
}

async fn run_until_signal_returns_the_error_of_another_task() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("db").with(|it| it.behavior_version(V0_1_2)).start().await;
    node.serve(Service::new(Tape).plugin(Flush)).await.unwrap();
    let shutdown = async {
        sleep(SECOND).await;
        node.shutdown().await
    };
    let (main, other) = tokio::join!(node.run_until_signal(), shutdown);
    assert!(main.is_err() && other.is_err(), "{main:?}, {other:?}");
}
