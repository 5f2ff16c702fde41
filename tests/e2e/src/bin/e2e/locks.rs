//! A Raft voter or a lock client: `locks NAME ADDRESS DIRECTORY`, with the cluster secret in
//! `MACULA_COOKIE`. Nodes named in [`VOTERS`] are voters.
//!
//! `NODE_ADVERTISE` overrides the advertised address. A client records its operations in a
//! [`LockLog`].

use std::env;
use std::error::Error;
use std::io::{self, Write, stderr, stdout};
use std::path::Path;
use std::process;
use std::time::Duration;

use e2e::lock_log::{KEEP, LOCKS, LockLog, VOTERS};
use e2e::{Draw, Lifeline, monotonic_us, write_to_register};
use nebula::Node;
use nebula::lock::Lock;
use nebula_voter::Voter;
use tokio::time::{Instant, sleep};

const MS: Duration = Duration::from_millis(1);
/// How often the client checks that it still holds its lock.
const CHECK_PERIOD: Duration = Duration::from_millis(10);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else {
        return Err("usage: locks NAME ADDRESS DIRECTORY".into());
    };
    let dir = Path::new(dir);
    let mut node = Node::builder(name)
        .realm("test")
        .listen(addr.parse()?)
        .runtime_dir(dir.join("run"))
        // The stored key gives a restarted process the same node id.
        .identity(dir.join(format!("{name}.key")));
    if let Ok(announced) = env::var("NODE_ADVERTISE") {
        node = node.advertise(announced.parse()?);
    }
    let node = node.start().await?;
    let is_voter = VOTERS.contains(&&**name);
    if is_voter {
        Voter::new(dir.join("votes").join(name)).among(VOTERS).start_on(&node).await?;
    }
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    if is_voter {
        lifeline.closed().await;
    } else {
        let log = LockLog::begin(dir, name)?;
        let client = LockClient { node: &node, dir, log, draw: Draw(process::id().into()) };
        tokio::select! {
            ended = client.run() => ended?,
            () = lifeline.closed() => {}
        }
    }
    Ok(node.shutdown().await?)
}

/// A client that acquires locks sequentially.
struct LockClient<'a> {
    node: &'a Node,
    dir: &'a Path,
    log: LockLog,
    draw: Draw,
}

impl LockClient<'_> {
    async fn run(mut self) -> io::Result<()> {
        loop {
            let name = LOCKS[self.draw.below(LOCKS.len() as u64) as usize];
            let timeout = self.draw.between(100 * MS, 8000 * MS);
            // From a few milliseconds to half a second.
            let hold_for = (2 << self.draw.below(9)) * MS;
            self.log.write(monotonic_us(), format_args!("asks {name}"))?;
            match self.node.lock(name).timeout(timeout).await {
                Ok(lock) => {
                    self.log.write(monotonic_us(), format_args!("granted {}", lock.token()))?;
                    if self.use_lock(&lock, hold_for).await? {
                        lock.release().await;
                        self.log.write(monotonic_us(), "released")?;
                    } else {
                        self.log.write(monotonic_us(), "lost")?;
                    }
                }
                Err(error) => {
                    self.log.write(monotonic_us(), format_args!("failed {error:?}"))?;
                    // Some errors are returned immediately.
                    sleep(100 * MS).await;
                }
            }
        }
    }

    /// Writes to the lock's register repeatedly. Returns whether the lock is still held at the end.
    ///
    /// A real application would use [`Lock::hold`]. This client instead makes a stale write when
    /// its process resumes from suspension, which the register must reject.
    async fn use_lock(&self, lock: &Lock, hold_for: Duration) -> io::Result<bool> {
        let until = Instant::now() + hold_for;
        loop {
            if !write_to_register(self.dir, self.node.name(), lock.name(), lock.token().get())
                .await?
            {
                self.log.write(monotonic_us(), "refused")?;
            }
            let asked = monotonic_us();
            if !lock.is_held() {
                return Ok(false);
            }
            self.log.write(asked, "holds")?;
            let now = Instant::now();
            if now >= until && !self.dir.join(KEEP).exists() {
                return Ok(true);
            }
            sleep(CHECK_PERIOD).await;
        }
    }
}
