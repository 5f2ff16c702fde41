//! Requests, waits and clusters shared by several test files.

use std::path::Path;
use std::time::Duration;

use crate::builder::MeshBuilder;
use bytes::Bytes;
use macula::Mesh;
use macula::identity::Cookie;
use macula::rpc::{DeadlineBudget, Headers, Request};
use tempfile::TempDir;
use tokio::time::{Instant, timeout};

/// The signature hash of all methods.
pub(crate) const KEY: [u8; 8] = *b"a shape!";
/// Timeout for expected events; only a failing test waits this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// The runtime directory, realm and secret of one cluster.
pub(crate) struct Site {
    dir: TempDir,
    cookie: Cookie,
}

impl Site {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), cookie: Cookie::generate() }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn cookie(&self) -> Cookie {
        self.cookie.clone()
    }

    /// Returns a builder for a node of this local cluster.
    pub(crate) fn builder(&self, name: &str) -> MeshBuilder {
        MeshBuilder::new(name)
            .realm("test")
            .cookie(self.cookie())
            .runtime_dir(self.dir())
            .join_timeout(PATIENCE)
    }
}

pub(crate) fn request(method: u64, body: impl Into<Bytes>) -> Request {
    Request {
        method,
        key: KEY,
        body: body.into(),
        term: DeadlineBudget::fixed(Instant::now() + PATIENCE),
        headers: Headers::new(),
        moved: None,
        sent: None,
        leave_if_silent: false,
        is_paced: false,
    }
}

/// Waits for a view that satisfies the condition.
pub(crate) async fn until(
    mesh: &Mesh,
    patience: Duration,
    what: &str,
    holds: impl Fn(&Mesh) -> bool,
) {
    let mut changed = mesh.watch_view();
    let wait = async {
        while !holds(mesh) {
            changed.changed().await.unwrap();
        }
    };
    timeout(patience, wait).await.unwrap_or_else(|_| panic!("timed out waiting for: {what}"));
}
