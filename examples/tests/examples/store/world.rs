//! A simulated cluster of the store, with two callers and an operator who follows the recipe.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use examples::store::{Phase, Replica, Store, StoreAdminClient, StoreReads, TAG, Volume};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

pub const MACHINES: usize = 5;
const CALL_INTERVAL: Duration = Duration::from_millis(700);
/// How long the operator waits for a replica or a repair before healing the network.
const PATIENCE: Duration = Duration::from_secs(15);
/// Only a stuck store takes this long in a healthy network.
const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Wait(u64),
    /// Puts the machines whose bits are set, and the second caller, behind a partition.
    Partition(u8),
    Heal,
    Crash(usize),
    CrashAll,
    /// Restarts each replica gracefully, and waits until it is ready.
    Rollout,
    LoseVolume(usize),
    /// Adds a replica, with the volume that its machine has.
    Grow,
    Shrink,
}

/// The part of the recipe that a run leaves out.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Omit {
    Nothing,
    /// A new volume serves reads immediately.
    CatchUp,
    Repair,
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub acknowledged: BTreeSet<String>,
    /// The acknowledged keys that a majority read has missed, or that one could have missed.
    pub lost: BTreeSet<String>,
    pub errors: Vec<String>,
}

struct Machine {
    node: TestNode,
    volume: Volume,
    catch_up: Option<JoinHandle<()>>,
}

pub struct World {
    cluster: Cluster,
    machines: Vec<Machine>,
    callers: Vec<TestNode>,
    /// The first machines are the replicas.
    replicas: usize,
    omit: Omit,
    load: JoinSet<()>,
    outcome: Arc<Mutex<Outcome>>,
}

impl World {
    /// Declares the replicas, and starts none.
    pub async fn new(mut cluster: Cluster, replicas: usize, omit: Omit) -> Self {
        let mut callers = Vec::new();
        for name in ["caller-0", "caller-1"] {
            callers.push(cluster.node(name).start().await);
        }
        let mut machines = Vec::new();
        for index in 0..MACHINES {
            let node = cluster.node(name(index)).tag(TAG).start().await;
            cluster.shutdown(&node).await.unwrap();
            machines.push(Machine { node, volume: Volume::in_memory().unwrap(), catch_up: None });
        }
        let (load, outcome) = Default::default();
        Self { cluster, machines, callers, replicas, omit, load, outcome }
    }

    /// Installs the store, and starts the callers' load.
    pub async fn install(&mut self) {
        for index in 0..self.replicas {
            self.start(index).await;
        }
        assert!(self.is_ready_within(TIMEOUT).await, "the installation is stuck");
        for caller in &self.callers {
            self.load.spawn(call(caller.into(), Arc::clone(&self.outcome)));
        }
    }

    pub async fn apply(&mut self, step: Step) {
        match step {
            Step::Wait(seconds) => sleep(Duration::from_secs(seconds)).await,
            Step::Partition(bits) => self.partition(bits),
            Step::Heal => self.cluster.heal(),
            Step::Crash(index) => self.start(index % self.replicas).await,
            Step::CrashAll => {
                self.machines.iter().for_each(|machine| self.cluster.kill(&machine.node));
                for index in 0..self.replicas {
                    self.start(index).await;
                }
            }
            Step::Rollout => {
                for index in 0..self.replicas {
                    self.stop(index).await;
                    self.start(index).await;
                    self.wait_until_ready().await;
                }
            }
            Step::LoseVolume(index) => {
                // No recipe survives the loss of a majority.
                if 2 * (self.caught_up().await.len() - 1) > self.replicas {
                    self.replace_volume(index % self.replicas).await;
                }
            }
            Step::Grow if self.replicas < MACHINES => {
                self.resize(self.replicas + 1).await;
                self.start(self.replicas - 1).await;
                self.check_volumes().await;
                self.wait_until_ready().await;
            }
            Step::Shrink if self.replicas > 3 => {
                self.resize(self.replicas - 1).await;
                self.stop(self.replicas).await;
                self.check_volumes().await;
                if self.omit != Omit::Repair {
                    self.repair().await;
                }
            }
            Step::Grow | Step::Shrink => {}
        }
        self.check_volumes().await;
    }

    /// Heals the network, and reads everything back.
    pub async fn finish(mut self) -> Outcome {
        self.cluster.heal();
        self.wait_until_ready().await;
        self.cluster.settle().await;
        self.load.shutdown().await;
        let found = self.store(0).scan().await.unwrap().value;
        let mut outcome = std::mem::take(&mut *self.outcome.lock().unwrap());
        outcome
            .lost
            .extend(outcome.acknowledged.iter().filter(|it| !found.contains_key(*it)).cloned());
        outcome
    }

    pub fn store(&self, caller: usize) -> Store {
        Store::new(&self.callers[caller])
    }

    pub fn volume(&self, index: usize) -> &Volume {
        &self.machines[index].volume
    }

