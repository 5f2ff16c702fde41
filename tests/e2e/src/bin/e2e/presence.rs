//! A node that tracks online users: `presence NAME ADDRESS DIRECTORY`, with the cluster secret in
//! `MACULA_COOKIE`. The node is ready once it has synced the users of all nodes.
//!
//! The node logs the users that it sees in the `presence` directory. Each batch of lines is written
//! in one system call, so that it survives SIGKILL. [`presence_log`](e2e::presence_log) reads the
//! logs.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs::{self, File};
use std::io::{Write, stderr, stdout};
use std::path::Path;
use std::process;
use std::sync::Arc;
use std::time::Duration;

use e2e::Lifeline;
use e2e::presence_log::{ONLINE, STANDSTILL, USERS, User, now};
use nebula::Node;
use nebula::shared::{Change, SharedError, Watch};
use tokio::time::{Instant, sleep, timeout};

/// A log to which several tasks append lines.
#[derive(Clone)]
struct LogFile(Arc<File>);

impl LogFile {
    /// Creates the log of this process. A restarted node gets a new log.
    fn begin(dir: &Path, process: &str) -> std::io::Result<Self> {
        let dir = dir.join("presence");
        fs::create_dir_all(&dir)?;
        File::create_new(dir.join(process)).map(|file| Self(Arc::new(file)))
    }

    /// Logs the number of users per process.
    fn write(&self, what: &str, counts: &BTreeMap<String, usize>) {
        let now = now();
        let line = |(process, count)| format!("{now} {what} {process} {count}\n");
        self.append(&counts.iter().map(line).collect::<String>());
    }

    fn append(&self, lines: &str) {
        (&*self.0).write_all(lines.as_bytes()).expect("cannot write the log");
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else {
        return Err("usage: presence NAME ADDRESS DIRECTORY".into());
    };
    let dir = Path::new(dir);
    let process = format!("{name}.{}", process::id());
    let log = LogFile::begin(dir, &process)?;
    tokio::spawn(log_stalls(log.clone()));
    let node = Node::builder(name)
        .realm("test")
        .listen(addr.parse()?)
        .runtime_dir(dir.join("run"))
        .identity(dir.join(format!("{name}.key")))
        .start()
        .await?;
    let online = node.shared(ONLINE);
    tokio::spawn(write_changes(online.watch(), log.clone()));
    let track = |number| online.track(User { process: process.clone(), number }, ());
    let users = (0..USERS).map(track).collect::<Result<Vec<_>, _>>()?;

    while let Err(error) = online.synced().await {
        // On a busy machine, syncing may exceed the timeout of `synced`.
        let SharedError::NotSynced(_) = error else { return Err(error.into()) };
    }
    let mut counts = BTreeMap::new();
    for (user, _) in online.entries().unwrap() {
        *counts.entry(user.process).or_default() += 1;
    }
    log.write("synced", &counts);
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    lifeline.closed().await;
    drop(users);
    node.shutdown().await?;
    Ok(())
}

/// Writes how many users of each process this node sees, whenever that changes.
async fn write_changes(
    mut changes: Watch<Result<Change<User, Vec<()>>, nebula::shared::SharedError>>,
    log: LogFile,
) {
    let mut seen = BTreeMap::<String, BTreeSet<usize>>::new();
    while let Some(mut change) = changes.next().await {
        let mut counts = BTreeMap::new();
        // Batch the changes that are already pending, so that the log stays small.
        loop {
            let (user, is_here) = match change.expect("all nodes have one type") {
                Change::Put(user, _) => (user, true),
                Change::Gone(user) => (user, false),
            };
            let users = seen.entry(user.process.clone()).or_default();
            if is_here {
                users.insert(user.number);
            } else {
                users.remove(&user.number);
            }
            counts.insert(user.process, users.len());
            let Ok(Some(next)) = timeout(Duration::ZERO, changes.next()).await else { break };
            change = next;
        }
        log.write("sees", &counts);
    }
}

/// Logs long stalls of this process, such as on an overloaded machine.
async fn log_stalls(log: LogFile) {
    loop {
        let start = Instant::now();
        sleep(Duration::from_millis(100)).await;
        let elapsed = start.elapsed();
        if elapsed > STANDSTILL {
            log.append(&format!("{} stalled {}\n", now(), elapsed.as_millis()));
        }
    }
}
