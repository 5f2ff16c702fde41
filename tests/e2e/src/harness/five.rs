use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use nebula::Node;
use nebula::Topology;

use crate::harness::home::home;
use crate::harness::patience::until;
use crate::workload::store::{Mark, Store, serving};
use crate::{Gate, Process, Relay, ReplicaClient, Site};

/// Five servers that serve replicas, and a client in this process, under one topology.
///
/// With a [`Relay`], each of the six nodes is reachable only through its own relay socket.
#[derive(Debug)]
pub struct Five {
    site: Site,
    relay: Option<Relay>,
    /// The listen address of each server, and its advertised address if that differs.
    homes: BTreeMap<&'static str, (SocketAddr, Option<SocketAddr>)>,
    servers: BTreeMap<&'static str, Process>,
    client: Node,
}

impl Five {
    /// The names of the servers.
    pub const NAMES: [&str; 5] = ["s1", "s2", "s3", "s4", "s5"];

    /// The name of the client.
    pub const CLIENT: &str = "client";

    /// Starts the servers and the client, and waits until all have discovered each other.
    pub async fn start(site: Site, mut relay: Option<Relay>) -> Self {
        let mut homes = BTreeMap::new();
        for name in Self::NAMES.into_iter().chain([Self::CLIENT]) {
            let home = home();
            let told = match &mut relay {
                Some(relay) => {
                    Some(relay.door(name, home).await.expect("cannot bind a proxy socket"))
                }
                None => None,
            };
            homes.insert(name, (home, told));
        }
        let (home, told) = homes[Self::CLIENT];
        let mut servers = BTreeMap::new();
        let starts = Self::NAMES.map(|name| {
            let (site, (home, told)) = (site.clone(), homes[name]);
            tokio::spawn(async move { site.serve_among(&Self::NAMES, name, home, told).await })
        });
        for (name, start) in Self::NAMES.into_iter().zip(starts) {
            servers.insert(name, start.await.expect("cannot start a server"));
        }
        let mut client = site.node(Self::CLIENT).topology(topology(Self::NAMES)).listen(home);
        if let Some(told) = told {
            client = client.advertise(told);
        }
        let client = client.start().await.expect("cannot start the client");
        let five = Self { site, relay, homes, servers, client };
        five.converges().await;
        five
    }

    /// Returns the client node.
    pub fn client(&self) -> &Node {
        &self.client
    }

    /// Returns a client of the replicas.
    pub fn replica(&self) -> ReplicaClient {
        ReplicaClient::new(&self.client)
    }

    /// Returns the relay.
    ///
    /// # Panics
    /// If the cluster has no relay.
    pub fn relay(&self) -> &Relay {
        self.relay.as_ref().expect("the cluster has no relay")
    }

    /// Returns the site of the cluster.
    pub fn site(&self) -> &Site {
        &self.site
    }

    /// Returns the gate at which handlers wait.
    pub fn gate(&self) -> Gate {
        Gate::new(&self.dir())
    }

    /// Returns a running server.
    pub fn server(&self, name: &str) -> &Process {
        &self.servers[name]
    }

    /// Returns the sorted server names, except `names`.
    pub fn others(names: &[&str]) -> Vec<&'static str> {
        Self::NAMES.into_iter().filter(|name| !names.contains(name)).collect()
    }

    /// Kills a server with SIGKILL.
    pub async fn kill(&mut self, name: &str) {
        self.servers.remove(name).expect("the server is not running").kill().await;
    }

    /// Restarts a killed server at its old address.
    pub async fn restart(&mut self, name: &'static str) {
        let (home, told) = self.homes[name];
        let server = self.site.serve_among(&Self::NAMES, name, home, told).await;
        self.servers.insert(name, server);
    }

    /// Returns how many times a server has logged this [`Mark`] for a call.
    pub fn marks(&self, name: &str, mark: Mark, call: u64) -> usize {
        Store::marks(&self.dir(), name, mark, call)
    }

    /// Returns how many times all servers together have logged this [`Mark`] for a call.
    pub fn marks_of_all(&self, mark: Mark, call: u64) -> usize {
        Self::NAMES.iter().map(|name| self.marks(name, mark, call)).sum()
    }

    /// Waits until the client sees exactly these servers as providers.
    pub async fn sees(&self, names: &[&str]) {
        until(&format!("the client sees {names:?}"), async || serving(&self.client) == names).await;
    }

    /// Waits until all six nodes see all five servers as providers, and the client reaches all of
    /// them.
    pub async fn converges(&self) {
        self.sees(&Self::NAMES).await;
        until("all nodes have discovered each other", async || {
            let Ok(all) = self.replica().sees().timeout(crate::PATIENCE).all().await else {
                return false;
            };
            all.len() == Self::NAMES.len()
                && all.is_complete()
                && all.ok().all(|names| *names == Self::NAMES)
        })
        .await;
    }

    fn dir(&self) -> PathBuf {
        self.site.dir().to_owned()
    }
}

/// Returns the topology of servers with these names.
///
/// # Panics
/// If two names are equal.
pub fn topology<'a>(names: impl IntoIterator<Item = &'a str>) -> Topology {
    let topology = names.into_iter().try_fold(Topology::new(), |t, name| t.node(name, ["ledger"]));
    topology.expect("node names must be unique")
}
