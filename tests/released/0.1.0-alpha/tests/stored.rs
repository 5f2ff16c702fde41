//! What a node of a release has kept on disk, opened by the present code.
//!
//! `stored-<release>` has the files as they were made; they are copied before they are used. The
//! keys and cookies in them are for this test alone. Those of a new release are made by
//! `STORED=<release> MACULA_CONFIG_DIR=stored-<release> cargo test --test stored -- --ignored`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use macula::Mesh;
use macula::identity::SecretKey;
use nebula::prelude::*;

const REALM: &str = "compat-stored";

fn releases() -> Vec<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let entries = fs::read_dir(here).unwrap().map(|entry| entry.unwrap().path());
    let stored =
        |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with("stored-");
    let releases: Vec<_> = entries.filter(stored).collect();
    assert!(!releases.is_empty());
    releases
}

/// A copy, with the mode that the files had: git keeps none.
fn copy(release: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(release).unwrap() {
        let (from, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
        let to = dir.path().join(name);
        fs::copy(from, &to).unwrap();
        #[cfg(unix)]
        fs::set_permissions(&to, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    }
    dir
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap().trim_end().to_owned()
}

#[tokio::test]
async fn a_node_keeps_its_identity_and_its_realm() {
    for release in releases() {
        let dir = copy(&release);
        let (dir, id) = (dir.path(), read(&release, "id"));
        let (key, before) = (dir.join("node.key"), read(dir, "node.key.generation"));
        assert_eq!(SecretKey::load_or_create(&key).unwrap().id().to_string(), id);

        // One has the cookie from the file in its configuration directory, the other is told it:
        // they meet.
        let mesh = Mesh::builder("mesh")
            .realm(REALM)
            .config_dir(dir)
            .local_discovery(false)
            .seeds_from_env(false);
        let mesh = mesh.listen("127.0.0.1:0".parse().unwrap()).start().await.unwrap();
        let node = Node::builder("db-1@h1")
            .tag("db")
            .realm(REALM)
            .cookie(read(&release, &format!("{REALM}.cookie")));
        let node = node.identity(&key).local_discovery(false).seeds_from_env(false);
        // The stored list names no address, so that nobody but the other node of this test is ever
        // dialled.
        let seeds = read(dir, "seeds").replace("ADDRESS", &mesh.addr().to_string());
        fs::write(dir.join("seeds"), seeds).unwrap();
        let node = node
            .seed_file(dir.join("seeds"))
            .topology(Topology::from_file(dir.join("nodes.toml")).unwrap());
        let node = node.start().await.unwrap();
        assert_eq!(node.id().to_string(), id);
        assert!(node.mesh().has_joined());
        let mut news = mesh.watch_view();
        let met = news.wait_for(|_| mesh.view().node(&node.id()).is_some());
        tokio::time::timeout(Duration::from_secs(30), met)
            .await
            .expect("they do not meet")
            .unwrap();
        // Its lives are counted on.
        let number = |text: String| text.parse::<u64>().unwrap();
        assert!(number(read(dir, "node.key.generation")) > number(before));
        assert_eq!(node.topology().unwrap().hash().to_string(), read(&release, "nodes.hash"));
        node.shutdown().await.unwrap();
        mesh.shutdown(Duration::ZERO).await;
        for unchanged in ["node.key", "compat-stored.cookie"] {
            assert_eq!(read(dir, unchanged), read(&release, unchanged));
        }
    }
}

#[tokio::test]
#[ignore = "makes the files of a release"]
async fn keep_the_files_of_this_release() {
    let release =
        std::env::var("STORED").expect("STORED names the release: see the head of this file");
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("stored-{release}"));
    fs::create_dir_all(&dir).unwrap();
    let topology = "[nodes]\n\"db-1@h1\" = \"db\"\n\"web@h2\" = [\"web\", \"eu\"]\n";
    fs::write(dir.join("nodes.toml"), topology).unwrap();
    fs::write(dir.join("seeds"), "# Whom to join by.\nADDRESS   # the first one\n").unwrap();
    let topology = Topology::from_toml(topology).unwrap();
    fs::write(dir.join("nodes.hash"), format!("{}\n", topology.hash())).unwrap();
    let node = Node::builder("db-1@h1")
        .tag("db")
        .realm(REALM)
        .identity(dir.join("node.key"))
        .topology(topology);
    let node = node.local_discovery(false).seeds_from_env(false).start().await.unwrap();
    fs::write(dir.join("id"), format!("{}\n", node.id())).unwrap();
    node.shutdown().await.unwrap();
}
