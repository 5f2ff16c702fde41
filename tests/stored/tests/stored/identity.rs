//! A node's key and generation, the cluster secret, and the files of seeds, topologies and addresses.

use std::fs::{self, File};
use std::time::Duration;

use macula::Mesh;
use macula::identity::SecretKey;
use nebula::NodeBuilder;
use nebula::prelude::*;
use stored::{PATIENCE, Samples, read, until};

const REALM: &str = "compat-stored";
const COOKIE_FILE: &str = "compat-stored.cookie";

fn stored_node(files: &Samples) -> NodeBuilder {
    let node = Node::builder("db-1@h1").tag("db").realm(REALM).identity(files.path("node.key"));
    node.cookie(files.read(COOKIE_FILE)).seeds_from_env(false).local_discovery(false)
}

#[tokio::test]
async fn node_keeps_its_identity_and_its_realm() {
    for release in ["0.1.0-alpha", "0.1.0-beta"] {
        let files = Samples::copy(release);
        let id = files.read("id");
        let generation = || files.read("node.key.generation").parse::<u64>().unwrap();
        let stored_generation = generation();
        assert_eq!(
            SecretKey::load_or_create(&files.path("node.key")).unwrap().id().to_string(),
            id
        );
        let topology = Topology::from_file(files.path("nodes.toml")).unwrap();
        assert_eq!(topology.hash().to_string(), files.read("nodes.hash"));

        // This peer finds the cluster secret in its configuration directory.
        let mut peer = macula::Settings::new("mesh");
        peer.realm = REALM.into();
        peer.config_dir = Some(files.dir().into());
        peer.local_discovery = false;
        peer.seeds_from_env = false;
        peer.listen = Some(([127, 0, 0, 1], 0).into());
        let peer = Mesh::start(peer, Vec::new()).await.unwrap();

        // The stored list has a placeholder, so that no other node is ever dialled.
        files.write("seeds", files.read("seeds").replace("ADDRESS", &peer.addr().to_string()));
        let node = stored_node(&files).seed_file(files.path("seeds")).topology(topology);
        let node = node.start().await.unwrap();
        assert_eq!(node.id().to_string(), id);
        until("the join", async || peer.view().node(&node.id()).is_some()).await;
        assert!(generation() > stored_generation);

        node.shutdown().await.unwrap();
        peer.shutdown(Duration::ZERO).await;
        for unchanged in ["node.key", COOKIE_FILE] {
            assert_eq!(files.read(unchanged), read(release, unchanged));
        }
    }
}

#[tokio::test]
async fn node_is_found_by_its_address_file() {
    let files = Samples::copy("0.1.0-beta");
    let stored = stored_node(&files).start().await.unwrap();
    let runtime = files.path("run").join(REALM);
    fs::create_dir_all(&runtime).unwrap();
    #[cfg(unix)]
    fs::set_permissions(&runtime, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();

    // The file of a running node is locked, and that of a dead one is removed.
    let address = files.read("address").replace("ADDRESS", &stored.local_addr().to_string());
    let [live, dead] = [".addr", "0.addr"].map(|suffix| {
        let path = runtime.join(files.read("address.name").replace(".addr", suffix));
        fs::write(&path, format!("{address}\n")).unwrap();
        path
    });
    let locked = File::open(&live).unwrap();
    locked.lock().unwrap();

    let other = Node::builder("other").realm(REALM).runtime_dir(files.path("run"));
    let other = other.cookie(files.read(COOKIE_FILE)).seeds_from_env(false).start().await.unwrap();
    other.wait_for_nodes(2, PATIENCE).await.unwrap();
    assert!(other.nodes().get(stored.id()).is_some() && live.exists() && !dead.exists());
    other.shutdown().await.unwrap();
    stored.shutdown().await.unwrap();
}
