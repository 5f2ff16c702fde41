use std::fmt;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

#[cfg(feature = "actors")]
mod actors;

use futures_util::future::BoxFuture;
use macula::{Faults, MemoryNetwork};
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::sync::Mutex;
use nebula_util::task::Process;
use tokio::sync::watch;
use tokio::time::Instant;

use super::links::{LinkSelection, Links};
use super::node::{SimulatedMachine, TestNode, TestNodeBuilder};
use super::settle::{self, RunningNodes};
use crate::contract::error::{Error, Result};
use crate::lease::arbiter::memory::SimulatedStore;
use crate::node::Node;

/// The minimum duration of the check for a paused clock.
const CLOCK_CHECK_DURATION: Duration = Duration::from_micros(20);

/// A simulated cluster: nodes in this process, on an in-memory network and in virtual time.
///
/// If a test panics, the cluster prints its seed when it is dropped. The nodes run until the
/// runtime of the test ends.
pub struct Cluster {
    shared: Arc<SimulatedCluster>,
    has_constant_samples: bool,
}

/// The state that the cluster shares with the handles of its nodes.
pub(super) struct SimulatedCluster {
    seed: u64,
    created_at: Instant,
    network: MemoryNetwork,
    machines: Mutex<Vec<SimulatedMachine>>,
    /// Notified after every fault, start and stop.
    changed: watch::Sender<()>,
    /// Whether the faults have changed since the cluster last settled. If so, a node may be
    /// suspected although all views still agree.
    faults_changed: AtomicBool,
}

