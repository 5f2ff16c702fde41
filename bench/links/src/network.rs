//! Two network namespaces, joined by a veth pair with an MTU of 1,500 bytes. They disappear with
//! their processes.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use harness::process::Process;
use harness::{Failure, orders};

/// The address of servers in the second namespace.
pub const SERVER_IP: &str = "10.77.0.2";
/// Their address on the [`DelayLine`].
pub const DELAYED_SERVER_IP: &str = "10.78.0.2";

/// A second path between the namespaces: two tap devices, joined by VDE's `wirefilter`.
pub struct DelayLine(Vec<Child>);

impl Drop for DelayLine {
    fn drop(&mut self) {
        for child in &mut self.0 {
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
        let (pid, millis) = (self.pid(), millis.to_string());
        let filter = ["wirefilter", "-d", &millis];
        let far = ["nsenter", "-n", "-t", &pid, "vde_plug", "tap://tap"];
        let (mut line, (mut input, first_input)) = (DelayLine(Vec::new()), std::io::pipe()?);
        // The four processes form a ring of pipes.
        for words in [&far[4..], &filter, &far] {
            let (next, output) = std::io::pipe()?;
            let mut command = Command::new(words[0]);
            line.0.push(command.args(&words[1..]).stdin(input).stdout(output).spawn()?);
            input = next;
        }
        let mut command = Command::new(filter[0]);
        line.0.push(command.args(&filter[1..]).stdin(input).stdout(first_input).spawn()?);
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
