//! Access to the folder `samples`. Its keys and secrets protect nothing but these tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use nebula::trust::Certificate;
use nebula::{Node, NodeBuilder};
use tempfile::TempDir;

/// The path of a sample. Code that may write to it needs a [copy](Samples::copy).
pub fn sample(folder: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("samples").join(folder).join(name)
}

/// The text of a sample, without its last line break.
pub fn read(folder: &str, name: &str) -> String {
    fs::read_to_string(sample(folder, name)).unwrap().trim_end().to_owned()
}

/// The releases whose samples `write-samples` has written.
pub fn shop_releases() -> Vec<String> {
    let folders = fs::read_dir(sample("", "")).unwrap().map(Result::unwrap);
    let shops = folders.filter(|folder| folder.path().join("stored-shop.ca").exists());
    let releases = Vec::from_iter(shops.map(|folder| folder.file_name().into_string().unwrap()));
    assert!(!releases.is_empty());
    releases
}

/// Copies a file or a directory so that only its owner can read it. Git does not keep that mode.
pub fn copy_private(from: &Path, to: &Path) {
    if from.is_file() {
        return test_support::write_private(to, fs::read(from).unwrap());
    }

    fs::create_dir_all(to).unwrap();
    #[cfg(unix)]
    fs::set_permissions(to, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        copy_private(&entry.path(), &to.join(entry.file_name()));
    }
}

/// A temporary directory with the files of nodes.
#[derive(Debug)]
pub struct Samples(TempDir);

impl Samples {
    pub fn empty() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Copies a folder of `samples`.
    pub fn copy(folder: &str) -> Self {
        let samples = Self::empty();
        copy_private(&sample(folder, ""), samples.dir());
        samples
    }

    pub fn dir(&self) -> &Path {
        self.0.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap().trim_end().to_owned()
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        test_support::write_private(&self.path(name), content);
    }

    /// Copies a file within this directory.
    pub fn duplicate(&self, from: &str, to: &str) {
        copy_private(&self.path(from), &self.path(to));
    }

    /// Puts `policy.toml` next to these certificates.
    pub fn add_policy(&self, certs: &[&str]) {
        for name in certs {
            self.duplicate("policy.toml", &format!("certs/{name}/policy.toml"));
        }
    }

    /// Sets the time at which a file of departures was written to now, because departures expire.
    pub fn renew_departures(&self, name: &str) {
        const FIELD: &[u8] = b"secs_since_epoch\x1a";

        let mut bytes = fs::read(self.path(name)).unwrap();
        let start = bytes.windows(FIELD.len()).position(|it| it == FIELD).unwrap() + FIELD.len();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        bytes[start..start + 4].copy_from_slice(&u32::try_from(now).unwrap().to_be_bytes());
        self.write(name, bytes);
    }

    pub fn certificate(&self, name: &str) -> Certificate {
        Certificate::read(self.path("certs").join(name)).unwrap()
    }

    /// Prepares a node with the certificate in `certs/{certs}`, and with its realm and tags.
    pub fn node(&self, name: &str, certs: &str) -> NodeBuilder {
        let id = self.certificate(certs).id;
        let node = Node::builder(name).realm(id.realm).tags(id.tags);
        let node = node.certs(self.path("certs").join(certs));
        self.isolate(name, node.allow_cookie(false).certs_from_env(false))
    }

    /// Prepares a leaf with the token in `{name}.token`.
    pub fn leaf(&self, name: &str) -> NodeBuilder {
        self.isolate(name, Node::from_token(&self.read(&format!("{name}.token"))).unwrap())
    }

    /// The identity file keeps the node's revocations out of the user's configuration directory.
    fn isolate(&self, name: &str, node: NodeBuilder) -> NodeBuilder {
        node.identity(self.path(&format!("{name}.key")))
            .listen(([127, 0, 0, 1], 0).into())
            .local_discovery(false)
            .seeds_from_env(false)
    }
}
