//! The phases that each candidate goes through, and what is measured in them.

use std::fs::read_to_string;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use harness::Failure;
use harness::meter::{Meter, cpu_time};
use harness::process::Process;
use test_support::process::{Signal, signal};

use crate::roles::{Candidate, SERVERS, Server};

const DEVICES_PER_PROCESS: usize = 2500;
/// Lets the traffic of the previous phase die down.
const SETTLE: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(300);
const CALLED_DEVICES: usize = 1000;
const ROUNDS: usize = 7;

#[derive(Clone, Copy)]
pub struct Settings {
    pub devices: usize,
    pub idle: Duration,
}

/// The name and the value of each measurement.
pub type Rows = Vec<(String, String)>;

pub fn measure<C: Candidate>(settings: Settings) -> Result<Rows, Failure> {
    let processes = settings.devices.div_ceil(DEVICES_PER_PROCESS);
    let mut fleet = Fleet::<C> {
        servers: (0..SERVERS).map(C::Server::start).collect::<Result<_, _>>()?,
        caller: start_child(&["--child", C::NAME, "--caller"])?,
        hosts: (0..processes)
            .map(|_| start_child(&["--child", C::NAME]))
            .collect::<Result<_, _>>()?,
        devices: settings.devices,
        rows: Rows::new(),
    };
    sleep(SETTLE);
    let empty = fleet.usage()?;
    fleet.connect()?;
    sleep(SETTLE);
    fleet.idle(settings.idle, &empty)?;
    fleet.call_each("first call to a device", "each")?;
    fleet.call_each("repeated call", "again")?;
    fleet.call_all(&empty)?;
    fleet.kill_one()?;
    fleet.drain_one()?;
    fleet.restart_all()?;
    Ok(fleet.rows)
}

fn start_child(args: &[&str]) -> Result<Process, Failure> {
    let mut process = Process::start(args)?;
    process.line()?;
    Ok(process)
}

struct Fleet<C: Candidate> {
    /// The processes of the devices.
    hosts: Vec<Process>,
    caller: Process,
    servers: Vec<C::Server>,
    devices: usize,
    rows: Rows,
}

impl<C: Candidate> Fleet<C> {
    fn connect(&mut self) -> Result<(), Failure> {
        let started_at = Instant::now();
        for (host, start) in self.hosts.iter_mut().zip((0..).step_by(DEVICES_PER_PROCESS)) {
            let end = self.devices.min(start + DEVICES_PER_PROCESS);
            let [] = host.order(&format!("start {start} {end}"))?;
        }
        self.wait_for_devices("starting and connecting all devices", started_at)
    }

    fn idle(&mut self, duration: Duration, empty: &Usage) -> Result<(), Failure> {
        let before = self.usage()?;
        sleep(duration);
        let after = self.usage()?;
        let devices = self.devices as f64;
        let seconds = duration.as_secs_f64();

        let [server, device, caller] = after.since(empty).kib;
        self.add("idle: server memory per device", format!("{:.1} KiB", server / devices));
        self.add("idle: memory of a device", format!("{:.0} KiB", device / devices));
        self.add("idle: growth of the caller", format!("{caller:.0} KiB"));
        let Usage { cpu_ms: [server, device, _], bytes, .. } = after.since(&before);
        let server = server / f64::from(SERVERS) / seconds;
        self.add("idle: CPU of a server", format!("{server:.1} ms/s"));
        self.add("idle: CPU of a device", format!("{:.3} ms/s", device / devices / seconds));
        let bytes = bytes / devices / seconds;
        self.add("idle: traffic of a device, both directions", format!("{bytes:.1} B/s"));
        Ok(())
    }

    fn call_each(&mut self, what: &str, order: &str) -> Result<(), Failure> {
        let calls = self.devices.min(CALLED_DEVICES);
        let before = self.usage()?;
        let [median, p99, failures] = self.caller.order(&format!("{order} 0 {calls}"))?;
        if failures > 0.0 {
            return Err(format!("{failures} of {calls} calls failed").into());
        }
        let bytes = self.usage()?.since(&before).bytes / calls as f64;
        self.add(&format!("{what}: median, p99"), format!("{median:.0} µs, {p99:.0} µs"));
        self.add(&format!("{what}: traffic on all hops"), format!("{bytes:.0} B"));
        Ok(())
    }

    fn call_all(&mut self, empty: &Usage) -> Result<(), Failure> {
        let meter = Meter::with(&self.pids().concat());
        let mark = meter.mark()?;
        let mut rounds = Vec::new();
        let mut missing = 0.0;
        for _ in 0..ROUNDS {
            let before = self.usage()?;
            let started_at = Instant::now();
            let [replies] = self.caller.order(&format!("all 0 {}", self.devices))?;
            rounds.push((started_at.elapsed(), self.usage()?.since(&before)));
            missing += self.devices as f64 - replies;
            sleep(Duration::from_secs(1));
        }
        let background = meter.since(mark)?.others;
        self.add_round("first call to all", &rounds.remove(0));
        rounds.sort_by_key(|(time, _)| *time);
        self.add_round("later call to all", &rounds[rounds.len() / 2]);
        self.add("calls to all: missing replies", missing.to_string());
        let peak = memory_kib(self.caller.id(), "VmHWM:")? / 1024.0;
        let [server, _, caller] = self.usage()?.since(empty).kib;
        let caller = format!("{:.1} MiB, {peak:.1} MiB", caller / 1024.0);
        self.add("calls to all: growth and peak RSS of the caller", caller);
        let server = format!("{:.1} KiB", server / self.devices as f64);
        self.add("calls to all: server memory per device afterwards", server);
        self.add("calls to all: background load", format!("{background:.2} cores"));
        Ok(())
    }

