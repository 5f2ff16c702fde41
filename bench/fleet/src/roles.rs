//! What each candidate implements, and the child processes that run its devices and its caller.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use harness::Failure;
use harness::args::Args;
use harness::orders::{carry_out, ready};
use test_support::TestCa;

/// An address of the namespace. On 127.0.0.1, nebula would use larger packets than on a network.
pub const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
pub const SERVERS: u16 = 3;
pub const REALM: &str = "bench";
pub const REPLY: &str = "1.4.0";
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The consecutive calls to one device, of which only the first must look the device up.
const REPEATS: usize = 25;
const CONCURRENT_STARTS: usize = 16;

/// A system under test. A value is its caller.
pub trait Candidate: Sized {
    const NAME: &str;
    type Server: Server;
    /// Serves until it is dropped.
    type Device;

    async fn start_device(name: String) -> Result<Self::Device, Failure>;
    async fn connect() -> Result<Self, Failure>;
    async fn call(&self, device: &str) -> Result<(), Failure>;
    /// Calls all devices, and returns the number of correct replies.
    async fn call_all(&self, devices: usize) -> Result<usize, Failure>;
}

/// The process of a hub or a NATS server, which exits when this is dropped.
pub trait Server: Sized + Send {
    /// Hands the devices over to the other servers, and stops.
    const DRAIN: Option<Drain<Self>>;

    fn start(index: u16) -> Result<Self, Failure>;
    fn pid(&self) -> u32;
    /// The number of connected devices.
    fn devices(&mut self) -> Result<usize, Failure>;
}

pub type Drain<S> = fn(&mut S) -> Result<(), Failure>;

pub fn server_addr(index: u16) -> SocketAddr {
    (HOST, 4000 + index).into()
}

fn device_name(number: usize) -> String {
    format!("till-{number}")
}

/// Writes a directory for each node. Both candidates use the same ones for devices and the caller.
pub fn issue_certificates(dir: &Path, devices: usize) {
    let ca = TestCa::new();
    ca.issue(&dir.join("caller"), &format!("{REALM}/member/caller"));
    for name in (0..SERVERS).map(|index| format!("hub-{index}")) {
        ca.issue(&dir.join(&name), &format!("{REALM}/member/{name}/nebula.hub"));
    }
    ca.issue_with(&dir.join("nats"), &[], |params| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress(HOST.into()));
    });
    for name in (0..devices).map(device_name) {
        ca.issue(&dir.join(&name), &format!("{REALM}/leaf/{name}"));
    }
}

/// Runs devices or the caller, as the main process orders.
pub fn run<C: Candidate>(mut args: Args) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    let caller = args.flag("--caller").then(|| runtime.block_on(C::connect())).transpose()?;
    let mut devices = Vec::new();
    ready("")?;
    carry_out(|order, mut args| {
        let numbers = args.number("the first device")?..args.number("the end of the devices")?;
        let names = numbers.clone().map(device_name);
        runtime.block_on(async {
            match (order, &caller) {
                ("start", None) => {
                    let starts = stream::iter(names).map(C::start_device);
                    devices = starts.buffer_unordered(CONCURRENT_STARTS).try_collect().await?;
                    Ok(Vec::new())
                }
                ("each", Some(caller)) => Ok(call_each(caller, names).await),
                ("again", Some(caller)) => {
                    Ok(call_each(caller, numbers.map(|it| device_name(it / REPEATS))).await)
                }
                ("all", Some(caller)) => Ok(vec![caller.call_all(names.len()).await? as f64]),
                _ => Err("unknown order".into()),
            }
        })
    })?;
    // Thousands of graceful shutdowns would only delay the next candidate.
    std::process::exit(0)
}

/// Calls one device at a time. Returns the median and the 99th percentile in µs, and the failures.
async fn call_each(caller: &impl Candidate, devices: impl Iterator<Item = String>) -> Vec<f64> {
    let mut micros = Vec::new();
    let mut failures = 0.0;
    for device in devices {
        let started_at = Instant::now();
        if let Err(error) = caller.call(&device).await {
            eprintln!("cannot call {device}: {error}");
            failures += 1.0;
        }
        micros.push(started_at.elapsed().as_secs_f64() * 1e6);
    }
    micros.sort_by(f64::total_cmp);
    vec![micros[micros.len() / 2], micros[micros.len() * 99 / 100], failures]
}