impl Cluster {
    /// Creates a cluster without nodes. The seed determines the node keys and the random faults
    /// applied to each datagram.
    ///
    /// # Panics
    /// If tokio's clock is not paused: the test needs `#[tokio::test(start_paused = true)]` or
    /// [`testing::run`](super::run).
    pub fn new(seed: u64) -> Self {
        assert!(
            clock_is_paused(),
            "a test cluster needs a paused clock; use \
             `#[tokio::test(start_paused = true)]`, or run the test with `nebula::testing::run`"
        );
        let shared = SimulatedCluster {
            seed,
            created_at: Instant::now(),
            network: MemoryNetwork::new(seed),
            machines: Mutex::default(),
            changed: watch::Sender::new(()),
            faults_changed: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared), has_constant_samples: false }
    }

    /// Makes the nodes that are prepared from now on report constant CPU and memory usage, instead
    /// of that of the machine that runs the test.
    ///
    /// Each reports 10 % CPU usage, 1 of 4 GiB of memory, and its uptime in virtual time. Its call
    /// metrics stay real.
    pub fn constant_samples(&mut self) {
        self.has_constant_samples = true;
    }

    /// The seed of the cluster.
    pub fn seed(&self) -> u64 {
        self.shared.seed
    }

    /// The underlying network, for features that the cluster does not expose. The address of a node
    /// is [`Node::local_addr`].
    pub fn network(&self) -> &MemoryNetwork {
        &self.shared.network
    }

    /// Prepares a node with this name, on its own machine: see [`Node::builder`].
    ///
    /// # Panics
    /// If this is the 65,536th machine.
    pub fn node(&mut self, name: impl Into<String>) -> TestNodeBuilder {
        let mut machines = self.shared.machines.lock();
        let machine_index = machines.len();
        let Ok(machine_id) = u16::try_from(machine_index + 1) else {
            panic!("too many machines: {machine_index}")
        };
        let machine = SimulatedMachine::new(self.shared.seed, machine_id, name.into());
        let builder = machine.base_builder.clone_for_restart();
        let builder = builder.constant_samples(self.has_constant_samples);
        machines.push(machine);
        TestNodeBuilder::new(builder, machine_index, self.shared.clone())
    }

    /// Blocks all packets between the nodes of both sides, until [`heal`](Self::heal). All other
    /// nodes, including nodes started later, can reach both sides.
    pub fn partition(&self, one: &[&TestNode], other: &[&TestNode]) {
        let other = other.iter().map(|node| self.addr(node)).collect::<Vec<_>>();
        for one in one.iter().map(|node| self.addr(node)) {
            other.iter().for_each(|other| self.network().partition(one, *other));
        }
        self.shared.notify_fault();
    }

    /// Like [`partition`](Self::partition), but as a firewall that answers with "port unreachable".
    /// Busy nodes then take each other for exited within about a second, whatever their
    /// [`acceptable_pause`](crate::Limits::acceptable_pause).
    pub fn reject(&self, one: &[&TestNode], other: &[&TestNode]) {
        for one in one.iter().map(|node| self.addr(node)) {
            other.iter().for_each(|other| self.network().reject(one, self.addr(other)));
        }
        self.shared.notify_fault();
    }

    /// Blocks all packets from one node to the other, until [`heal`](Self::heal). The opposite
    /// direction stays open, but a connection needs both.
    pub fn cut(&self, from: &TestNode, to: &TestNode) {
        self.network().cut(self.addr(from), self.addr(to));
        self.shared.notify_fault();
    }

    /// Cuts a node off from the cluster's [arbiter](crate::guide::leases), until
    /// [`heal`](Self::heal). No other fault affects the arbiter, so both sides of a partition reach it.
    pub fn cut_arbiter(&self, node: &TestNode) {
        self.network().shared::<SimulatedStore>().cut_off.lock().insert(self.addr(node));
    }

    /// Removes every [`partition`](Self::partition), [`reject`](Self::reject), [`cut`](Self::cut) and
    /// [`cut_arbiter`](Self::cut_arbiter). Other faults stay; [`repair`](Self::repair) removes those
    /// too.
    pub fn heal(&self) {
        self.network().shared::<SimulatedStore>().cut_off.lock().clear();
        self.network().heal();
        self.shared.notify_fault();
    }

    /// Removes every fault: partitions, cuts, pauses, clock skew, and all faults of
    /// [`link`](Self::link) and similar methods. Killed nodes are not restarted.
    pub fn repair(&self) {
        self.heal();
        self.network().faults(|_| Faults::none());
        let mut machines = self.shared.machines.lock();
        for machine in machines.iter_mut() {
            machine.clock_offset_ms = 0;
            machine.set_frozen(false);
        }
        let addrs: Vec<_> = machines.iter().map(|machine| machine.addr).collect();
        drop(machines);
        addrs.into_iter().for_each(|addr| self.network().resume(addr));
        self.shared.notify_fault();
    }

    /// The links between two nodes, in both directions.
    pub fn link(&self, a: &TestNode, b: &TestNode) -> Links<'_> {
        let a = self.addr(a);
        let b = self.addr(b);
        Links::new(self.network(), LinkSelection::Pairs(vec![(a, b), (b, a)]))
    }

    /// The link from one node to another.
    pub fn one_way(&self, from: &TestNode, to: &TestNode) -> Links<'_> {
        let link = (self.addr(from), self.addr(to));
        Links::new(self.network(), LinkSelection::Pairs(vec![link]))
    }

    /// All links to and from a node, for all machines that have been prepared so far.
    pub fn around(&self, node: &TestNode) -> Links<'_> {
        let addr = self.addr(node);
        let others: Vec<_> =
            self.shared.machines.lock().iter().map(|machine| machine.addr).collect();
        let others = others.into_iter().filter(|other| *other != addr);
        let links = others.flat_map(|other| [(addr, other), (other, addr)]).collect();
        Links::new(self.network(), LinkSelection::Pairs(links))
    }

    /// All links between all nodes, including future ones.
    pub fn everywhere(&self) -> Links<'_> {
        Links::new(self.network(), LinkSelection::All)
    }

    /// Freezes a node like SIGSTOP, until [`resume`](Self::resume) or [`repair`](Self::repair). Its
    /// handlers and timers do not run, and packets to it are queued. The test's own tasks continue
    /// (see [the module](super)).
    pub fn pause(&self, node: &TestNode) {
        self.machine(node, |machine| machine.set_frozen(true));
        self.network().pause(self.addr(node));
        self.shared.notify_fault();
    }

    /// Ends a [`pause`](Self::pause). The overdue timers fire, and the queued packets arrive.
    pub fn resume(&self, node: &TestNode) {
        self.network().resume(self.addr(node));
        self.machine(node, |machine| machine.set_frozen(false));
        self.shared.notify_fault();
    }

    /// Sets the clock of a node ahead by this duration, replacing any earlier setting, until
    /// [`repair`](Self::repair). A node reads its clock when it starts, so this takes effect at its
    /// next start (see [the module](super)).
    pub fn clock_ahead(&self, node: &TestNode, by: Duration) {
        let by = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
        self.machine(node, |machine| machine.clock_offset_ms = by);
    }

    /// Sets the clock of a node back by this duration, like [`clock_ahead`](Self::clock_ahead).
    pub fn clock_behind(&self, node: &TestNode, by: Duration) {
        let by = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
        self.machine(node, |machine| machine.clock_offset_ms = -by);
    }

    /// Simulates a process crash: other nodes are not notified, the node's connections are lost,
    /// and its handlers are dropped at their next await. Does nothing if the node has stopped.
    pub fn kill(&self, node: &TestNode) {
        let running = self.machine(node, |machine| machine.node.take().or(machine.draining.take()));
        if let Some(running) = running {
            // Disconnect before the crash, so that no connection is closed gracefully.
            self.network().unplug(self.addr(node));
            running.crash();
            self.machine(node, |machine| machine.set_frozen(false));
        }
        self.shared.notify();
    }

    /// Shuts a node down gracefully, as [`Node::shutdown`] does.
    ///
    /// # Errors
    /// Calls were still running after the grace period of the node. It has stopped nevertheless.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the shutdown continues even if the future is dropped.
    pub async fn shutdown(&self, node: &TestNode) -> Result<()> {
        let (running, incarnation) = self.machine(node, |machine| {
            machine.draining = machine.node.take().or(machine.draining.take());
            (machine.draining.clone(), machine.incarnation)
        });
        let shared = Arc::clone(&self.shared);
        let addr = self.addr(node);
        let machine_index = node.machine_index;
        let shutdown = async move {
            let stopped = match running {
                Some(running) => running.shutdown().await,
                None => Ok(()),
            };
            // After a kill, the address may belong to a successor.
            if shared
                .machine(machine_index, |machine| {
                    machine.draining.take_if(|_| machine.incarnation == incarnation)
                })
                .is_some()
            {
                // The address can be used again, even if packets are still in transit.
                shared.network.unplug(addr);
            }
            shared.notify();
            stopped
        };
        SpawnOnDrop::new(node.runtime(), shutdown).await
    }

    /// Restarts the node with the same key, address, services and seeds. If it is running, it is
    /// [killed](Self::kill) first. Returns the handle of the restarted node. Services that were added
    /// to the running node are gone, unless [`on_start`](TestNodeBuilder::on_start) adds them.
    ///
    /// Its seeds are the nodes that were running at its first start. Other nodes find it only after
    /// it has connected to a seed, or when they reconnect to lost members. If all of its seeds are
    /// down, all running nodes are used as seeds, unless the test has
    /// [set](crate::NodeBuilder::seed) seeds.
    ///
    /// # Panics
    /// If the node fails to start.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the new node shuts down in the background.
    pub async fn restart(&self, node: &TestNode) -> TestNode {
        self.kill(node);
        let started = self.shared.launch(node.machine_index).await;
        started.unwrap_or_else(|error| self.shared.panic_on_start_error(node.machine_index, &error))
    }

    /// Restarts the node with a new key: to the others it is a different node with the same name
    /// and address.
    ///
    /// # Panics
    /// If the node fails to start.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the new node shuts down in the background.
    pub async fn restart_as_new(&self, node: &TestNode) -> TestNode {
        self.machine(node, SimulatedMachine::change_key);
        self.restart(node).await
    }

    /// Whether the node is running: it was started, and neither killed nor shut down since.
    pub fn is_running(&self, node: &TestNode) -> bool {
        self.machine(node, |machine| machine.running().is_some())
    }

    /// Waits until the views of all running nodes, except paused ones, have converged: each node's members are exactly
    /// the nodes that it can reach, directly or through others, it has their latest records, and
    /// [`Node::nodes`] contains them. A link that is cut in one direction counts as cut. Each
    /// [leaf](crate::guide::fleets) that can reach a hub with capacity must be attached to one.
    ///
    /// After a partition, a cut or a pause begins or ends, this must hold for eight virtual seconds
    /// (longer in clusters of ten and more nodes), since a node that was unreachable for a moment
    /// may be suspected and declared dead seconds later. With a high packet loss the cluster may
    /// never settle for long.
    ///
    /// This method is cancel safe.
    ///
    /// # Panics
    /// After two virtual minutes, with a table of the differences.
    pub async fn settle(&self) {
        let mut changed = self.shared.changed.subscribe();
        let observe = || self.shared.observe();
        let faults_changed = self.shared.faults_changed.swap(false, SeqCst);
        if let Err(table) = settle::settle(observe, &mut changed, faults_changed).await {
            let shared = &self.shared;
            panic!("{table}seed: {}\n{:?}", shared.seed, shared.network);
        }
    }

    fn addr(&self, node: &TestNode) -> SocketAddr {
        self.machine(node, |machine| machine.addr)
    }

    /// Accesses the machine of a node.
    fn machine<T>(&self, node: &TestNode, access: impl FnOnce(&mut SimulatedMachine) -> T) -> T {
        assert!(
            Arc::ptr_eq(&self.shared, &node.shared),
            "node `{}` belongs to another cluster",
            node.name()
        );
        self.shared.machine(node.machine_index, access)
    }
}

