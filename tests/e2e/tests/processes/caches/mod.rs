//! Servers of the example `cache`, each under a new name, scale, roll, freeze, are partitioned and
//! are killed under load. No read may fail or be older than a confirmed write, and each write must be
//! confirmed without an operator. The network is a namespace that the test creates.

mod traffic;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use e2e::{Process, Site, home, until};
use futures_util::future::join_all;
use nebula::Node;
use nebula_voter::Voter;
use test_support::by_profile;
use test_support::postgres::Postgres;
use tokio::time::{Instant, sleep};

use self::Fault::{Freeze, Kill, Partition, Reject};
use self::Step::{Fail, KillAll, Outlast, Roll, Scale};
use self::traffic::{Health, Traffic, request};
use crate::link_faults::{IN_NAMESPACE, nft, rerun_in_namespace};

/// The longest time that a write may take.
const MAX_WRITE_TIME: Duration = Duration::from_secs(20);
const VOTERS: [&str; 3] = ["db-1", "db-2", "db-3"];

#[derive(Clone, Copy, Debug)]
enum Step {
    Scale(usize),
    /// Replaces each server, half of them at a time.
    Roll,
    /// Each fault hits one server, for this many seconds.
    Fail(&'static [Fault], u64),
    /// The same, but until a write is confirmed without those servers.
    Outlast(&'static [Fault]),
    /// Kills all servers, and starts this many.
    KillAll(usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Freeze,
    /// A firewall drops the packets from and to the server.
    Partition,
    /// It answers them with "port unreachable".
    Reject,
    /// No server replaces it, except by a later step.
    Kill,
}

const SHORT: &[Step] =
    &[Scale(1), Roll, Scale(9), Outlast(&[Freeze, Partition, Reject, Kill]), Scale(2), KillAll(2)];

#[rustfmt::skip]
const FULL: &[Step] = &[
    Scale(1), Roll, Scale(9), Roll,
    Fail(&[Freeze], 1), Fail(&[Freeze], 2), Fail(&[Freeze], 4), Fail(&[Freeze, Freeze], 8),
    Fail(&[Partition], 2), Fail(&[Partition], 8), Fail(&[Reject], 2), Fail(&[Reject], 11),
    Fail(&[Kill], 0), Scale(8),
    Outlast(&[Freeze, Partition, Reject, Kill]), KillAll(5),
    Fail(&[Freeze], 14), Fail(&[Freeze, Partition], 40), Fail(&[Kill, Kill], 0), Roll,
    Outlast(&[Partition]), Scale(2),
    Fail(&[Freeze], 5), Outlast(&[Freeze]), Outlast(&[Partition]), Outlast(&[Reject]), Outlast(&[Kill]), KillAll(4),
];

struct Server {
    process: Process,
    http: SocketAddr,
}

struct Deployment {
    site: Site,
    database_url: String,
    arbiter: String,
    postgres: Postgres,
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
            KillAll(wanted) => {
                self.fail(&vec![Kill; count], Some(Duration::ZERO)).await;
                let lost_at = Instant::now();
                self.add(wanted).await;
                self.traffic.write_quiet_flag().await;
                assert!(lost_at.elapsed() < MAX_WRITE_TIME, "{:?}", lost_at.elapsed());
            }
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
            command.env("ARBITER", &self.arbiter);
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
            self.traffic.flush_writes().await;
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
            self.traffic.set(server.process.name(), server.http, Health::Faulty);
        }
        self.traffic.flush_writes().await;

        let (mut frozen, mut survivors) = (Vec::new(), Vec::new());
        for (fault, server) in victims {
            let (name, ip) = (server.process.name(), server.process.addr().ip());
            match fault {
                Freeze => frozen.push(server.process.freeze().await),
                Partition | Reject => {
                    let verdict = if fault == Reject { "meta l4proto udp reject" } else { "drop" };
                    for end in ["saddr", "daddr"] {
                        nft(&format!("add rule ip cut input ip {end} {ip} {verdict}")).await;
                    }
                }
                Kill => {
                    self.traffic.remove(name);
                    server.process.kill().await;
                    continue;
                }
            }
            survivors.push(server);
        }

        match time {
            Some(time) => sleep(time).await,
            None => self.traffic.write_quiet_flag().await,
        }

        nft("flush chain ip cut input").await;
        join_all(frozen.into_iter().map(|process| process.thaw())).await;
        for server in survivors {
            self.traffic.set(server.process.name(), server.http, Health::Healthy);
            self.servers.push(server);
        }
    }

    /// A server that never cached would pass all other checks.
    async fn wait_for_hits(&self) {
        let read = async || {
            let reads =
                self.servers.iter().map(|server| request(server.http, "GET /flags/probe", ""));
            Vec::from_iter(join_all(reads).await.into_iter().map(Result::unwrap))
        };
        let bypass = "INSERT INTO flags VALUES ('probe', random()::text)
            ON CONFLICT (name) DO UPDATE SET value = excluded.value";
        until("all servers have hits", async || {
            let before = read().await;
            self.postgres.sql("shop", bypass);
            read().await == before
        })
        .await;
    }

    async fn wait_for_confirmed_writes(&self) {
        let began = Instant::now();
        until("writes are confirmed", async || self.traffic.has_confirmed_since(began)).await;
    }
}

async fn start_voter(site: &Site, name: &str) -> Node {
    let node = site.node(name).listen(home()).tcp_links(false).unix_links(false);
    let node = node.start().await.unwrap();
    Voter::in_memory().among(VOTERS).start_on(&node).await.unwrap();
    node
}

async fn run(has_voters: bool) {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        return rerun_in_namespace();
    }
    nft("add table ip cut; add chain ip cut input { type filter hook input priority 0; }").await;
    let (dir, postgres) = (tempfile::tempdir().unwrap(), Postgres::for_test());
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("cache");
    let voters = VOTERS.iter().filter(|_| has_voters).map(|name| start_voter(&site, name));
    let _voters = join_all(voters).await;

    let (traffic, mut tasks) = Traffic::start();
    let database_url = postgres.database("shop");
    let arbiter = if has_voters { "voters".to_owned() } else { database_url.clone() };
    let servers = Vec::new();
    let mut deployment =
        Deployment { site, database_url, arbiter, postgres, traffic, servers, started: 0 };

    for step in by_profile(SHORT, SHORT, FULL) {
        let began = Instant::now();
        deployment.apply(*step).await;
        deployment.wait_for_confirmed_writes().await;
        deployment.wait_for_hits().await;
        assert!(tasks.try_join_next().is_none(), "the traffic has stopped");

        let counts = deployment.traffic.counts.lock();
        println!("{step:?}: {:.1?}; {counts:?}", began.elapsed());
        assert_eq!(counts.violations, [""; 0], "{step:?}");
        assert!(counts.slowest_write < MAX_WRITE_TIME, "{step:?}");
    }

    let counts = deployment.traffic.counts.lock();
    assert!(counts.reads_after_missed_writes > 0, "no faulty server was put to the test");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, iproute2, nftables and Postgres"]
async fn no_read_is_stale_or_fails_with_postgres_as_the_arbiter() {
    run(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, iproute2, nftables and Postgres"]
async fn no_read_is_stale_or_fails_with_voters_as_the_arbiter() {
    run(true).await;
}
