//! Reads and writes flags over HTTP, and checks each read against the writes that were complete when
//! it began.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cache::flags::FlagsClient;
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
    /// Its reads wait in its socket, so they are the first thing that it handles afterwards.
    Frozen,
    /// The guarantee does not cover its own HTTP clients.
    Partitioned,
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) complete_writes: usize,
    pub(super) incomplete_writes: usize,
    pub(super) fresh_reads: usize,
    /// By whether the server was healthy when the read began.
    pub(super) failed_reads_of_healthy: usize,
    pub(super) failed_reads_of_faulty: usize,
    /// The reads that a frozen server got after it had missed a complete write, and has answered.
    pub(super) reads_after_missed_writes: usize,
    pub(super) stale_reads_in_partitions: usize,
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
    /// The latest complete write of each flag.
    complete: Mutex<[Write; FLAGS]>,
    /// When the latest complete write through each server began.
    completed_by: Mutex<BTreeMap<String, Instant>>,
    /// Each write holds this for reading.
    writes: RwLock<()>,
    last_value: AtomicU64,
    pub(super) counts: Mutex<Counts>,
}

impl Traffic {
    /// Runs until the tasks are dropped. `caller` is a member that is never partitioned.
    pub(super) fn start(caller: FlagsClient) -> (Arc<Self>, JoinSet<()>) {
        let (traffic, mut tasks) = (Arc::new(Self::default()), JoinSet::new());
        for flag in (0..FLAGS).filter(|flag| *flag != QUIET_FLAG) {
            tasks.spawn(Arc::clone(&traffic).keep_writing(flag));
        }
        tasks.spawn(Arc::clone(&traffic).keep_reading(caller));
        (traffic, tasks)
    }

    pub(super) fn set(&self, name: &str, http: SocketAddr, health: Health) {
        self.targets.lock().insert(name.to_owned(), Target { http, health, since: Instant::now() });
    }

    /// Waits for the writes in flight. On a server that is about to fail, a write could be stored after
    /// its successor, or be complete only on the wrong side of a partition.
    pub(super) async fn flush_writes(&self) {
        drop(self.writes.write().await);
    }

    pub(super) fn remove(&self, name: &str) {
        self.targets.lock().remove(name);
    }

    /// Whether each busy flag, and each healthy server, has had a complete write that began after `time`.
    pub(super) fn has_completed_since(&self, time: Instant) -> bool {
        let healthy = self.healthy();
        let completed_by = self.completed_by.lock();
        healthy.iter().all(|(name, _)| completed_by.get(name).is_some_and(|began| *began > time))
            && self.complete.lock()[QUIET_FLAG + 1..].iter().all(|write| write.began > Some(time))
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
        if response.is_ok_and(|(status, _)| status == 204) {
            self.complete.lock()[flag] = Write { value, began: Some(began) };
            self.completed_by.lock().insert(name, began);
            self.counts.lock().complete_writes += 1;
        } else {
            self.counts.lock().incomplete_writes += 1;
        }
    }

    /// Reads from each server in turn over HTTP and by a call, without waiting for earlier reads.
    async fn keep_reading(self: Arc<Self>, caller: FlagsClient) {
        let mut reads = JoinSet::new();
        for round in 0..usize::MAX {
            sleep(READ_INTERVAL).await;
            while let Some(read) = reads.try_join_next() {
                read.unwrap();
            }
            for name in self.targets.lock().keys() {
                let caller = (round % 4 == 0).then(|| caller.clone());
                reads.spawn(Arc::clone(&self).read(name.clone(), round % FLAGS, caller));
            }
        }
    }

    async fn read(self: Arc<Self>, name: String, flag: usize, caller: Option<FlagsClient>) {
        let target = |it: &Target| (it.http, it.health, it.since);
        let Some((http, health, since)) = self.targets.lock().get(&name).map(target) else {
            return;
        };
        let floor = self.complete.lock()[flag];

        let value = match &caller {
            Some(caller) => caller.get(flag.to_string()).to(&*name).no_wait().await.ok(),
            None => match request(http, &format!("GET /flags/{flag}"), "").await {
                Ok((200, value)) => Some(Some(value)),
                Ok((404, _)) => Some(None),
                _ => None,
            },
        };

        let mut counts = self.counts.lock();
        let Some(value) = value else {
            counts.failed_reads_of_healthy += usize::from(health == Health::Healthy);
            counts.failed_reads_of_faulty += usize::from(health != Health::Healthy);
            return;
        };
        let value: u64 = value.map_or(0, |value| value.parse().unwrap());
        if value >= floor.value {
            let has_missed = health == Health::Frozen && floor.began > Some(since);
            counts.reads_after_missed_writes += usize::from(has_missed);
            counts.fresh_reads += 1;
        } else if health == Health::Partitioned && caller.is_none() {
            counts.stale_reads_in_partitions += 1;
        } else {
            let (path, floor) = (if caller.is_some() { "a call" } else { "HTTP" }, floor.value);
            counts.violations.push(format!("{name}, by {path}: flag {flag} is {value} < {floor}"));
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
