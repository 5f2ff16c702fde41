//! A separate cluster for each test, and the CLI binary that inspects it.

pub(crate) mod runner;

use std::process::Command;

use nebula::prelude::*;
use nebula::{NodeBuilder, event, stream};
use nebula_voter::{RunningVoter, Voter};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

const COOKIE: &str = "the cookie of the tests of the tool";

/// A name that contains terminal control sequences.
pub(crate) const CONTROL_SEQUENCES: &str = "Ada\u{1b}[2J\u{202e}";

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct User {
    pub(crate) id: u64,
    pub(crate) name: String,
}

/// Keeps users.
#[service(global, version = "1.2.0")]
pub(crate) trait Users {
    /// Finds one.
    #[api(idempotent)]
    async fn find(&self, id: u64) -> Option<User>;
    #[api]
    async fn rename(&self, id: u64, name: String) -> Result<(), String>;
    #[api]
    async fn names(&self, count: usize) -> impl Stream<Item = String>;
    #[api(timeout = "20ms")]
    async fn hang(&self);
}

pub(crate) struct Store;

impl Users for Store {
    async fn find(&self, id: u64) -> Option<User> {
        (id == 1).then(|| User { id, name: CONTROL_SEQUENCES.into() })
    }

    async fn rename(&self, id: u64, name: String) -> Result<(), String> {
        if id == 1 { Ok(()) } else { Err(format!("no user {name}")) }
    }

    async fn names(&self, count: usize) -> impl Stream<Item = String> {
        stream::iter((0..count).map(|n| n.to_string()))
    }

    async fn hang(&self) {
        std::future::pending().await
    }
}

#[service(global, keyed)]
pub(crate) trait Visits {
    #[api]
    async fn count(&mut self) -> u64;
}

struct Page(u64);

impl Visits for Page {
    async fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

pub(crate) fn visits() -> nebula::Service {
    nebula::Service::keyed(|_: String| async { Ok::<_, String>(Page(0)) })
}

/// A chat message.
#[event(key = room)]
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Message {
    pub(crate) room: String,
    pub(crate) text: String,
}

/// A test's cluster. Its nodes are the only ones that the CLI discovers without a seed.
pub(crate) struct TestCluster {
    pub(crate) node: Node,
    _voter: RunningVoter,
    realm: String,
    dir: TempDir,
}

impl TestCluster {
    /// Starts a node called `db-1` that serves `Users` and is the only voter.
    pub(crate) async fn start(realm: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = builder(&dir, "db-1", realm).tag("db").serve(Store).start().await.unwrap();
        let voter = Voter::new(dir.path().join("votes")).among(["db-1"]).start_on(&node).await;
        Self { node, _voter: voter.unwrap(), realm: realm.to_owned(), dir }
    }

    /// Starts another node.
    pub(crate) async fn join(&self, name: &str) -> Node {
        builder(&self.dir, name, &self.realm).start().await.unwrap()
    }

    /// Returns a builder for another node.
    pub(crate) fn builder(&self, name: &str) -> NodeBuilder {
        builder(&self.dir, name, &self.realm)
    }

    /// Starts a hidden node.
    pub(crate) async fn start_hidden(&self) -> Node {
        builder(&self.dir, "tool", &self.realm).hidden(true).start().await.unwrap()
    }

    /// Returns a command for the CLI, which finds the cluster without any flag.
    pub(crate) fn nebula(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_nebula"));
        command.env("MACULA_RUNTIME_DIR", self.dir.path().join("run"));
        // An active context would point to a real cluster.
        command.env("MACULA_CONFIG_DIR", self.dir.path()).env("MACULA_COOKIE", COOKIE);
        command.env_remove("MACULA_SEEDS").env_remove("NEBULA_REALM").env_remove("NEBULA_CONTEXT");
        command
    }
}

fn builder(dir: &TempDir, name: &str, realm: &str) -> NodeBuilder {
    Node::builder(name)
        .realm(realm)
        .cookie(COOKIE)
        .seeds_from_env(false)
        .runtime_dir(dir.path().join("run"))
}
