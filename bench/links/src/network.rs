//! Two network namespaces, joined by a veth pair with an MTU of 1,500 bytes. They disappear with
//! their processes.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use harness::process::Process;
use harness::{Failure, orders};
use tempfile::TempDir;

/// The address of servers in the second namespace.
pub const SERVER_IP: &str = "10.77.0.2";
/// Their address on the [`DelayLine`].
pub const DELAYED_SERVER_IP: &str = "10.78.0.2";
const HUB_TIMEOUT: Duration = Duration::from_secs(5);

/// A second path between the namespaces: two tap devices, joined by VDE's `wirefilter`.
pub struct DelayLine {
    processes: Vec<Child>,
    dir: TempDir,
}

impl DelayLine {
    /// VDE's programs read commands from stdin, and exit when it is closed.
    fn spawn(&mut self, command: &mut Command) -> Result<(), Failure> {
        self.processes.push(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
        Ok(())
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        for child in &mut self.processes {
            // The process may have exited with its neighbour.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// The second namespace. This process is in the first.
pub struct Network {
    holder: Process,
}

impl Network {
    pub fn new() -> Result<Self, Failure> {
        let mut holder = Process::start(&["--apart", "--role", "hold"])?;
        holder.line()?;
        let network = Self { holder };
        let pair = format!("ip link add veth type veth peer name veth netns {}", network.pid());
        run(Command::new("sh").args(["-c", &pair]))?;
        let up = "ip link set veth mtu 1500 up && ip link set lo up";
        network.on_both(|host| format!("ip addr add 10.77.0.{host}/24 dev veth && {up}"))?;
        Ok(network)
    }

    /// The id of a process in the second namespace.
    pub fn pid(&self) -> String {
        self.holder.id().to_string()
    }

    /// Drops this percentage of the packets in each direction.
    pub fn lose(&self, percent: u32) -> Result<(), Failure> {
        let chain = "add chain ip loss input { type filter hook input priority 0; }";
        let rule =
            format!("add rule ip loss input iif veth numgen random mod 100 < {percent} drop");
        self.on_both(|_| format!("nft 'add table ip loss; {chain}; {rule}'"))
    }

    /// Adds a path that delays each direction by this many milliseconds.
    pub fn delay(&self, millis: u32) -> Result<DelayLine, Failure> {
        let tap = "ip tuntap add tap mode tap && ip link set tap up";
        self.on_both(|host| format!("{tap} && ip addr add 10.78.0.{host}/24 dev tap"))?;
        let mut line = DelayLine { processes: Vec::new(), dir: tempfile::tempdir()? };
        let hub = line.dir.path().join("hub");
        line.spawn(Command::new("vde_switch").args(["--hub", "--tap", "tap", "--sock"]).arg(&hub))?;
        let deadline = Instant::now() + HUB_TIMEOUT;
        while !hub.join("ctl").exists() {
            if Instant::now() > deadline {
                return Err("`vde_switch` did not start".into());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        // On pipes, `wirefilter` damages packets under load.
        let (ends, millis) = (format!("{}:tap://tap", hub.display()), millis.to_string());
        let filter = ["-n", "-t", &self.pid(), "wirefilter", "-v", &ends, "-d", &millis];
        line.spawn(Command::new("nsenter").args(filter))?;
        Ok(line)
    }

    fn on_both(&self, script: impl Fn(u8) -> String) -> Result<(), Failure> {
        run(Command::new("sh").args(["-c", &script(1)]))?;
        run(Command::new("nsenter").args(["-n", "-t", &self.pid(), "sh", "-c", &script(2)]))
    }
}

pub fn run(command: &mut Command) -> Result<(), Failure> {
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(format!("{command:?}: {status}").into()) }
}

/// Keeps this process's namespace alive until stdin is closed.
pub fn hold() -> Result<(), Failure> {
    orders::ready("-", &[])?;
    orders::carry_out(|_, _| Ok(Vec::new()))
}

/// Re-executes this program in a new namespace. Returns only if that fails.
pub fn isolate(args: impl Iterator<Item = String>) -> Failure {
    exec(Command::new("unshare").arg("-n"), args)
}

/// Re-executes this program in the namespace of another process. Returns only if that fails.
pub fn enter(pid: &str, args: impl Iterator<Item = String>) -> Failure {
    exec(Command::new("nsenter").args(["-n", "-t", pid]), args)
}

fn exec(wrapper: &mut Command, args: impl Iterator<Item = String>) -> Failure {
    let error = match std::env::current_exe() {
        Ok(program) => wrapper.arg(program).args(args).exec(),
        Err(error) => error,
    };
    format!("cannot run {wrapper:?}: {error}").into()
}
