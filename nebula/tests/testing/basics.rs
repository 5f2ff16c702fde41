//! Basic use of a test cluster.

use nebula::Topology;
use nebula::prelude::*;
use nebula::testing::{self, Cluster, TestNode, ms};
use tokio::time::Instant;

use crate::testing::fixture::{Book, NotesClient};

/// Returns the names of all nodes that a node knows.
pub(crate) fn known(node: &Node) -> Vec<String> {
    let mut names: Vec<_> = node.nodes().iter().map(|node| node.name().to_owned()).collect();
    names.sort();
    names
}

#[tokio::test(start_paused = true)]
async fn nodes_join_and_call_each_other() {
    let mut cluster = Cluster::new(7);
    let db = cluster.node("db@h1").tags(["db"]).serve(Book::new()).start().await;
    let web = cluster.node("web@h2").start().await;
    let third = cluster.node("third").tag("db").serve_as::<NotesClient>(Book::new());
    let third = third.start().await;
    cluster.settle().await;
    for node in [&db, &web, &third] {
        assert_eq!(known(node), ["db@h1", "third", "web@h2"]);
    }
    assert_eq!(cluster.seed(), 7);
    let notes = NotesClient::new(&web);
    assert_eq!(notes.echo(3).await, Ok(3));
    assert_eq!(notes.echo(3).on(tag("db")).all().await.unwrap().len(), 2);
    // A `TestNode` can be used wherever a `Node` is expected.
    let taken: Node = db.into();
    assert_eq!(Node::from(&web).id(), web.id());
    assert_eq!(web.as_ref().name(), "web@h2");
    assert_eq!(NotesClient::new(&taken).echo(4).await, Ok(4));
}

#[test]
fn testing_run_provides_a_runtime_with_a_paused_clock() {
    let name = testing::run(1, async |mut cluster| {
        let begun = Instant::now();
        let db = cluster.node("db").serve_fresh(Book::new).start().await;
        tokio::time::sleep(ms(600_000)).await;
        assert_eq!(begun.elapsed(), ms(600_000));
        db.name().to_owned()
    });
    assert_eq!(name, "db");
}

#[tokio::test]
#[should_panic(expected = "use `#[tokio::test(start_paused = true)]`")]
async fn cluster_rejects_a_running_clock() {
    Cluster::new(1);
}

#[test]
#[should_panic(expected = "run the test with `nebula::testing::run`")]
fn cluster_panics_without_a_runtime() {
    Cluster::new(1);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "cannot start node `a b`: invalid node name `a b`")]
async fn start_panics_with_the_reason_when_a_node_does_not_start() {
    Cluster::new(1).node("a b").start().await;
}

#[tokio::test(start_paused = true)]
async fn try_start_returns_the_error_of_a_node() {
    let mut cluster = Cluster::new(1);
    let topology = Topology::new().node("db", ["db"]).unwrap();
    let refused = cluster.node("db").with(|node| node.topology(topology.clone())).try_start().await;
    assert!(refused.unwrap_err().to_string().contains("do not match the topology"));
    let db = cluster.node("db").tag("db").with(|node| node.topology(topology));
    let db = db.try_start().await.unwrap();
    assert_eq!(db.topology().unwrap().names().count(), 1);
    let service = nebula::Service::new(Book::new());
    let refused = cluster.node("web").with(|node| node.serve(service)).try_start().await;
    assert!(refused.unwrap_err().to_string().contains("`node.serve(service)`"));
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "node `a` belongs to another cluster")]
async fn cluster_rejects_a_node_of_another_cluster() {
    let (mut one, other) = (Cluster::new(1), Cluster::new(2));
    let a = one.node("a").start().await;
    other.kill(&a);
}

#[tokio::test(start_paused = true)]
#[should_panic(
    expected = "\n  apart                does not know web\n  web                  does not know apart\n"
)]
async fn settle_reports_each_node_that_does_not_agree() {
    let mut cluster = Cluster::new(1);
    let apart = cluster.node("apart").with(|node| node.realm("elsewhere"));
    let _apart = apart.start().await;
    let _web = cluster.node("web").start().await;
    // Both nodes are on one network, but in different realms.
    cluster.settle().await;
}

#[tokio::test(start_paused = true)]
async fn equal_cluster_seeds_give_equal_node_ids() {
    async fn ids(seed: u64) -> Vec<macula::identity::NodeId> {
        let mut cluster = Cluster::new(seed);
        let a = cluster.node("a").start().await;
        let b = cluster.node("b").start().await;
        let c = cluster.restart_as_new(&b).await;
        [a, b, c].iter().map(|node: &TestNode| node.id()).collect()
    }
    let of_seven = ids(7).await;
    assert_eq!(ids(7).await, of_seven);
    let mut all = ids(8).await;
    all.extend(of_seven);
    all.sort();
    all.dedup();
    assert_eq!(all.len(), 6);
}

/// The guide contains a test that is compiled and run unchanged.
#[test]
fn first_test_of_the_guide_equals_the_compiled_one() {
    let guide = include_str!("../../../docs/guide/testing.md");
    let test = include_str!("../../../examples/tests/examples/partition.rs");
    assert!(
        guide.contains(&format!("```rust,test_harness\n{test}```\n")),
        "the guide differs from the compiled test"
    );
    assert!(test.lines().count() <= 30);
}
