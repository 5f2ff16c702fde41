//! A call to all nodes accounts for each declared replica.

use nebula::testing::run;

use super::*;

#[service(global, on = "&db")]
trait Table {
    #[api]
    async fn flush(&self);
}

impl Table for Book {
    async fn flush(&self) {}
}

struct Book;

async fn replica(cluster: &mut Cluster, name: &str, [role, zone]: [&str; 2]) -> TestNode {
    let node = cluster.node(name).tag(role).tag(zone).with(|it| it.replicas(2));
    let node = node.serve(Book).start().await;
    cluster.settle().await;
    node
}

async fn shard_replica(cluster: &mut Cluster, name: &str, shard: &str) -> TestNode {
    let node = cluster.node(name).tag("db").with(|it| it.replica_group(shard).replicas(2));
    let node = node.serve(Book).start().await;
    cluster.settle().await;
    node
}

#[track_caller]
fn assert_missing(replies: &nebula::call::Replies<()>, names: &[&str]) {
    assert_eq!(replies.is_complete(), names.is_empty());
    assert_eq!(replies.missing(), names);
}

#[test]
fn replica_that_its_contract_excludes_is_missing_until_the_count_is_filled() {
    run(1, async |mut cluster| {
        let a = replica(&mut cluster, "a", ["db", "east"]).await;
        replica(&mut cluster, "b", ["bd", "west"]).await;
        let table = TableClient::new(&a);
        assert_missing(&table.flush().all().await.unwrap(), &["b"]);

        replica(&mut cluster, "c", ["db", "west"]).await;
        assert_missing(&table.flush().all().await.unwrap(), &[]);

        // A zone is no replica group, so the whole count applies to it.
        assert_missing(&table.flush().on(sel!(&east)).all().await.unwrap(), &["b"]);
    });
}

#[test]
fn latest_replica_to_leave_is_missing_and_no_other_shard_replaces_it() {
    run(2, async |mut cluster| {
        let a = shard_replica(&mut cluster, "a", "one").await;
        for name in ["x", "y"] {
            shard_replica(&mut cluster, name, "two").await;
        }
        let table = TableClient::new(&a);
        let flush = async || table.flush().on(sel!(&one)).all().await.unwrap();
        for name in ["c", "d", "b"] {
            let pod = shard_replica(&mut cluster, name, "one").await;
            assert_missing(&flush().await, &[]);
            cluster.shutdown(&pod).await.unwrap();
            cluster.settle().await;
            assert_missing(&flush().await, &[name]);
        }
    });
}
