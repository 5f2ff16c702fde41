//! The network of `tests/support/wide-network`: a relay with a public address, and two machines behind NATs
//! with firewalls.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use harness::Failure;
use harness::args::Args;
use harness::process::Process;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/support/wide-network");
/// Removed from the environment, because the test network has no proxy.
const PROXY_VARIABLES: [&str; 3] = ["http_proxy", "https_proxy", "all_proxy"];

/// The address of [`RELAY`].
pub const RELAY_IP: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);
/// The relay host.
pub const RELAY: &str = "r";
/// The client host, which also runs the idle nodes.
pub const CALLER: &str = "a";
/// The server host.
pub const SERVER: &str = "b";

/// The outbound traffic that a firewall allows. Each variant leaves only one path, so the measured
/// path is known.
#[derive(Clone, Copy, Debug)]
pub enum Firewall {
    /// UDP to the relay.
    UdpToRelay,
    /// TCP to port 443.
    Tcp443,
}

impl Firewall {
    /// Replaces the rules of the NAT in front of a machine.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn put_before(self, machine: &str) -> Result<(), Failure> {
        let allowed = match self {
            Self::UdpToRelay => format!("ip daddr {RELAY_IP} meta l4proto udp"),
            Self::Tcp443 => "tcp dport 443".to_owned(),
        };
        let rule = "add rule ip filter cut iifname lan";
        let rules = format!("flush chain ip filter cut; {rule} {allowed} accept; {rule} drop");
        nft(&format!("n{machine}"), &rules)
    }
}

/// Drops all further UDP within a machine, so that its nodes reach each other only through the
/// relay, as if each were in a separate network.
///
/// # Errors
/// `nft` fails.
pub fn isolate_nodes_of(machine: &str) -> Result<(), Failure> {
    let chain = "add chain inet isolation arriving { type filter hook input priority 0; }";
    let rule = "add rule inet isolation arriving meta l4proto udp drop";
    nft(machine, &format!("add table inet isolation; {chain}; {rule}"))
}

fn nft(machine: &str, rules: &str) -> Result<(), Failure> {
    let status = Command::new("ip").args(["netns", "exec", machine, "nft", rules]).status()?;
    if status.success() { Ok(()) } else { Err(format!("`nft {rules}`: {status}").into()) }
}

/// Creates the network, and runs this program in it with `inside` and these arguments.
///
/// # Errors
/// The network cannot be created, or the program fails.
pub fn run_inside(args: Args) -> Result<(), Failure> {
    let trial = Command::new(SCRIPT).args(["easy", "easy", "true"]).output()?;
    if !trial.status.success() {
        let why = String::from_utf8_lossy(&trial.stderr);
        let needs = "requires root, network namespaces, iproute2 and nftables";
        return Err(format!("cannot create the test network: {needs} ({})", why.trim()).into());
    }
    let words: Vec<_> = args.collect();
    // Each idle node uses a file descriptor in the relay.
    let inside = r#"ulimit -n hard; set -f; exec "$PROGRAM" inside $WORDS"#;
    let mut command = Command::new(SCRIPT);
    command.args(["easy", "easy", inside]);
    command.env("PROGRAM", std::env::current_exe()?).env("WORDS", words.join(" "));
    for name in PROXY_VARIABLES {
        command.env_remove(name).env_remove(name.to_uppercase());
    }
    Err(command.exec().into())
}

/// Starts this program on a machine, with a role and its arguments. Once the process is ready,
/// returns it with the connection details that it prints.
///
/// # Errors
/// The process does not start.
pub fn start(machine: &str, role: &[&str]) -> Result<(Process, String), Failure> {
    start_slowed(machine, 1, role)
}

/// Like [`start`], with clocks slowed by the factor `slow`.
///
/// # Errors
/// The process does not start.
pub fn start_slowed(machine: &str, slow: u32, role: &[&str]) -> Result<(Process, String), Failure> {
    let slow = slow.to_string();
    let mut process = Process::start(&[&["on", machine, "slow", &slow, "as"], role].concat())?;
    let contact = process.line()?;
    Ok((process, contact))
}

/// Re-executes this program on a machine, replacing the current process.
///
/// # Errors
/// The `exec` fails. On success, this function does not return.
pub fn move_to(machine: &str, mut args: Args) -> Result<(), Failure> {
    let mut command = Command::new("ip");
    let slow: u32 = args.option("slow").map_or(Ok(1), |slow| slow.parse())?;
    if slow > 1 {
        command.env("LD_PRELOAD", faketime_library()?).env("NO_FAKE_STAT", "1");
        command.env("FAKETIME", format!("+0 x{}", 1.0 / f64::from(slow)));
    }
    command.args(["netns", "exec", machine]).arg(std::env::current_exe()?).args(args);
    Err(command.exec().into())
}

/// Finds the preload library. The `faketime` program would spawn a child, so the wrong process
/// would be measured.
fn faketime_library() -> Result<String, Failure> {
    let asked = Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output();
    let asked =
        asked.map_err(|error| format!("cannot run `faketime` to slow the clocks: {error}"))?;
    if !asked.status.success() {
        return Err(String::from_utf8_lossy(&asked.stderr).into());
    }
    Ok(String::from_utf8(asked.stdout)?.trim().to_owned())
}
