//! How the CLI discovers a cluster other than the current user's local cluster.

use std::path::Path;
use std::process::Command;

use nebula::Node;

use crate::{assert_output, output, text};

/// Returns a CLI command that reads its configuration only from `home`.
fn nebula(home: &Path) -> Command {
    let mut nebula = Command::new(env!("CARGO_BIN_EXE_nebula"));
    nebula.env_clear().env("MACULA_CONFIG_DIR", home).env("MACULA_RUNTIME_DIR", home.join("run"));
    // Winsock cannot load without it.
    nebula.envs(std::env::var_os("SystemRoot").map(|root| ("SystemRoot", root)));
    nebula
}

async fn start(name: &str, cookie: &str) -> Node {
    let node = Node::builder(name).realm("shop").cookie(cookie);
    node.local_discovery(false).seeds_from_env(false).start().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn contexts_keep_two_clusters_apart_when_they_have_one_realm() {
    let home = tempfile::tempdir().unwrap();
    let run = async |args: &[&str]| output(nebula(home.path()), args).await;
    let mut nodes = Vec::new();
    for name in ["staging", "production"] {
        let cookie = format!("the secret cookie of {name}");
        let node = start(&format!("{name}-1"), &cookie).await;
        let (mut add, seed) = (nebula(home.path()), node.local_addr().to_string());
        add.env("MACULA_COOKIE", cookie);
        let added =
            output(add, &["context", "add", name, "--realm", "shop", "--seed", &seed]).await;
        assert_output(&added, 0, "with a cluster secret");
        nodes.push(node);
    }
    assert_output(&run(&["nodes", "--context", "staging"]).await, 0, "staging-1");
    assert_output(
        &run(&["context", "use", "prod"]).await,
        2,
        "available contexts: production, staging",
    );
    assert_output(&run(&["context", "use", "production"]).await, 0, "");
    assert_output(&run(&["nodes"]).await, 0, "production-1");
    assert_output(&run(&["nodes", "--context", "../staging"]).await, 2, "../staging");
    let list = run(&["context", "--table"]).await;
    assert_output(&list, 0, "production  yes");
    assert!(!text(&list.stdout).contains("secret"));
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        let file = home.path().join("contexts/staging.json").metadata().unwrap();
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
    }
    nodes[1].shutdown().await.unwrap();
    assert_output(
        &run(&["nodes", "--connect-timeout", "1s"]).await,
        3,
        "context `production` has the seeds 127.0.0.1",
    );
    assert_output(&run(&["context", "remove", "production"]).await, 0, "");
    assert_output(
        &run(&["nodes", "--connect-timeout", "1"]).await,
        3,
        "no node runs on this machine",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_in_the_same_container_is_found_via_environment() {
    let (home, cookie) = (tempfile::tempdir().unwrap(), "the cookie of the container");
    let node = start("shop-1", cookie).await;
    let mut exec = nebula(home.path());
    exec.env("NODE__REALM", "shop").env("MACULA_COOKIE", cookie);
    exec.env("NODE__LISTEN", format!("[::]:{}", node.local_addr().port()));
    assert_output(&output(exec, &["nodes"]).await, 0, "shop-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn realm_in_the_environment_wins_over_a_neighbour_in_the_runtime_directory() {
    let home = tempfile::tempdir().unwrap();
    let cookie = "the cookie of the container";
    let neighbour = Node::builder("neighbour").realm("other").cookie(cookie).seeds_from_env(false);
    let _neighbour = neighbour.runtime_dir(home.path().join("run")).start().await.unwrap();
    let node = start("shop-1", cookie).await;
    let mut exec = nebula(home.path());
    exec.env("NODE__REALM", "shop").env("MACULA_COOKIE", cookie);
    exec.env("NODE__LISTEN", node.local_addr().to_string());
    assert_output(&output(exec, &["nodes"]).await, 0, "shop-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_option_overrides_a_local_cluster_of_the_same_realm() {
    let home = tempfile::tempdir().unwrap();
    let cookie = "the cookie of the laptop";
    let local = Node::builder("laptop").realm("shop").cookie(cookie).seeds_from_env(false);
    let _local = local.runtime_dir(home.path().join("run")).start().await.unwrap();
    let nodes = async |seed: &Node, timeout| {
        let mut command = nebula(home.path());
        command.env("MACULA_COOKIE", cookie);
        command.args(["--seed", &seed.local_addr().to_string()]);
        output(command, &["nodes", "--realm", "shop", "--connect-timeout", timeout]).await
    };
    let production = start("production", "the cookie of production").await;
    assert_output(&nodes(&production, "3s").await, 3, "cluster secret");

    let staging = start("staging", cookie).await;
    let listed = nodes(&staging, "30s").await;
    assert_output(&listed, 0, r#""name":"staging""#);
    assert!(!text(&listed.stdout).contains(r#""name":"laptop""#), "{listed:?}");

    let mut command = nebula(home.path());
    command.env("MACULA_COOKIE", cookie);
    command.env("MACULA_SEEDS", production.local_addr().to_string());
    let args = ["nodes", "--realm", "shop", "--connect-timeout", "1s"];
    assert_output(&output(command, &args).await, 3, "cannot find a node");

    staging.shutdown().await.unwrap();
    assert_output(&nodes(&staging, "1s").await, 3, "cannot find a node");
}
