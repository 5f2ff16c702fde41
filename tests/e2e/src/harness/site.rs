use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nebula::{Node, NodeBuilder};
use tokio::process::Command;

use crate::harness::home::home;
use crate::harness::patience::until;
use crate::workload::oracle;
use crate::workload::oracle::Outcome;
use crate::{LedgerClient, Process, heap_file};

/// The directory, realm and cluster secret of one cluster, which no other cluster shares.
#[derive(Clone, Debug)]
pub struct Site {
    program: PathBuf,
    subcommand: Option<&'static str>,
    dir: PathBuf,
    secret: String,
    calls: Arc<AtomicU64>,
}

impl Site {
    /// Creates a cluster in this empty directory, whose servers run this program.
    pub fn new(dir: &Path, program: impl Into<PathBuf>) -> Self {
        let place = dir.file_name().unwrap_or_default().to_string_lossy();
        let secret = format!("{}{place}", std::process::id());
        Self {
            program: program.into(),
            subcommand: None,
            dir: dir.to_owned(),
            secret,
            calls: Arc::default(),
        }
    }

    /// Starts the servers with this subcommand of the program.
    pub fn subcommand(self, name: &'static str) -> Self {
        Self { subcommand: Some(name), ..self }
    }

    /// Returns an unused call number.
    pub fn call(&self) -> u64 {
        self.calls.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns a builder for an in-process node of this cluster.
    pub fn node(&self, name: &str) -> NodeBuilder {
        Node::builder(name).realm("test").cookie(&self.secret).runtime_dir(self.dir.join("run"))
    }

    /// Starts a server at a new address, which it can use again after a restart.
    pub async fn serve(&self, name: &str) -> Process {
        self.serve_at(name, home()).await
    }

    /// Starts a server at this address. Restarts under the same name keep the same node identity.
    pub async fn serve_at(&self, name: &str, addr: SocketAddr) -> Process {
        self.serve_among(&[], name, addr, None).await
    }

    /// Starts a server at this address, with an optional advertised address, and a topology of
    /// `names` unless that is empty.
    pub async fn serve_among(
        &self,
        names: &[&str],
        name: &str,
        addr: SocketAddr,
        told: Option<SocketAddr>,
    ) -> Process {
        let mut command = self.command(name, addr);
        if !names.is_empty() {
            command.env("NODE_TOPOLOGY", names.join(" "));
        }
        if let Some(told) = told {
            command.env("NODE_ADVERTISE", told.to_string());
        }
        Process::start(name, command).await
    }

    /// Starts a server at this address whose ledger has this version, and is managed by its
    /// [`Ops`](crate::Ops).
    pub async fn serve_version(&self, version: &str, name: &str, addr: SocketAddr) -> Process {
        let mut command = self.command(name, addr);
        command.env("NODE_VERSION", version);
        Process::start(name, command).await
    }

    /// Starts a server at this address that serves the given release of [`Orders`](crate::Orders),
    /// `old` or `new`.
    pub async fn serve_release(&self, release: &str, name: &str, addr: SocketAddr) -> Process {
        let mut command = self.command(name, addr);
        command.env("NODE_RELEASE", release);
        Process::start(name, command).await
    }

    /// Starts a server at this address, after `change` has changed its command.
    pub async fn serve_with(
        &self,
        name: &str,
        addr: SocketAddr,
        change: impl FnOnce(&mut Command),
    ) -> Process {
        let mut command = self.command(name, addr);
        change(&mut command);
        Process::start(name, command).await
    }

    fn command(&self, name: &str, addr: SocketAddr) -> Command {
        let errors = self.dir.join(format!("{name}.err"));
        let errors = fs::File::options()
            .create(true)
            .append(true)
            .open(errors)
            .expect("cannot open the log");
        let mut command = Command::new(&self.program);
        command.args(self.subcommand).args([name, &addr.to_string()]).arg(&self.dir).stderr(errors);
        command.env("MACULA_COOKIE", &self.secret);
        command
    }

    /// Starts servers with these names concurrently.
    pub async fn serve_all<const N: usize>(&self, names: [&str; N]) -> [Process; N] {
        let start = |name: &str| {
            let (site, name) = (self.clone(), name.to_owned());
            tokio::spawn(async move { site.serve(&name).await })
        };
        let mut servers = Vec::new();
        for server in names.map(start) {
            servers.push(server.await.expect("cannot start a server"));
        }
        servers.try_into().expect("as many servers as names")
    }

    /// Waits until a local node sees exactly these servers as providers.
    pub async fn sees(&self, node: &Node, names: &[&str]) {
        let expected: BTreeSet<String> = names.iter().map(|name| name.to_string()).collect();
        until(&format!("{} sees {names:?}", node.name()), async || {
            let nodes = node.nodes().iter().filter(|node| !node.draining());
            let serving = nodes.filter(|node| node.services().any(|service| service == "Ledger"));
            serving.map(|node| node.name().to_owned()).collect::<BTreeSet<_>>() == expected
        })
        .await;
    }

    /// Waits until a local node reaches the process `server`, not an earlier process of the same
    /// node.
    pub async fn reaches(&self, node: &Node, server: &Process) {
        let ledger = LedgerClient::new(node);
        until(&format!("{} replies to {}", server.name(), node.name()), async || {
            let Some(info) = node.nodes().by_name(server.name()) else { return false };
            let who = ledger.whoami().to(info.id()).timeout(Duration::from_secs(1)).await;
            who.is_ok_and(|who| who.pid == server.pid())
        })
        .await;
    }

    /// Returns the cluster's root directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the directory of the execution logs.
    pub fn books(&self) -> PathBuf {
        self.dir.join("books")
    }

    /// Returns the directory with the membership events of each server.
    pub fn members(&self) -> PathBuf {
        self.dir.join("members")
    }

    /// Returns a server's last reported heap usage in KiB, or `None` if it has not reported yet.
    pub fn heap_kib(&self, name: &str) -> Option<f64> {
        fs::read_to_string(heap_file(&self.dir, name)).ok()?.parse().ok()
    }

    /// Returns how many times a server has executed a method.
    pub fn executions(&self, name: &str, method: &str) -> usize {
        let book = self.books().join(format!("{name}.log"));
        // A server that was never started has executed nothing.
        let text = fs::read_to_string(book).unwrap_or_default();
        text.lines().filter(|line| line.split(' ').next() == Some(method)).count()
    }

    /// Compares call outcomes with the execution logs. All servers must have stopped.
    ///
    /// # Panics
    /// If an outcome contradicts the logs, or a non-idempotent call ran twice.
    pub fn judge(&self, outcomes: &[Outcome]) {
        oracle::judge(&self.books(), outcomes);
    }
}
