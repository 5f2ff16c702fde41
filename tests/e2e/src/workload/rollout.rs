//! Changes how five processes authenticate each other, while a client calls them.

use std::path::PathBuf;
use std::time::Duration;

use nebula::trust::TrustStatus;
use nebula::{Node, NodeBuilder};
use test_support::{TestCa, write_private};

use crate::harness::home::home;
use crate::{Five, Outcome, PATIENCE, Process, Site, Traffic, Work, until};

const CLIENT: &str = "client";

/// What a node starts with.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Proof {
    /// The cluster secret in its files.
    Cookie,
    /// The cluster secret and a certificate.
    Both,
    /// Only a certificate.
    Certificate,
}

/// Five servers and a client. Each has its own directory of secrets and certificates.
#[derive(Debug)]
pub struct Rollout {
    site: Site,
    servers: Vec<Process>,
    client: Node,
    traffic: [Traffic; 2],
    outcomes: Vec<Outcome>,
}

impl Rollout {
    /// Starts the servers and the client with this cluster secret.
    pub async fn start(site: Site, cookie: &str) -> Self {
        let mut servers = Vec::new();
        for name in Five::NAMES {
            write_private(&dir(&site, name).join("test.cookie"), cookie);
            servers.push(serve(&site, name, home(), Proof::Cookie).await);
        }
        let (client, traffic) = start_client(&site, site.node(CLIENT).cookie(cookie)).await;
        Self { site, servers, client, traffic, outcomes: Vec::new() }
    }

    /// The node that makes the calls.
    pub fn client(&self) -> &Node {
        &self.client
    }

    /// Replaces a file of each node.
    pub fn write(&self, file: &str, content: &str) {
        for name in Five::NAMES.into_iter().chain([CLIENT]) {
            write_private(&dir(&self.site, name).join(file), content);
        }
    }

    /// Issues a new certificate for each node.
    pub fn issue(&self, ca: &TestCa) {
        for name in Five::NAMES {
            ca.issue(&dir(&self.site, name), &format!("test/member/{name}/ledger"));
        }
        ca.issue(&dir(&self.site, CLIENT), &format!("test/member/{CLIENT}"));
    }

    /// Waits until the status of each node satisfies the condition, and more calls have finished.
    pub async fn wait_for(&self, what: &str, holds: impl Fn(&TrustStatus) -> bool) {
        for name in Five::NAMES {
            until(&format!("{name}: {what}"), async || {
                let Some(server) = self.client.nodes().by_name(name) else { return false };
                let report = self.client.cluster().report(server.id()).await;
                report.is_ok_and(|report| report.trust.as_ref().is_some_and(&holds))
            })
            .await;
        }
        until(what, async || holds(&self.client.mesh().trust_status())).await;
        self.more_calls().await;
    }

    /// Starts a new client, and then stops the previous one.
    pub async fn restart_client(&mut self, configure: impl FnOnce(NodeBuilder) -> NodeBuilder) {
        let builder = configure(self.site.node(CLIENT));
        let (client, traffic) = start_client(&self.site, builder).await;
        for traffic in std::mem::replace(&mut self.traffic, traffic) {
            self.outcomes.extend(traffic.stop().await.concat());
        }
        let previous = std::mem::replace(&mut self.client, client);
        previous.shutdown().await.expect("cannot stop the client");
    }

    /// Migrates from this cluster secret to certificates, in two rolling restarts.
    pub async fn migrate(&mut self, cookie: &str, ca: &TestCa) {
        self.issue(ca);
        let certs = dir(&self.site, CLIENT);
        for proof in [Proof::Both, Proof::Certificate] {
            let allows_cookie = proof == Proof::Both;
            self.restart_client(|it| it.cookie(cookie).certs(&certs).allow_cookie(allows_cookie))
                .await;
            for _ in Five::NAMES {
                let server = self.servers.remove(0);
                let (name, addr) = (server.name().to_owned(), server.addr());
                assert!(server.leave().await.success(), "{name}");
                let server = serve(&self.site, &name, addr, proof).await;
                self.site.reaches(&self.client, &server).await;
                self.servers.push(server);
                self.more_calls().await;
            }
            let is_done =
                |it: &TrustStatus| it.certificate.is_some() && it.cookie.is_some() == allows_cookie;
            self.wait_for(&format!("{proof:?}"), is_done).await;
        }
    }

    async fn more_calls(&self) {
        for traffic in &self.traffic {
            traffic.more(40).await;
        }
    }

    /// Stops everything, and returns the number of calls.
    ///
    /// # Panics
    /// If a call has failed, or has run twice.
    pub async fn finish(mut self) -> usize {
        for traffic in self.traffic {
            self.outcomes.extend(traffic.stop().await.concat());
        }
        for server in self.servers {
            assert!(server.leave().await.success());
        }
        let failed = Vec::from_iter(self.outcomes.iter().filter(|it| it.result.is_err()));
        assert!(failed.is_empty(), "{failed:#?}");
        self.site.judge(&self.outcomes);
        self.outcomes.len()
    }
}

fn dir(site: &Site, name: &str) -> PathBuf {
    site.dir().join("trust").join(name)
}

async fn serve(site: &Site, name: &str, addr: std::net::SocketAddr, proof: Proof) -> Process {
    let dir = dir(site, name);
    if proof == Proof::Certificate {
        std::fs::remove_file(dir.join("test.cookie")).expect("cannot remove the cluster secret");
    }
    site.serve_with(name, addr, |command| {
        command.env_remove("MACULA_COOKIE").env("MACULA_CONFIG_DIR", &dir);
        command.envs((proof != Proof::Cookie).then_some(("MACULA_CERTS", &dir)));
        command.envs((proof == Proof::Both).then_some(("MACULA_ALLOW_COOKIE", "1")));
    })
    .await
}

/// The calls are not idempotent, so a broken connection would fail them.
async fn start_client(site: &Site, builder: NodeBuilder) -> (Node, [Traffic; 2]) {
    let builder = builder.identity(site.dir().join(format!("client-{}.key", site.call())));
    let client = builder.start().await.expect("cannot start the client");
    site.sees(&client, &Five::NAMES).await;
    let works = [Work::Add, Work::AddSlowly(Duration::from_millis(50))];
    let traffic = works.map(|work| Traffic::start(site, &client, 4, work, PATIENCE));
    (client, traffic)
}