impl SimulatedCluster {
    pub(super) fn machine<T>(
        &self,
        machine_index: usize,
        access: impl FnOnce(&mut SimulatedMachine) -> T,
    ) -> T {
        access(&mut self.machines.lock()[machine_index])
    }

    /// Starts the node of a machine.
    pub(super) fn launch(
        self: &Arc<Self>,
        machine_index: usize,
    ) -> BoxFuture<'_, Result<TestNode>> {
        let process = Process::simulated();
        self.machine(machine_index, |machine| machine.process = process.clone());
        Box::pin(process.own(async move {
            let builder = {
                let mut machines = self.machines.lock();
                let is_member = |node: &Node| !node.live().is_proxied();
                let running =
                    machines.iter().filter(|machine| machine.running().is_some_and(is_member));
                let running: Vec<_> = running.map(|machine| machine.addr).collect();
                machines[machine_index].builder_for_next_start(
                    &self.network,
                    &running,
                    self.created_at.elapsed(),
                )
            };
            let node = builder.start().await?;

            // A node whose start hook fails, or is cancelled, must not keep running.
            let shutdown_guard = DropGuard::new(node.clone(), |node| {
                node.clone().runtime().spawn(Box::pin(async move { node.shutdown().await }));
            });
            for setup in self.machine(machine_index, |machine| machine.start_hooks.clone()) {
                setup(node.clone()).await?;
            }
            DropGuard::dismiss(shutdown_guard);

            self.machine(machine_index, |machine| machine.node = Some(node.clone()));
            self.notify();
            Ok(TestNode { node, machine_index, shared: self.clone() })
        }))
    }

    pub(super) fn panic_on_start_error(&self, machine_index: usize, error: &Error) -> ! {
        let name = self.machine(machine_index, |machine| machine.name.clone());
        panic!("cannot start node `{name}`: {error:#}")
    }

    /// The running nodes that are not paused, and which of them can reach each other.
    fn observe(&self) -> RunningNodes {
        let machines = self.machines.lock();
        let nodes =
            |machine: &SimulatedMachine| Some((machine.addr, Node::clone(machine.running()?)));
        let (proxied, members): (Vec<_>, Vec<_>) = machines
            .iter()
            .filter(|machine| !machine.is_frozen)
            .filter_map(nodes)
            .partition(|(_, node)| node.live().is_proxied());
        let (addrs, nodes): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        let open = |from, to| self.network.is_open(from, to) && self.network.is_open(to, from);
        let reachability = |from| addrs.iter().map(|to| open(from, *to)).collect();
        let proxied = proxied.into_iter().map(|(addr, node)| (node, reachability(addr))).collect();
        RunningNodes {
            proxied,
            reachability: addrs.iter().map(|from| reachability(*from)).collect(),
            nodes,
        }
    }

    /// Notifies waiters that a fault has changed.
    fn notify_fault(&self) {
        self.faults_changed.store(true, SeqCst);
        self.notify();
    }

    fn notify(&self) {
        self.changed.send_replace(());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("cluster seed: {}", self.shared.seed);
        }
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let machines = self.shared.machines.lock();
        let running = machines.iter().map(|machine| (&machine.name, machine.running()));
        f.debug_struct("Cluster")
            .field("seed", &self.shared.seed)
            .field("nodes", &running.collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

/// Detects a paused clock by blocking the thread: a running clock advances meanwhile, whereas a paused
/// clock advances only when all tasks are idle.
fn clock_is_paused() -> bool {
    let virtual_start = Instant::now();
    std::thread::sleep(CLOCK_CHECK_DURATION);
    Instant::now() == virtual_start
}
