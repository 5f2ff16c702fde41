//! Servers of the example `cache`, each under a new name, scale, roll, freeze, are partitioned and
//! are killed under load. No read may be older than a complete write, and writes must become complete
//! again without an operator. The network is a namespace that the test creates.

mod traffic;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cache::flags::FlagsClient;
use e2e::{Figures, PATIENCE, Process, Site, home, until};
use futures_util::future::join_all;
use nebula::Node;
use test_support::by_profile;
use test_support::postgres::Postgres;
use tokio::time::{Instant, sleep};

use self::Fault::{Freeze, Kill, Partition};
use self::Step::{Fail, Outlast, Roll, Scale};
use self::traffic::{Health, Traffic, request};
use crate::link_faults::{IN_NAMESPACE, nft, rerun_in_namespace};

/// How long a server may still answer its own clients from old state after it has reconnected.
const RECONNECTION_TIME: Duration = Duration::from_secs(3);

/// After this time, a write is complete without a server that has failed.
const EXCLUSION_TIME: Duration = Duration::from_secs(25);

#[derive(Clone, Copy, Debug)]
enum Step {
    Scale(usize),
    /// Replaces each server, half of them at a time.
    Roll,
    /// Each fault hits one server, for this many seconds.
    Fail(&'static [Fault], u64),
    /// The same, but until writes are complete without those servers.
    Outlast(&'static [Fault]),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Freeze,
    Partition,
    /// No server replaces it, except by a later step.
    Kill,
}

const SHORT: &[Step] = &[Scale(2), Roll, Scale(7), Outlast(&[Freeze, Partition, Kill]), Scale(2)];

#[rustfmt::skip]
const FULL: &[Step] = &[
    Scale(2), Roll, Scale(8), Roll,
    Fail(&[Freeze], 1), Fail(&[Freeze], 2), Fail(&[Freeze], 4), Fail(&[Freeze, Freeze], 8),
    Fail(&[Partition], 2), Fail(&[Partition], 8), Fail(&[Kill], 0), Scale(8),
    Outlast(&[Freeze, Partition, Kill]), Scale(5),
    Fail(&[Freeze], 14), Fail(&[Freeze, Partition], 40), Fail(&[Kill, Kill], 0), Roll,
    Outlast(&[Partition]), Scale(2),
    Fail(&[Freeze], 5), Outlast(&[Freeze]), Outlast(&[Partition]), Outlast(&[Kill]), Scale(4),
];

struct Server {
    process: Process,
    http: SocketAddr,
}

struct Deployment {
    site: Site,
    database_url: String,
    caller: Node,
    traffic: Arc<Traffic>,
    /// The oldest first.
    servers: Vec<Server>,
    started: u16,
}

impl Deployment {
    async fn apply(&mut self, step: Step) {
        let count = self.servers.len();
        match step {
            Scale(wanted) if wanted > count => self.add(wanted - count).await,
            Scale(wanted) => self.retire(count - wanted).await,
            Roll => {
                for batch in [count / 2, count - count / 2] {
                    self.add(batch).await;
                    self.retire(batch).await;
                }
            }
            Fail(faults, seconds) => self.fail(faults, Some(Duration::from_secs(seconds))).await,
            Outlast(faults) => self.fail(faults, None).await,
        }
    }

    async fn add(&mut self, count: usize) {
        let first = self.started;
        self.started += u16::try_from(count).unwrap();
        let servers = join_all((first..self.started).map(|number| self.start(number))).await;
        self.servers.extend(servers);
    }

    /// The server gets requests before it is ready, and before the others know it.
    async fn start(&self, number: u16) -> Server {
        let name = format!("cache-{number}");
        let http = SocketAddr::from((Ipv4Addr::LOCALHOST, 8000 + number));
        let process = self.site.serve_with(&name, home(), |command| {
            command.env("DATABASE_URL", &self.database_url).env("HTTP", http.to_string());
        });
        let process = process.await;
        self.traffic.set(&name, http, Health::Healthy);

        let is_ready = async || request(http, "GET /ready", "").await.is_ok_and(|it| it.0 == 200);
        until("a new server is ready", is_ready).await;
        Server { process, http }
    }

    async fn retire(&mut self, count: usize) {
        let stop = async |Server { process, .. }| {
            self.traffic.remove(process.name());
            assert!(process.terminate().await.success());
        };
        join_all(self.servers.drain(..count).map(stop)).await;
    }

    /// The victims are the oldest servers, and those that survive count as the newest afterwards.
    async fn fail(&mut self, faults: &[Fault], time: Option<Duration>) {
        let victims =
            Vec::from_iter(faults.iter().copied().zip(self.servers.drain(..faults.len())));
        for (_, server) in &victims {
            self.traffic.fill_quiet_flag(server.http).await;
            self.traffic.set(server.process.name(), server.http, Health::Frozen);
        }
        self.traffic.flush_writes().await;

        let (mut frozen, mut survivors) = (Vec::new(), Vec::new());
        for (fault, server) in victims {
            let (name, ip) = (server.process.name(), server.process.addr().ip());
            match fault {
                Freeze => {
                    frozen.push(server.process.freeze().await);
                    self.traffic.set(name, server.http, Health::Frozen);
                }
                Partition => {
                    self.traffic.set(name, server.http, Health::Partitioned);
                    let add = "add rule ip cut input";
                    nft(&format!("{add} ip saddr {ip} drop; {add} ip daddr {ip} drop")).await;
                }
                Kill => {
                    self.traffic.remove(name);
                    server.process.kill().await;
                    continue;
                }
            }
            survivors.push((fault, server));
        }

        match time {
            Some(time) => sleep(time).await,
            None => drop(self.wait_for_complete_writes().await),
        }

        // A shorter fault leaves the write incomplete, and would last longer than it should.
        if time.is_none_or(|time| time > EXCLUSION_TIME) {
            self.traffic.write_quiet_flag().await;
        }

        nft("flush chain ip cut input").await;
        join_all(frozen.into_iter().map(|process| process.thaw())).await;
        join_all(survivors.iter().map(|(fault, server)| self.readmit(*fault, server))).await;
        self.servers.extend(survivors.into_iter().map(|(_, server)| server));
    }

    /// Writes go through the server again once it is back in the cluster.
    async fn readmit(&self, fault: Fault, server: &Server) {
        let name = server.process.name();
        let flags = FlagsClient::new(&self.caller);
        let answers = async || flags.get("0".into()).to(name).timeout(PATIENCE / 100).await.is_ok();
        until("a server is back in the cluster", answers).await;
        if fault == Partition {
            sleep(RECONNECTION_TIME).await;
        }
        self.traffic.set(name, server.http, Health::Healthy);
    }

    async fn wait_for_complete_writes(&self) -> Duration {
        let began = Instant::now();
        until("writes are complete", async || self.traffic.has_completed_since(began)).await;
        began.elapsed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, iproute2, nftables and Postgres"]
async fn no_cache_serves_a_value_that_a_complete_call_has_invalidated() {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        return rerun_in_namespace();
    }
    nft("add table ip cut; add chain ip cut input { type filter hook input priority 0; }").await;
    let (dir, postgres) = (tempfile::tempdir().unwrap(), Postgres::for_test());
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("cache");
    let caller = site.node("caller").listen(home()).tcp_links(false).unix_links(false);
    let caller = caller.start().await.unwrap();
    let (traffic, mut tasks) = Traffic::start(FlagsClient::new(&caller));
    let database_url = postgres.database("shop");
    let mut deployment =
        Deployment { site, database_url, caller, traffic, servers: Vec::new(), started: 0 };

    let mut recoveries = Vec::new();
    for step in by_profile(SHORT, SHORT, FULL) {
        let began = Instant::now();
        deployment.apply(*step).await;
        let recovery = deployment.wait_for_complete_writes().await;
        println!("{step:?}: {:.1?}, of which {recovery:.1?} for complete writes", began.elapsed());
        recoveries.push(recovery);

        assert!(tasks.try_join_next().is_none(), "the traffic has stopped");
        assert_eq!(deployment.traffic.counts.lock().violations, [""; 0], "{step:?}");
    }

    let counts = deployment.traffic.counts.lock();
    println!("{} servers; {counts:?}; recovery: {}", deployment.started, Figures::of(recoveries));
    assert!(counts.reads_after_missed_writes > 0, "no frozen server was put to the test");
}
