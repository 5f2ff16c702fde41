//! Postgres as the arbiter, on real nodes.

#![cfg(target_os = "linux")]

use std::sync::Arc;

use futures_util::future::join_all;
use nebula::testing::TestRealm;
use test_support::postgres::Postgres;

use super::{SECOND, Source};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Postgres"]
async fn caches_recover_from_a_restart_of_the_server_and_from_a_dropped_table() {
    let (postgres, realm, source) =
        (Postgres::for_test(), TestRealm::new(), Arc::<Source>::default());
    let url = postgres.database("shop");
    let (_pooler, pooled) = postgres.pooler("shop", 1);
    let start = async |(name, url): (&str, &String)| {
        let node = realm.node(name).arbiter(url).lease_duration(3 * SECOND).start().await.unwrap();
        (source.cache(&node).await.unwrap(), node)
    };
    let started = join_all([("a", &url), ("b", &url), ("c", &pooled)].map(start)).await;
    let (caches, nodes): (Vec<_>, Vec<_>) = started.into_iter().unzip();
    source.assert_coherent(&caches).await;
    assert!(
        postgres
            .sql("shop", "select name from nebula_leases")
            .trim()
            .ends_with("/nebula.cache.flags")
    );

    postgres.stop("fast");
    source.until_caching(&caches, false).await;
    postgres.start();
    source.assert_coherent(&caches).await;

    postgres.sql("shop", "drop table nebula_leases");
    source.until_caching(&caches, false).await;
    source.assert_coherent(&caches).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}