    pub fn admin(&self) -> StoreAdminClient {
        StoreAdminClient::new(&self.callers[0])
    }

    /// Kills the machine's node if it runs, and starts it again.
    pub async fn start(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.catch_up.take().inspect(JoinHandle::abort);
        // The identity is on the volume.
        machine.node = match machine.volume.phase().await.unwrap() {
            Phase::New => self.cluster.restart_as_new(&machine.node).await,
            _ => self.cluster.restart(&machine.node).await,
        };
        machine.node.reload_topology(topology(self.replicas)).unwrap();
        if self.omit == Omit::CatchUp {
            machine.volume.set_phase(Phase::CaughtUp).await.unwrap();
        }
        let replica = Replica::start(&machine.node, machine.volume.clone()).await.unwrap();
        machine.catch_up = Some(tokio::spawn(async move { replica.catch_up().await }));
    }

    pub async fn replace_volume(&mut self, index: usize) {
        self.machines[index].volume = Volume::in_memory().unwrap();
        self.start(index).await;
    }

    /// The volumes of the replicas that serve reads.
    pub async fn caught_up(&self) -> Vec<&Volume> {
        let mut volumes = Vec::new();
        for Machine { volume, .. } in &self.machines[..self.replicas] {
            if volume.phase().await.unwrap() == Phase::CaughtUp {
                volumes.push(volume);
            }
        }
        volumes
    }

    pub async fn is_ready_within(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let is_ready = |it: &Machine| it.catch_up.as_ref().is_some_and(JoinHandle::is_finished);
        while !self.machines[..self.replicas].iter().all(is_ready) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(Duration::from_millis(200)).await;
        }
        true
    }

    async fn wait_until_ready(&self) {
        if !self.is_ready_within(PATIENCE).await {
            self.cluster.heal();
            assert!(self.is_ready_within(TIMEOUT).await, "a replica does not catch up");
        }
    }

    async fn stop(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.catch_up.take().inspect(JoinHandle::abort);
        self.cluster.shutdown(&machine.node).await.unwrap();
    }

    /// The replicas reload one after the other, as they do from a ConfigMap.
    async fn resize(&mut self, replicas: usize) {
        self.wait_until_ready().await;
        for machine in &self.machines[..self.replicas] {
            machine.node.reload_topology(topology(replicas)).unwrap();
            sleep(CALL_INTERVAL).await;
        }
        self.replicas = replicas;
    }

    async fn repair(&self) {
        let started = Instant::now();
        while let Err(error) = self.admin().repair(self.replicas as u32).await {
            assert!(started.elapsed() < TIMEOUT, "the repair is stuck: {error:#}");
            if started.elapsed() > PATIENCE {
                self.cluster.heal();
            }
            sleep(Duration::from_secs(2)).await;
        }
    }

    fn partition(&self, bits: u8) {
        let mut sides = [vec![&self.callers[0]], vec![&self.callers[1]]];
        for (index, machine) in self.machines.iter().enumerate() {
            sides[usize::from(bits >> index & 1)].push(&machine.node);
        }
        self.cluster.heal();
        self.cluster.partition(&sides[0], &sides[1]);
    }

    /// The callers' reads meet only some majorities, so this looks at all of them.
    async fn check_volumes(&self) {
        let acknowledged = self.outcome.lock().unwrap().acknowledged.clone();
        let mut tables = Vec::new();
        for volume in self.caught_up().await {
            tables.push(volume.entries().await.unwrap());
        }
        let lacking = |key: &String| tables.iter().filter(|it| !it.contains_key(key)).count();
        let lost = acknowledged.into_iter().filter(|key| 2 * lacking(key) > self.replicas);
        self.outcome.lock().unwrap().lost.extend(lost);
    }
}

/// Writes fresh keys, so that no write hides the loss of another, and scans after every tenth.
async fn call(node: Node, outcome: Arc<Mutex<Outcome>>) {
    let store = Store::new(&node);
    for number in 1..u32::MAX {
        sleep(CALL_INTERVAL).await;
        let key = format!("{}/{number}", node.name());
        match store.put(&key, "value").await {
            Ok(_) => drop(outcome.lock().unwrap().acknowledged.insert(key)),
            Err(error) => outcome.lock().unwrap().errors.push(format!("{error:#}")),
        }
        if number % 10 == 0 {
            let mut expected = outcome.lock().unwrap().acknowledged.clone();
            match store.scan().await {
                Ok(found) => {
                    expected.retain(|key| !found.value.contains_key(key));
                    outcome.lock().unwrap().lost.extend(expected);
                }
                Err(error) => outcome.lock().unwrap().errors.push(format!("{error:#}")),
            }
        }
    }
}

fn name(index: usize) -> String {
    format!("store-{index}")
}

fn topology(replicas: usize) -> Topology {
    (0..replicas).fold(Topology::new(), |it, index| it.node(name(index), [TAG]).unwrap())
}