    fn add_round(&mut self, what: &str, (time, usage): &(Duration, Usage)) {
        self.add(what, format!("{} ms", time.as_millis()));
        let [servers, devices, caller] = usage.cpu_ms;
        let cpu = format!("{servers:.0} + {devices:.0} + {caller:.0} ms");
        self.add(&format!("{what}: CPU of servers + devices + caller"), cpu);
        let bytes = usage.bytes / self.devices as f64;
        self.add(&format!("{what}: traffic per device"), format!("{bytes:.0} B"));
    }

    fn kill_one(&mut self) -> Result<(), Failure> {
        let started_at = Instant::now();
        signal(self.servers.pop().ok_or("no server")?.pid(), Signal::KILL);
        self.wait_for_devices("reconnecting after one server is killed", started_at)
    }

    fn drain_one(&mut self) -> Result<(), Failure> {
        let Some(drain) = C::Server::DRAIN else { return Ok(()) };
        let mut server = self.servers.pop().ok_or("no server")?;
        sleep(SETTLE);
        let devices = server.devices()?;
        let started_at = Instant::now();
        let mut calls = 0;
        let mut failures = 0.0;
        scope(|scope| {
            let drained = scope.spawn(|| drain(&mut server));
            while !drained.is_finished() {
                let device = calls % self.devices;
                let [_, _, failed] = self.caller.order(&format!("each {device} {}", device + 1))?;
                calls += 1;
                failures += failed;
            }
            drained.join().map_err(|_| "the drain has panicked")?
        })?;
        self.wait_for_devices("draining a second server", started_at)?;
        let outcome = format!("{devices} devices; {failures} of {calls} calls failed");
        self.add("during the drain", outcome);
        Ok(())
    }

    fn restart_all(&mut self) -> Result<(), Failure> {
        sleep(SETTLE);
        let started_at = Instant::now();
        self.servers.drain(..).for_each(|server| signal(server.pid(), Signal::KILL));
        self.servers = (0..SERVERS).map(C::Server::start).collect::<Result<_, _>>()?;
        self.wait_for_devices("reconnecting after all are killed and restarted", started_at)
    }

    fn wait_for_devices(&mut self, what: &str, since: Instant) -> Result<(), Failure> {
        loop {
            let online: usize =
                self.servers.iter_mut().map(Server::devices).sum::<Result<_, _>>()?;
            if online == self.devices {
                self.add(what, format!("{:.1} s", since.elapsed().as_secs_f64()));
                return Ok(());
            }
            if since.elapsed() > CONNECT_TIMEOUT {
                return Err(format!("{what}: timed out with {online} devices online").into());
            }
            sleep(Duration::from_millis(500));
        }
    }

    fn add(&mut self, what: &str, value: String) {
        eprintln!("{}: {what}: {value}", C::NAME);
        self.rows.push((what.to_owned(), value));
    }

    fn pids(&self) -> [Vec<u32>; 3] {
        let servers = self.servers.iter().map(Server::pid).collect();
        [servers, self.hosts.iter().map(Process::id).collect(), vec![self.caller.id()]]
    }

    fn usage(&self) -> Result<Usage, Failure> {
        let mut usage = Usage { bytes: first_number("/proc/net/dev", "lo:")?, ..Usage::default() };
        for (group, pids) in self.pids().into_iter().enumerate() {
            for pid in pids {
                usage.cpu_ms[group] += cpu_time(pid)?.as_secs_f64() * 1000.0;
                usage.kib[group] += memory_kib(pid, "RssAnon:")?;
            }
        }
        Ok(usage)
    }
}

/// The totals of the servers, the devices and the caller, and the traffic between them.
#[derive(Default)]
struct Usage {
    cpu_ms: [f64; 3],
    kib: [f64; 3],
    bytes: f64,
}

impl Usage {
    fn since(&self, earlier: &Self) -> Self {
        Self {
            cpu_ms: std::array::from_fn(|group| self.cpu_ms[group] - earlier.cpu_ms[group]),
            kib: std::array::from_fn(|group| self.kib[group] - earlier.kib[group]),
            bytes: self.bytes - earlier.bytes,
        }
    }
}

fn memory_kib(pid: u32, label: &str) -> Result<f64, Failure> {
    first_number(&format!("/proc/{pid}/status"), label)
}

fn first_number(path: &str, label: &str) -> Result<f64, Failure> {
    let text = read_to_string(path)?;
    let word = text.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(word.ok_or_else(|| format!("{path} lacks `{label}`"))?.parse()?)
}
