//! The servers that grant locks: three voters, and three members of etcd.

pub mod etcd;
mod voters;

use std::time::{Duration, Instant};

use harness::Failure;
use harness::process::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::etcd::EtcdMembers;
use self::voters::Voters;

/// The time until one of the servers leads.
const LIMIT: Duration = Duration::from_secs(30);

/// Three servers, each in a process of its own. They end when this is dropped.
pub trait LockServers: Sync {
    /// Starts a process with so many clients, each with its own connections.
    ///
    /// # Errors
    /// The process does not start.
    fn start_clients(&self, count: usize) -> Result<Process, Failure>;

    /// The number of the server that leads, if one does.
    ///
    /// # Errors
    /// A server does not answer.
    fn find_leader(&mut self) -> Result<Option<usize>, Failure>;

    /// The processes of the servers.
    fn processes(&self) -> Vec<u32>;

    /// Starts a server again that has been killed.
    ///
    /// # Errors
    /// It does not start.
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

/// Waits until one of the servers leads. Returns its number.
///
/// # Errors
/// None leads in time.
pub fn wait_for_leader(servers: &mut dyn LockServers) -> Result<usize, Failure> {
    let began = Instant::now();
    while began.elapsed() < LIMIT {
        if let Some(leader) = servers.find_leader()? {
            return Ok(leader);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Err("none of the servers leads".into())
}

/// Kills a process that this one has started.
///
/// # Errors
/// It has ended and was waited for.
pub fn kill_process(process: u32) -> Result<(), Failure> {
    Ok(kill(Pid::from_raw(process.cast_signed()), Signal::SIGKILL)?)
}
