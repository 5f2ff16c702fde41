//! Reads and writes flags over HTTP, and checks each read against the writes that were confirmed when
//! it began.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use e2e::PATIENCE;
use nebula::extend::util::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const FLAGS: usize = 3;
/// This flag is written only at the end of a fault, so no later invalidation hides a missed one.
const QUIET_FLAG: usize = 0;
const READ_INTERVAL: Duration = Duration::from_millis(150);
/// Long enough for most caches to hold most flags when a fault begins.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Health {
    Healthy,
    /// It gets reads, but no writes. Those of a frozen server wait in its socket, so they are the first
    /// thing that it handles afterwards.
    Faulty,
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) writes: usize,
    pub(super) slowest_write: Duration,
    pub(super) reads: usize,
    /// The reads that a faulty server got after it had missed a confirmed write.
    pub(super) reads_after_missed_writes: usize,
    pub(super) violations: Vec<String>,
}

/// The values of a flag are increasing numbers.
#[derive(Clone, Copy, Default)]
struct Write {
    value: u64,
    began: Option<Instant>,
}

struct Target {
    http: SocketAddr,
    health: Health,
    since: Instant,
}

#[derive(Default)]
pub(super) struct Traffic {
    targets: Mutex<BTreeMap<String, Target>>,
    /// The latest confirmed write of each flag.
    confirmed: Mutex<[Write; FLAGS]>,
    /// Each write holds this for reading.
    writes: RwLock<()>,
    last_value: AtomicU64,
    pub(super) counts: Mutex<Counts>,
}

impl Traffic {
    /// Runs until the tasks are dropped.
    pub(super) fn start() -> (Arc<Self>, JoinSet<()>) {
        let (traffic, mut tasks) = (Arc::new(Self::default()), JoinSet::new());
        for flag in (0..FLAGS).filter(|flag| *flag != QUIET_FLAG) {
            tasks.spawn(Arc::clone(&traffic).keep_writing(flag));
        }
        tasks.spawn(Arc::clone(&traffic).keep_reading());
        (traffic, tasks)
    }

    pub(super) fn set(&self, name: &str, http: SocketAddr, health: Health) {
        self.targets.lock().insert(name.to_owned(), Target { http, health, since: Instant::now() });
    }

    /// Waits for the writes in flight. On a server that is about to fail, a write could be stored after
    /// its successor.
    pub(super) async fn flush_writes(&self) {
        drop(self.writes.write().await);
    }

    pub(super) fn remove(&self, name: &str) {
        self.targets.lock().remove(name);
    }

    /// Whether each busy flag has had a confirmed write that began after `time`.
    pub(super) fn has_confirmed_since(&self, time: Instant) -> bool {
        self.confirmed.lock()[QUIET_FLAG + 1..].iter().all(|write| write.began > Some(time))
    }

    fn healthy(&self) -> Vec<(String, SocketAddr)> {
        let targets = self.targets.lock();
        let healthy = targets.iter().filter(|(_, target)| target.health == Health::Healthy);
        healthy.map(|(name, target)| (name.clone(), target.http)).collect()
    }

    pub(super) async fn fill_quiet_flag(&self, server: SocketAddr) {
        request(server, &format!("GET /flags/{QUIET_FLAG}"), "").await.unwrap();
    }

    /// Writes the quiet flag, and lets each server get a read of it.
    pub(super) async fn write_quiet_flag(&self) {
        self.write(QUIET_FLAG).await;
        sleep(READ_INTERVAL * 2 * FLAGS as u32).await;
    }

    async fn keep_writing(self: Arc<Self>, flag: usize) {
        loop {
            sleep(WRITE_INTERVAL).await;
            self.write(flag).await;
        }
    }

    /// The healthy servers take turns.
    async fn write(&self, flag: usize) {
        let _writing = self.writes.read().await;
        let value = self.last_value.fetch_add(1, Relaxed) + 1;
        let healthy = self.healthy();
        let turn = (value as usize).checked_rem(healthy.len());
        let Some((name, http)) = turn.map(|turn| healthy[turn].clone()) else { return };
        let began = Instant::now();

        let response = request(http, &format!("PUT /flags/{flag}"), &value.to_string()).await;
        let mut counts = self.counts.lock();
        if matches!(response, Ok((204, _))) {
            self.confirmed.lock()[flag] = Write { value, began: Some(began) };
            counts.writes += 1;
            counts.slowest_write = counts.slowest_write.max(began.elapsed());
        } else {
            counts.violations.push(format!("a write through {name} has failed: {response:?}"));
        }
    }

    /// Reads from each server in turn, without waiting for earlier reads.
    async fn keep_reading(self: Arc<Self>) {
        let mut reads = JoinSet::new();
        for round in 0..usize::MAX {
            sleep(READ_INTERVAL).await;
            while let Some(read) = reads.try_join_next() {
                read.unwrap();
            }
            for name in self.targets.lock().keys() {
                reads.spawn(Arc::clone(&self).read(name.clone(), round % FLAGS));
            }
        }
    }

    async fn read(self: Arc<Self>, name: String, flag: usize) {
        let target = |it: &Target| (it.http, it.health, it.since);
        let Some((http, health, since)) = self.targets.lock().get(&name).map(target) else {
            return;
        };
        let floor = self.confirmed.lock()[flag];

        let response = request(http, &format!("GET /flags/{flag}"), "").await;
        let is_running = self.targets.lock().contains_key(&name);
        let mut counts = self.counts.lock();
        let value: u64 = match response {
            Ok((200, value)) => value.parse().unwrap(),
            Ok((404, _)) => 0,
            failure => {
                counts.violations.extend(is_running.then(|| format!("{name}: {failure:?}")));
                return;
            }
        };

        let has_missed = health == Health::Faulty && floor.began > Some(since);
        counts.reads_after_missed_writes += usize::from(has_missed);
        counts.reads += 1;
        if value < floor.value {
            counts.violations.push(format!("{name}: flag {flag} is {value} < {}", floor.value));
        }
    }
}

/// Returns the status and the body.
pub(super) async fn request(at: SocketAddr, line: &str, body: &str) -> io::Result<(u16, String)> {
    let exchange = async {
        let mut stream = TcpStream::connect(at).await?;
        let request = format!("{line} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;

        let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((head[9..12].parse().unwrap(), body.to_owned()))
    };
    timeout(PATIENCE, exchange).await?
}
