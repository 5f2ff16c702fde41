//! Access to `stored-93d7a749`. Its keys and tokens protect nothing but these tests.

use std::fs;
use std::path::{Path, PathBuf};

use nebula::trust::Certificate;
use nebula::{Node, NodeBuilder};
use tempfile::TempDir;

/// The realm of the stored certificates.
pub const REALM: &str = "released-stores";

pub fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("stored-93d7a749").join(name)
}

/// A temporary directory for the files of nodes, with copies of the stored certificates.
#[derive(Debug)]
pub struct Samples(TempDir);

impl Samples {
    /// Gives each certificate the stored policy, except `guest`: only its peers can deny it.
    pub fn copy() -> Self {
        let samples = Self(tempfile::tempdir().unwrap());
        for dir in fs::read_dir(stored("certs")).unwrap().map(Result::unwrap) {
            let copy = samples.0.path().join(dir.file_name());
            fs::create_dir(&copy).unwrap();
            for file in fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
                copy_private(&file.path(), &copy.join(file.file_name()));
            }
            if dir.file_name() != "guest" {
                copy_private(&stored("policy.toml"), &copy.join("policy.toml"));
            }
        }
        samples
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Copies a stored file into this directory, and returns its new path.
    pub fn add(&self, from: &str, to: &str) -> PathBuf {
        copy_private(&stored(from), &self.path(to));
        self.path(to)
    }

    pub fn certificate(&self, name: &str) -> Certificate {
        Certificate::read(self.path(name)).unwrap()
    }

    /// Prepares a node with a stored certificate and its tags.
    pub fn node(&self, name: &str, certs: &str) -> NodeBuilder {
        let node = Node::builder(name).realm(REALM).tags(self.certificate(certs).id.tags);
        self.isolate(name, node.certs(self.path(certs)).allow_cookie(false).certs_from_env(false))
    }

    /// Prepares a leaf with a stored token.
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

/// Git does not keep a private mode.
fn copy_private(from: &Path, to: &Path) {
    fs::copy(from, to).unwrap();
    #[cfg(unix)]
    fs::set_permissions(to, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
}
