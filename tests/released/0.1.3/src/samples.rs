//! Access to `stored-bc74c0e6`. Its keys and tokens protect nothing but these tests.

use std::fs;
use std::path::{Path, PathBuf};

use nebula::trust::Certificate;
use nebula::{Node, NodeBuilder};
use tempfile::TempDir;

/// The realm of the stored certificates.
pub const REALM: &str = "released-depots";

pub fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("stored-bc74c0e6").join(name)
}

/// A temporary directory for the files of nodes, with the stored certificates and their policy.
#[derive(Debug)]
pub struct Samples(TempDir);

impl Samples {
    pub fn copy() -> Self {
        let samples = Self(tempfile::tempdir().unwrap());
        for entry in fs::read_dir(stored("certs")).unwrap() {
            let dir = entry.unwrap().file_name().into_string().unwrap();
            fs::create_dir(samples.path(&dir)).unwrap();
            for file in ["ca.crt", "tls.crt", "tls.key"] {
                samples.add(&format!("certs/{dir}/{file}"), &format!("{dir}/{file}"));
            }
            samples.add("policy.toml", &format!("{dir}/policy.toml"));
        }
        samples
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Copies a stored file into this directory, and returns its new path.
    pub fn add(&self, from: &str, to: &str) -> PathBuf {
        let copy = self.path(to);
        fs::copy(stored(from), &copy).unwrap();
        // Git does not keep a private mode.
        #[cfg(unix)]
        fs::set_permissions(&copy, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        copy
    }

    /// Gives a node one of the stored certificates, and its tags.
    pub fn certify(&self, node: NodeBuilder, certs: &str) -> NodeBuilder {
        let dir = self.path(certs);
        let tags = Certificate::read(&dir).unwrap().id.tags;
        node.realm(REALM).tags(tags).certs(dir).allow_cookie(false).certs_from_env(false)
    }

    /// Prepares a node on loopback with a stored certificate.
    pub fn node(&self, name: &str, certs: &str) -> NodeBuilder {
        self.isolate(name, self.certify(Node::builder(name), certs))
    }

    /// Prepares a leaf on loopback with a stored token.
    pub fn leaf(&self, name: &str) -> NodeBuilder {
        let token = fs::read_to_string(stored(&format!("{name}.token"))).unwrap();
        self.isolate(name, Node::from_token(&token).unwrap())
    }

    /// The identity file keeps the node's revocations out of the user's configuration directory.
    fn isolate(&self, name: &str, node: NodeBuilder) -> NodeBuilder {
        node.identity(self.path(&format!("{name}.key")))
            .listen(([127, 0, 0, 1], 0).into())
            .local_discovery(false)
            .seeds_from_env(false)
    }
}
