//! A three-member etcd cluster on free loopback ports, with the default settings.

use std::net::{Ipv4Addr, TcpListener};
use std::process::{Child, Command, Stdio};

use harness::Failure;
use harness::process::Process;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{LockServers, kill_process};
use crate::client::etcd;

const PROGRAM: &str = "etcd";
const MEMBERS: usize = 3;

/// The server version, or `None` if etcd is not installed.
pub fn version() -> Option<String> {
    let output = Command::new(PROGRAM).arg("--version").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.lines().find_map(|line| line.strip_prefix("etcd Version: ")).map(str::to_owned)
}

/// The members, with their directories.
pub(super) struct EtcdMembers {
    version: String,
    /// The peer URL and the client URL of each member.
    urls: Vec<[String; 2]>,
    members: Vec<Child>,
    directory: TempDir,
    runtime: Runtime,
}

impl EtcdMembers {
    pub(super) fn start(version: String) -> Result<Self, Failure> {
        // The ports are released before the members start.
        let listeners = (0..2 * MEMBERS).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
        let url =
            |listener: &TcpListener| listener.local_addr().map(|addr| format!("http://{addr}"));
        let (pairs, _) = listeners.as_chunks();
        let urls = pairs.iter().map(|[peer, client]| Ok([url(peer)?, url(client)?]));
        let urls = urls.collect::<Result<_, Failure>>()?;
        drop(listeners);
        let (directory, runtime) = (TempDir::new()?, Runtime::new()?);
        let mut all = Self { version, urls, members: Vec::new(), directory, runtime };
        for number in 0..MEMBERS {
            all.members.push(all.start_member(number)?);
        }
        Ok(all)
    }

    fn start_member(&self, number: usize) -> Result<Child, Failure> {
        let [peer, client] = self.urls.get(number).ok_or("invalid member index")?;
        let cluster =
            self.urls.iter().zip(0..).map(|([peer, _], number)| format!("{number}={peer}"));
        let member = Command::new(PROGRAM)
            .args(["--name", &number.to_string(), "--data-dir"])
            .arg(self.directory.path().join(number.to_string()))
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .args(["--listen-client-urls", client, "--advertise-client-urls", client])
            .args(["--initial-cluster", &cluster.collect::<Vec<_>>().join(",")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(member)
    }

    fn client_urls(&self) -> Vec<String> {
        self.urls.iter().map(|[_, client]| client.clone()).collect()
    }
}

impl LockServers for EtcdMembers {
    fn start_clients(&self, count: usize) -> Result<Process, Failure> {
        let urls = self.client_urls().join(",");
        let mut process = Process::start(&["client", "etcd", &urls, &count.to_string()])?;
        process.line()?;
        Ok(process)
    }

    fn find_leader(&mut self) -> Result<Option<usize>, Failure> {
        let urls = self.client_urls();
        self.runtime.block_on(etcd::find_leader(&urls))
    }

    fn processes(&self) -> Vec<u32> {
        self.members.iter().map(Child::id).collect()
    }

    fn restart(&mut self, number: usize) -> Result<(), Failure> {
        let started = self.start_member(number)?;
        let member = self.members.get_mut(number).ok_or("invalid member index")?;
        std::mem::replace(member, started).wait()?;
        Ok(())
    }

    fn other_product(&self) -> Option<String> {
        Some(format!("etcd {}", self.version))
    }
}

impl Drop for EtcdMembers {
    fn drop(&mut self) {
        for member in &mut self.members {
            // The member may have exited already.
            let _ = kill_process(member.id());
            let _ = member.wait();
        }
    }
}
