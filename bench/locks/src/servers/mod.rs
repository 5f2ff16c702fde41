//! The lock servers: three Raft voters, and three etcd members.

pub mod etcd;
mod voters;

use std::time::{Duration, Instant};

use harness::Failure;
use harness::process::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::etcd::EtcdMembers;
use self::voters::Voters;

/// Timeout for electing a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Three servers, each in its own process, terminated on drop.
pub trait LockServers: Sync {
    /// Starts a process with `count` clients, each with its own connections.
    ///
    /// # Errors
    /// The process does not start.
    fn start_clients(&self, count: usize) -> Result<Process, Failure>;

    /// The index of the leader, if there is one.
    ///
    /// # Errors
    /// A server does not respond.
    fn find_leader(&mut self) -> Result<Option<usize>, Failure>;

    /// The PIDs of the servers.
    fn processes(&self) -> Vec<u32>;

    /// Restarts a server that has been killed.
    ///
    /// # Errors
    /// The server fails to start.
    fn restart(&mut self, number: usize) -> Result<(), Failure>;

    /// The name and version of the product, unless it is nebula.
    fn other_product(&self) -> Option<String>;
}

/// All kinds of servers that are measured.
pub type AllServers = Vec<Box<dyn LockServers>>;

/// Starts the voters, and etcd if it is installed.
///
/// # Errors
/// A server does not start.
pub fn start_all() -> Result<AllServers, Failure> {
    let mut all: AllServers = vec![Box::new(Voters::start()?)];
    if let Some(version) = etcd::version() {
        all.push(Box::new(EtcdMembers::start(version)?));
    }
    for servers in &mut all {
        wait_for_leader(&mut **servers)?;
    }
    Ok(all)
}

/// Waits until a leader is elected, and returns its index.
///
/// # Errors
/// No leader is elected before the timeout.
pub fn wait_for_leader(servers: &mut dyn LockServers) -> Result<usize, Failure> {
    let began = Instant::now();
    while began.elapsed() < ELECTION_TIMEOUT {
        if let Some(leader) = servers.find_leader()? {
            return Ok(leader);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Err("timed out waiting for a leader".into())
}

/// Kills a child process.
///
/// # Errors
/// The process has exited and has been reaped.
pub fn kill_process(process: u32) -> Result<(), Failure> {
    Ok(kill(Pid::from_raw(process.cast_signed()), Signal::SIGKILL)?)
}
