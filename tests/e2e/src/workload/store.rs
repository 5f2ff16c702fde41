use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nebula::Node;
use nebula::prelude::*;

/// The interval at which a waiting handler polls its gate.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A store that is replicated on several nodes. Each `put` waits until its [`Gate`] is opened, and
/// then returns twice the call number.
#[service(global)]
pub trait Replica {
    /// Stops when its call is cancelled.
    #[api(idempotent, stragglers = "cancel")]
    async fn put(&self, call: u64) -> u64;

    /// Runs to completion as a straggler.
    #[api(stragglers = "finish")]
    async fn put_through(&self, call: u64) -> u64;

    /// Returns the sorted names of the providers that this node knows, including itself.
    #[api(idempotent)]
    async fn sees(&self) -> Vec<String>;
}

/// The progress of a call on a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mark {
    /// The handler started.
    Began,
    /// The handler finished: the value is written.
    Ended,
    /// The handler was dropped before it finished.
    Dropped,
}

impl Mark {
    fn word(self) -> &'static str {
        match self {
            Self::Began => "began",
            Self::Ended => "ended",
            Self::Dropped => "dropped",
        }
    }
}

/// A replica that logs the progress of every call: `mark call`, one line each, in its own file.
#[derive(Clone, Debug)]
pub struct Store {
    name: String,
    log: Arc<File>,
    gate: Gate,
    node: Arc<OnceLock<Node>>,
}

impl Store {
    /// Opens the named log in this directory for appending.
    ///
    /// # Errors
    /// The directory cannot be created or the file cannot be opened.
    pub fn open(dir: &Path, name: &str) -> io::Result<Self> {
        let path = log(dir, name);
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        let log = File::options().create(true).append(true).open(path)?;
        let (name, gate) = (name.to_owned(), Gate::new(dir));
        Ok(Self { name, log: Arc::new(log), gate, node: Arc::default() })
    }

    /// Sets the store's node, whose cluster view the `sees` method returns.
    pub fn on(&self, node: &Node) {
        // Repeated calls pass the same node.
        let _ = self.node.set(node.clone());
    }

    /// Returns how many times the named node has logged this [`Mark`] for a call.
    pub fn marks(dir: &Path, name: &str, mark: Mark, call: u64) -> usize {
        // A server that was never started has no marks.
        let text = fs::read_to_string(log(dir, name)).unwrap_or_default();
        let line = format!("{} {call}", mark.word());
        text.lines().filter(|other| *other == line).count()
    }

    fn mark(&self, mark: Mark, call: u64) {
        // Use a single write, so that killing the process never leaves a torn line.
        let line = format!("{} {call}\n", mark.word());
        (&*self.log).write_all(line.as_bytes()).expect("cannot write the log");
    }

    async fn write(&self, call: u64) -> u64 {
        self.mark(Mark::Began, call);
        let mut body = HandlerGuard { store: self, call, mark: Mark::Dropped };
        while !self.gate.is_open(&self.name, call) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        body.mark = Mark::Ended;
        call * 2
    }
}

impl Replica for Store {
    async fn put(&self, call: u64) -> u64 {
        self.write(call).await
    }

    async fn put_through(&self, call: u64) -> u64 {
        self.write(call).await
    }

    async fn sees(&self) -> Vec<String> {
        let Some(node) = self.node.get() else { return Vec::new() };
        serving(node)
    }
}

/// The sorted names of the nodes that `node` sees serving a replica.
pub(crate) fn serving(node: &Node) -> Vec<String> {
    let nodes = node.nodes().iter().filter(|node| !node.draining());
    let serving = nodes.filter(|node| node.services().any(|service| service == "Replica"));
    let mut names: Vec<_> = serving.map(|node| node.name().to_owned()).collect();
    names.sort();
    names
}

/// A drop guard that logs the final [`Mark`] of a call.
struct HandlerGuard<'a> {
    store: &'a Store,
    call: u64,
    mark: Mark,
}

impl Drop for HandlerGuard<'_> {
    fn drop(&mut self) {
        self.store.mark(self.mark, self.call);
    }
}

/// The gate at which handlers wait, shared by all processes. A file exists for each call that may
/// continue.
#[derive(Clone, Debug)]
pub struct Gate(PathBuf);

impl Gate {
    /// Returns the gate of the stores in this directory.
    pub fn new(dir: &Path) -> Self {
        Self(dir.join("gates"))
    }

    /// Lets a call continue on the nodes with these names.
    pub fn open(&self, names: &[&str], call: u64) {
        fs::create_dir_all(&self.0).expect("cannot create the gate directory");
        for name in names {
            fs::write(self.file(name, call), []).expect("cannot create the gate file");
        }
    }

    fn is_open(&self, name: &str, call: u64) -> bool {
        self.file(name, call).exists()
    }

    fn file(&self, name: &str, call: u64) -> PathBuf {
        self.0.join(format!("{call}.{name}"))
    }
}

fn log(dir: &Path, name: &str) -> PathBuf {
    dir.join("stores").join(format!("{name}.log"))
}
