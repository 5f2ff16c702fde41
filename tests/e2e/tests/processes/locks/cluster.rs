//! Three voters and four clients as processes, which reach each other through a relay: [`LockCluster`].

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use e2e::lock_log::{KEEP, VOTERS};
use e2e::{Process, Relay, Site, home, monotonic_us};
use futures_util::future::join_all;
use tokio::join;
use tokio::time::sleep;

use crate::locks::faults::{Cut, FaultRound, ProcessFault};

/// The names of the clients.
pub(crate) const CLIENTS: [&str; 4] = ["client-1", "client-2", "client-3", "client-4"];

/// The processes of a test.
pub(crate) struct LockCluster {
    site: Site,
    relay: Relay,
    /// The listen address and the advertised address of each process.
    addresses: BTreeMap<&'static str, (SocketAddr, SocketAddr)>,
    processes: BTreeMap<&'static str, Process>,
}

impl LockCluster {
    /// Starts all processes. Their files are in this directory.
    pub(crate) async fn start(dir: &Path) -> Self {
        let site = Site::new(dir, env!("CARGO_BIN_EXE_e2e")).subcommand("locks");
        let (mut relay, mut addresses) = (Relay::new(), BTreeMap::new());
        for name in VOTERS.into_iter().chain(CLIENTS) {
            let address = home();
            let announced = relay.door(name, address).await.expect("cannot bind a proxy socket");
            addresses.insert(name, (address, announced));
        }
        let mut cluster = Self { site, relay, addresses, processes: BTreeMap::new() };
        let starts = cluster.addresses.keys().map(|name| cluster.start_process(name));
        cluster.processes = join_all(starts).await.into_iter().collect();
        cluster
    }

    async fn start_process(&self, name: &'static str) -> (&'static str, Process) {
        let (address, announced) = self.addresses[name];
        (name, self.site.serve_among(&[], name, address, Some(announced)).await)
    }

    /// Injects faults, and returns when they are over. `holder` is a client that holds a lock.
    pub(crate) async fn inject_faults(&mut self, round: &FaultRound, holder: &str) {
        println!("{} µs: {round:?}, {holder} holds a lock", monotonic_us());
        let stop = round.stop_holder.map(|time| (holder, ProcessFault::Stop(time)));
        let faults = stop.into_iter().chain(round.processes.iter().copied());
        // Each process has one fault at a time.
        let take = |(name, fault)| Some((self.processes.remove_entry(name)?, fault));
        let victims: Vec<_> = faults.filter_map(take).collect();
        let victims = victims.into_iter().map(|victim| self.inject_process_fault(victim));
        let keep = self.site.dir().join(KEEP);
        if round.keeps_locks {
            fs::write(&keep, "").expect("cannot create the marker file");
        }
        let (victims, ()) = join!(join_all(victims), self.partition(round.cut.as_ref()));
        self.processes.extend(victims);
        if round.keeps_locks {
            fs::remove_file(keep).expect("cannot remove the marker file");
        }
    }

    async fn inject_process_fault(
        &self,
        ((name, process), fault): ((&'static str, Process), ProcessFault),
    ) -> (&'static str, Process) {
        match fault {
            ProcessFault::Kill(time) => {
                process.kill().await;
                sleep(time).await;
                self.start_process(name).await
            }
            ProcessFault::Stop(time) => {
                let frozen = process.freeze().await;
                sleep(time).await;
                frozen.thaw().await;
                (name, process)
            }
        }
    }

    async fn partition(&self, cut: Option<&Cut>) {
        let Some(cut) = cut else { return };
        let others = self.addresses.keys().filter(|name| !cut.names.contains(name));
        let others: Vec<_> = others.copied().collect();
        self.relay.cut(&cut.names, &others);
        if !cut.is_one_way {
            self.relay.cut(&others, &cut.names);
        }
        sleep(cut.time).await;
        self.relay.heal();
    }

    /// Shuts all processes down gracefully.
    pub(crate) async fn stop(self) {
        let ends =
            self.processes.into_iter().map(async |(name, process)| (name, process.leave().await));
        for (name, status) in join_all(ends).await {
            assert!(status.success(), "{name}: {status}");
        }
    }
}
