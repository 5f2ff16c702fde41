//! `drain` guards a quorum, and `why` shows it.

use nebula::NodeBuilder;
use nebula::prelude::*;

use crate::common::TestCluster;
use crate::operate::expect_soon;
use crate::{assert_output, run, text};

const WHY: &[&str] = &["why", "Ledger.write", "--table"];
const WARNING: &str = "this leaves 1 of the 3 members of Ledger live, and a quorum needs 2";

#[service(global)]
trait Ledger {
    #[api]
    async fn write(&self);
    #[api(on = "&east")]
    async fn audit(&self);
}

struct Book;

impl Ledger for Book {
    async fn write(&self) {}

    async fn audit(&self) {}
}

async fn start(realm: &str, configure: fn(NodeBuilder) -> NodeBuilder) -> (TestCluster, Vec<Node>) {
    let cluster = TestCluster::start(&format!("{realm}-{}", std::process::id())).await;
    let mut replicas = Vec::new();
    for (name, zone) in [("l-1", "east"), ("l-2", "east"), ("l-3", "west")] {
        replicas
            .push(configure(cluster.builder(name)).tag(zone).serve(Book).start().await.unwrap());
    }
    expect_soon(&cluster, WHY, 0, "3 of 4 nodes are eligible").await;
    (cluster, replicas)
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_requires_force_to_break_a_declared_majority() {
    let (cluster, replicas) = start("cli-declared", |node| node.replicas(3)).await;
    expect_soon(&cluster, WHY, 0, "a majority is 2 of 3\n").await;
    assert_output(&run(&cluster, &["drain", "--on", "&east"]).await, 4, WARNING);
    assert!(replicas.iter().all(|node| !node.is_drained()));

    let spare = run(&cluster, &["drain", "l-3"]).await;
    assert!(spare.status.success() && !text(&spare.stderr).contains("quorum"), "{spare:?}");
    expect_soon(&cluster, WHY, 0, "is 2 of 3; `Ledger` counts 3 members: l-3 is drained").await;
    assert_output(&run(&cluster, &["drain", "l-2"]).await, 4, WARNING);
    assert!(!replicas[1].is_drained());
    assert_output(&run(&cluster, &["drain", "l-2", "--force"]).await, 0, "drained");
    assert!(replicas[1].is_drained());
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_only_warns_a_script_of_an_undeclared_quorum() {
    let (cluster, replicas) = start("cli-undeclared", |node| node).await;
    expect_soon(&cluster, &["why", "Ledger.audit"], 0, r#""can_be_asked":["l-1","l-2"]"#).await;
    let uncalled = run(&cluster, WHY).await;
    assert!(!text(&uncalled.stdout).contains("majority"), "{uncalled:?}");

    LedgerClient::new(&cluster.node).write().quorum(at_least(2)).await.unwrap();
    expect_soon(&cluster, WHY, 0, "a majority is 2 of 3\n").await;
    assert_output(&run(&cluster, &["drain", "--on", "&east"]).await, 0, WARNING);
    assert!(replicas[0].is_drained() && replicas[1].is_drained());
}

#[service(global, on = "&east")]
trait Archive {
    #[api]
    async fn seal(&self);
}

struct Vault;

impl Archive for Vault {
    async fn seal(&self) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn call_applies_the_selector_of_the_contract() {
    let (cluster, _replicas) = start("cli-selector", |node| node).await;
    let called = async |options: &[&str]| {
        let args = [&["call", "Ledger.audit", "--all", "--require-all"], options].concat();
        let output = run(&cluster, &args).await;
        assert!(output.status.success(), "{output:?}");
        ["l-1", "l-2", "l-3"].map(|name| text(&output.stdout).contains(name))
    };
    assert_eq!(called(&[]).await, [true, true, false]);
    assert_eq!(called(&["--on", "&west"]).await, [false, false, true]);
    assert_eq!(called(&["--among", "l-3"]).await, [false, false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_count_applies_although_the_contract_selects_fewer_replicas() {
    let (cluster, replicas) = start("cli-counted", |node| node.replicas(3)).await;
    for node in &replicas {
        node.serve(Vault).await.unwrap();
    }
    let seal = ["call", "Archive.seal", "--all", "--require-all"];
    expect_soon(&cluster, &seal, 4, "1 missing node: l-3;").await;
}
