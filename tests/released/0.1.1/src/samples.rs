//! Access to `stored-c0a4ff2c`. Its keys and secrets protect nothing but these tests.

use std::fs;
use std::path::{Path, PathBuf};

use nebula::trust::Certificate;
use nebula::{Node, NodeBuilder};
use tempfile::TempDir;

/// The realm of the stored certificates.
pub const REALM: &str = "released-fleet";

pub fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("stored-c0a4ff2c").join(name)
}

/// A temporary copy of the samples, with the private mode that git does not keep.
#[derive(Debug)]
pub struct Samples(TempDir);

impl Samples {
    pub fn copy() -> Self {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(&stored(""), dir.path());
        Self(dir)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn certs(&self, name: &str) -> PathBuf {
        self.path("certs").join(name)
    }

    pub fn certificate(&self, name: &str) -> Certificate {
        Certificate::read(self.certs(name)).unwrap()
    }

    /// Prepares a node with a stored certificate and its tags. The identity file keeps the node's
    /// revocations out of the user's configuration directory.
    pub fn node(&self, name: &str, certs: &str) -> NodeBuilder {
        Node::builder(name)
            .realm(REALM)
            .tags(self.certificate(certs).id.tags)
            .certs(self.certs(certs))
            .allow_cookie(false)
            .certs_from_env(false)
            .identity(self.path(&format!("{name}.key")))
            .listen(([127, 0, 0, 1], 0).into())
            .local_discovery(false)
            .seeds_from_env(false)
    }
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), &to).unwrap();
            #[cfg(unix)]
            fs::set_permissions(&to, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        }
    }
}
