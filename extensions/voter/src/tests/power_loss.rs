//! Power-loss simulations in virtual time: voters crash and lose their unsynced writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nebula::extend::util::Mutex;
use nebula::testing::{self, Cluster, TestNode};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use crate::journal::Journal;
use crate::journal::writer::JournalWriter;
use crate::raft::store::{self, TableStore, VoterLogStore};
use crate::raft::types::commands;
use crate::state_machine::table::{Command, LockTable};
use crate::tests::forgetful_disk::SimulatedDisk;
use crate::voter::VoterStorage;
use crate::{RunningVoter, Voter};

pub(super) const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Maximum write latency, which is longer than a round trip to another voter.
const MAX_WRITE_MILLIS: u64 = 60;
const FAILURES: usize = 10;

/// Opens a voter's stores on a disk with simulated write latency.
pub(crate) fn open(disk: SimulatedDisk, new_id: u64) -> (u64, VoterLogStore, TableStore) {
    let journal = Journal::read(disk.clone(), &disk.after_crash(0)).unwrap();
    let start_writer = |journal| {
        let (writer, mut queue) = JournalWriter::with_queue(journal);
        tokio::spawn(async move {
            while let Some(first) = queue.writes.recv().await {
                while disk.hangs().load(Ordering::Relaxed) {
                    sleep(Duration::from_millis(10)).await;
                }
                let millis = rand::random_range(0..MAX_WRITE_MILLIS);
                sleep(Duration::from_millis(millis)).await;
                queue.write(first);
            }
        });
        writer
    };
    store::read(journal, new_id, start_writer).unwrap()
}

pub(super) struct SimulatedVoter {
    pub(super) node: TestNode,
    pub(super) disk: SimulatedDisk,
    pub(super) running: RunningVoter,
}

impl SimulatedVoter {
    pub(super) async fn start(node: TestNode, disk: SimulatedDisk) -> Self {
        Self::start_among(node, disk, NAMES).await
    }

    pub(super) async fn start_among(node: TestNode, disk: SimulatedDisk, names: [&str; 3]) -> Self {
        let storage = VoterStorage::Simulated(disk.clone());
        let voter = Voter::with_storage(storage).among(names);
        let running = voter.start_on(&node).await.unwrap();
        Self { node, disk, running }
    }

    /// The commands in the voter's log.
    pub(super) fn commands(&self) -> Vec<Command> {
        let journal = Journal::read(SimulatedDisk::default(), &self.disk.after_crash(0)).unwrap();
        let entries = journal.content().entries.values();
        entries.flat_map(|entry| commands(&store::decode_entry(entry).unwrap()).to_vec()).collect()
    }

    fn table(&self) -> LockTable {
        self.running.engine.state.borrow().table.clone()
    }
}

/// Acquires locks in a loop. Each fencing token must be greater than all earlier ones.
async fn take_locks(node: TestNode, tokens: Arc<Mutex<BTreeMap<String, Vec<u64>>>>) {
    for number in 0.. {
        let name = format!("lock-{}", number % 3);
        let Ok(lock) = node.lock(&name).timeout(30 * SECOND).await else { continue };
        {
            let mut tokens = tokens.lock();
            let tokens = tokens.entry(name).or_default();
            let is_new = tokens.iter().all(|old| *old < lock.token().get());
            assert!(is_new, "{} after {tokens:?}", lock.token());
            tokens.push(lock.token().get());
        }
        lock.release().await;
    }
}

async fn lose_power(mut cluster: Cluster) {
    let mut random = StdRng::seed_from_u64(cluster.seed());
    let mut voters = Vec::new();
    for name in NAMES {
        let node = cluster.node(name).start().await;
        voters.push(SimulatedVoter::start(node, SimulatedDisk::default()).await);
    }
    let tokens = Arc::default();
    let mut clients = tokio::task::JoinSet::new();
    for name in ["web-1", "web-2"] {
        let node = cluster.node(name).start().await;
        clients.spawn(take_locks(node, Arc::clone(&tokens)));
    }
    for _ in 0..FAILURES {
        sleep(Duration::from_millis(random.random_range(0..6000))).await;
        let leader = voters.iter().position(|voter| voter.running.leads());
        let failing = match (leader, random.random_range(0..4)) {
            (_, 0) => vec![0, 1, 2],
            (Some(leader), 1 | 2) => vec![leader],
            _ => vec![random.random_range(0..3)],
        };
        for number in &failing {
            let voter = &mut voters[*number];
            voter.disk = voter.disk.restarted();
            cluster.kill(&voter.node);
        }
        sleep(Duration::from_millis(random.random_range(0..2000))).await;
        for number in failing {
            let (node, disk) = (&voters[number].node, voters[number].disk.clone());
            voters[number] = SimulatedVoter::start(cluster.restart(node).await, disk).await;
        }
        if let Some(ended) = clients.try_join_next() {
            ended.unwrap();
        }
    }
    sleep(20 * SECOND).await;
    clients.shutdown().await;
    // The clients' sessions stay open, and do not change the table.
    sleep(2 * SECOND).await;
    let tables: Vec<_> = voters.iter().map(SimulatedVoter::table).collect();
    assert!(tables.iter().all(|table| *table == tables[0]), "{tables:#?}");
    let granted = tokens.lock().values().map(Vec::len).sum::<usize>();
    assert!(granted > 50, "only {granted} locks were granted");
}

async fn let_disk_hang(mut cluster: Cluster) {
    let mut voters = Vec::new();
    for name in NAMES {
        let node = cluster.node(name).start().await;
        voters.push(SimulatedVoter::start(node, SimulatedDisk::default()).await);
    }
    let web = cluster.node("web").start().await;
    let lock = web.lock("invoices").timeout(30 * SECOND).await.unwrap();
    let leader = voters.iter().position(|voter| voter.running.leads()).unwrap();
    voters[leader].disk.hangs().store(true, Ordering::Relaxed);
    let began = Instant::now();
    web.lock("other").timeout(30 * SECOND).await.unwrap().release().await;
    assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
    assert!(lock.is_held());
    voters[leader].disk.hangs().store(false, Ordering::Relaxed);
    sleep(10 * SECOND).await;
    assert!(lock.is_held());
}

#[test]
fn locks_survive_when_the_leaders_disk_hangs() {
    for seed in 0..5 {
        testing::run(seed, async |cluster| {
            timeout(600 * SECOND, let_disk_hang(cluster)).await.expect("test timed out");
        });
    }
}

#[test]
#[ignore = "slow"]
fn voters_stay_consistent_after_losing_unsynced_writes() {
    for seed in 0..3 {
        testing::run(seed, async |cluster| {
            timeout(3600 * SECOND, lose_power(cluster)).await.expect("test timed out");
        });
    }
}
