//! A count and a topology are reloaded from files, and resizing fails no write.

use std::fs;
use std::path::Path;

use nebula::extend::diagnostics::IncidentKind;
use nebula::testing::run;
use tokio::time::sleep;

use super::*;

const NAMES: [&str; 5] = ["db-0", "db-1", "db-2", "db-3", "db-4"];

/// What a node reads from its own directory.
#[derive(Clone, Copy)]
enum Declared {
    Count,
    Topology,
}

impl Declared {
    fn write(self, dir: &Path, name: &str, size: usize) {
        let nodes = NAMES[..size].iter().map(|name| format!("{name} = ['store']\n"));
        let (key, content) = match self {
            Self::Count => ("replicas_file", format!("{size}\n")),
            Self::Topology => ("topology", format!("[nodes]\n{}", String::from_iter(nodes))),
        };
        let path = dir.join(name);
        fs::write(&path, content).unwrap();
        fs::write(path.with_extension("toml"), format!("{key} = '{}'", path.display())).unwrap();
    }

    async fn start(
        self,
        cluster: &mut Cluster,
        dir: &Path,
        (name, size): (&str, usize),
    ) -> TestNode {
        self.write(dir, name, size);
        let config = dir.join(name).with_extension("toml");
        start_replicas(cluster, &[name], |node| node.config_file(&config)).await.remove(0)
    }

    /// The nodes get the new file one after the other.
    async fn roll_out(self, dir: &Path, nodes: &[TestNode], size: usize) {
        for node in nodes {
            self.write(dir, node.name(), size);
            sleep(4 * SECOND).await;
        }
    }
}

#[test]
fn growing_and_shrinking_one_replica_at_a_time_fails_no_write() {
    for declared in [Declared::Count, Declared::Topology] {
        run(1, async |mut cluster| {
            let dir = tempfile::tempdir().unwrap();
            let mut nodes = Vec::new();
            for name in &NAMES[..3] {
                nodes.push(declared.start(&mut cluster, dir.path(), (name, 3)).await);
            }
            let (web, first) = (cluster.node("web").start().await, nodes[0].clone());
            let resize = async {
                for size in [4, 5, 4, 3] {
                    declared.roll_out(dir.path(), &nodes, size).await;
                    if size > nodes.len() {
                        assert_eq!(majority_of(&web).await, Ok((size / 2 + 1, size)));
                        nodes.push(
                            declared.start(&mut cluster, dir.path(), (NAMES[size - 1], size)).await,
                        );
                    } else {
                        cluster.shutdown(&nodes.remove(size)).await.unwrap();
                        sleep(SECOND).await;
                    }
                    assert_eq!(majority_of(&web).await, Ok((size / 2 + 1, size)));
                }
            };
            assert_writes_succeed_during(&first, assert_writes_succeed_during(&web, resize)).await;
        });
    }
}

#[test]
fn invalid_file_changes_nothing_and_is_reported_until_it_is_corrected() {
    for declared in [Declared::Count, Declared::Topology] {
        run(1, async |mut cluster| {
            let dir = tempfile::tempdir().unwrap();
            let node = declared.start(&mut cluster, dir.path(), (NAMES[0], 1)).await;
            let is_reported = || {
                let mut ongoing =
                    node.mesh().incidents().into_iter().filter(|it| it.last <= SECOND);
                ongoing.any(|it| it.kind == IncidentKind::ReloadFailed)
            };
            fs::write(dir.path().join(NAMES[0]), "three").unwrap();
            sleep(5 * SECOND).await;
            assert!(is_reported());
            assert_eq!(majority_of(&node).await, Ok((1, 1)));

            declared.roll_out(dir.path(), std::slice::from_ref(&node), 2).await;
            assert!(!is_reported());
            assert!(StoreClient::new(&node).put().quorum(majority()).await.is_err());
        });
    }
}

#[tokio::test]
async fn node_does_not_start_without_its_count_file() {
    let error = Node::builder("db").replicas_file("there/is/none").start().await.unwrap_err();
    assert!(error.to_string().starts_with("cannot read the replica count in there/is/none"));
}
